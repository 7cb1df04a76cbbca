//! Faults that come from the machine: flushed rules are repaired; ports of other programs and dead resolvers become events.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ractor::ActorProcessingErr;

use crate::edge_process::EdgeHandle;
use crate::executor::Executor;
use crate::service::Service as Task;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_edge::sockets;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::Protocol;
use shoal_plan::net::services::Services;
use shoal_plan::net::services::balancer;
use shoal_plan::net::services::table::outside;
use shoal_runtime::PodNetwork;
use shoal_view::ObjectCache;

/// A service's port at an address that the machine may have.
type ExposedPort = (ObjectKey, SocketAddr, Protocol);

/// What the checks need.
#[derive(Clone)]
pub struct HostChecks {
    /// This node's name.
    pub node: String,
    /// Services and nodes.
    pub cache: Arc<ObjectCache>,
    /// Writes events.
    pub executor: Arc<dyn Executor>,
    /// The pod network.
    pub network: Arc<dyn PodNetwork>,
    /// The edge process, which knows the dead resolvers.
    pub edge: Arc<EdgeHandle>,
    /// The load balancer pools, in which no program keeps a port.
    pub live: LiveSettings,
}

impl HostChecks {
    /// The child `host-checks` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("host-checks", move || self.clone().run())
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        // Apart, because an event may wait long for the API.
        tokio::join!(self.repair(), self.report());
        Ok(())
    }

    async fn repair(&self) {
        let mut repairs = super::repairs();
        loop {
            repairs.tick().await;
            if let Err(error) = self.network.repair_rules().await {
                tracing::warn!(%error, "failed to check the rules of the pod network");
            }
        }
    }

    /// Each port is checked once, when it is new, and each resolver reported once an outage.
    async fn report(&self) {
        let (mut checked, mut reported) = (BTreeSet::new(), Vec::<IpAddr>::new());
        let (mut checks, mut seen) = (super::repairs(), None);
        loop {
            checks.tick().await;
            let dead =
                self.edge.reports().borrow().as_ref().map(|edge| edge.dead_upstreams.clone()).unwrap_or_default();
            let revision = Some(self.cache.snapshot().revision());
            if std::mem::replace(&mut seen, revision) == revision && dead == reported {
                continue;
            }
            let ports = self.exposed_ports();
            let pools = self.live.current().network.load_balancer_pools.clone();
            for (service, address, protocol) in ports.difference(&checked) {
                if !pools.iter().any(|pool| pool.contains(address.ip())) && sockets::is_taken(*address, *protocol) {
                    let why = format!(
                        "a process on node {} already listens on {address}; the Service does not receive that \
                         port's traffic there",
                        self.node
                    );
                    self.warn(service, "HostPortInUse", why).await;
                }
            }
            for server in &dead {
                if !reported.contains(server) {
                    let why =
                        format!("name server {server} from the node's resolv.conf or a stub domain does not respond");
                    self.warn(&ObjectKey::new(id::NODES, "", &self.node), "ResolverUnreachable", why).await;
                }
            }
            (checked, reported) = (ports, dead);
        }
    }

    fn exposed_ports(&self) -> BTreeSet<ExposedPort> {
        let mut all = BTreeSet::new();
        let snapshot = self.cache.snapshot();
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", &self.node));
        let of_proxy = node.map(|node| balancer::proxy_ports(node)).unwrap_or_default();
        for (key, facts) in snapshot.projection::<Services>().all() {
            for port in &facts.ports {
                // The load balancer controller decides and reports conflicts with the proxy.
                let is_decided =
                    |ip: &IpAddr| facts.balancer.contains(ip) && of_proxy.contains(&(port.protocol, port.port));
                let addresses = outside(facts, port).into_iter().filter(|(ip, ..)| !is_decided(ip));
                let addresses = addresses.map(|(ip, number, _)| SocketAddr::new(ip, number));
                all.extend(addresses.map(|address| (key.clone(), address, port.protocol)));
            }
        }
        all
    }

    async fn warn(&self, about: &ObjectKey, reason: &'static str, message: String) {
        let Some(object) = self.cache.snapshot().get(about).cloned() else { return };
        let event = shoal_plan::event(&object, true, reason, message);
        if let Err(error) = self.executor.execute(&format!("system:node:{}", self.node), 0, event).await {
            tracing::warn!(%error, reason, "failed to record an event");
        }
    }
}
