//! The DNS server of a node. The cluster's names are answered from the node's own copy of the objects, all others by the servers that
//! the node itself asks.
//!
//! Rooms: `answer` from a question to a message, `forward` other servers, `cache` what they said, `listen` the sockets,
//! `probe` the leader's liveness query.

mod answer;
mod cache;
mod forward;
mod listen;
pub mod probe;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use prometheus_client::metrics::counter::Counter;

use shoal_model::IpRanges;
use shoal_plan::net::services::Services;
use shoal_world::World;

use crate::drain::Drain;
use answer::{Answered, Reply};
use forward::Forwarder;
pub use listen::DnsSockets;

/// Most names that one question may lead through.
const MAX_ALIASES: usize = 8;

/// What a server is told.
#[derive(Debug, Clone)]
pub struct DnsOptions {
    /// `cluster.local`.
    pub domain: String,
    /// Whose questions are answered, beside those of the machine itself.
    pub clients: IpRanges,
    /// The node's `resolv.conf`, which names the servers for other names; read again when it changes.
    pub resolv_conf: PathBuf,
    /// Addresses that lead to this very server, which must not ask itself.
    pub own: Vec<IpAddr>,
}

/// Gives the services as they are now.
pub type ServicesNow = Arc<dyn Fn() -> Arc<Services> + Send + Sync>;

/// The server.
pub struct DnsServer {
    options: DnsOptions,
    services: ServicesNow,
    forwarder: Forwarder,
    counts: Counts,
    /// The node name that probes are answered with.
    pub(crate) node: OnceLock<String>,
    pub(crate) drain: Drain,
}

/// What it has done.
#[derive(Debug, Clone, Default)]
struct Counts {
    cluster: Counter<u64, AtomicU64>,
    forwarded: Counter<u64, AtomicU64>,
    failed: Counter<u64, AtomicU64>,
}

impl DnsServer {
    /// A server for the names of services.
    pub fn new(options: DnsOptions, services: ServicesNow, world: &World) -> Arc<Self> {
        let forwarder = Forwarder::new(options.resolv_conf.clone(), options.own.clone(), Arc::clone(&world.entropy));
        Arc::new(Self {
            options,
            services,
            forwarder,
            counts: Counts::default(),
            node: OnceLock::new(),
            drain: Drain::default(),
        })
    }

    /// Queries so far: for cluster names, forwarded, and failed.
    pub fn counts(&self) -> [u64; 3] {
        let Counts { cluster, forwarded, failed } = &self.counts;
        [cluster.get(), forwarded.get(), failed.get()]
    }

    /// Upstream servers that have not answered many questions in a row.
    pub fn dead_upstreams(&self) -> Vec<IpAddr> {
        self.forwarder.dead()
    }

    /// Answers from this node's own memory, as far as that leads.
    fn begin(&self, request: &Message) -> Answered {
        if request.metadata.message_type != MessageType::Query || request.metadata.op_code != OpCode::Query {
            return Answered::Whole(answer::refusal(request, ResponseCode::NotImp));
        }
        let [question] = &*request.queries else {
            return Answered::Whole(answer::refusal(request, ResponseCode::FormErr));
        };
        Reply::new(request).follow(&(self.services)(), &self.options.domain, question)
    }

    /// Asks others where the answer is not whole yet.
    async fn finish(&self, request: &Message, answered: Answered) -> Message {
        let (reply, question) = match answered {
            Answered::Whole(message) => {
                self.counts.cluster.inc();
                return message;
            }
            Answered::Elsewhere(asked) => *asked,
        };
        self.counts.forwarded.inc();
        match self.forwarder.ask(&question, request).await {
            Some(said) => reply.with(said),
            None => {
                self.counts.failed.inc();
                answer::refusal(request, ResponseCode::ServFail)
            }
        }
    }

    fn is_client(&self, address: IpAddr) -> bool {
        address.is_loopback() || self.options.clients.contains(address) || self.options.own.contains(&address)
    }
}

#[cfg(test)]
mod tests;
