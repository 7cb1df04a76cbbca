//! The node's rules for services: from the objects to the kernel, as soon as they change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use prometheus_client::metrics::histogram::Histogram;
use ractor::ActorProcessingErr;
use tokio::time::Instant;

use super::applied::{AppliedRules, WakeCause};
use crate::edge_process::EdgeHandle;
use crate::service::Service as Task;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_edge::health::{self, HealthPorts, LocalEndpoints};
use shoal_edge::sockets::SocketSet;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};
use shoal_plan::Follows;
use shoal_plan::net::Protocol;
use shoal_plan::net::services::announce::announced;
use shoal_plan::net::services::table::{
    Backends, Changed, Clients, Frontend, NodeLocation, ServiceTable, node_location,
};
use shoal_plan::net::services::{Services, service_key};
use shoal_runtime::Error;
use shoal_runtime::network::balancer::BalancerAddresses;
use shoal_runtime::network::services::ServiceRules;
use shoal_view::{Changes, ObjectCache};
use shoal_world::World;

/// Upper bounds of the buckets for the time that a change of the rules takes, in seconds.
pub const BUCKETS: [f64; 8] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 2.0, 10.0];
const DNS_PORT: u16 = 53;
const FOLLOWS: Follows = Follows::Resources(&[id::SERVICES, id::ENDPOINT_SLICES, id::NODES]);

/// What keeping the rules takes.
#[derive(Clone)]
pub struct ServiceNetwork {
    /// This node's name.
    pub node: Arc<str>,
    /// Services, their endpoints, and nodes.
    pub cache: Arc<ObjectCache>,
    /// The kernel.
    pub rules: Arc<dyn ServiceRules>,
    /// Where this node answers for the cluster's DNS: the address that all know, and its own.
    pub dns: Option<(IpAddr, SocketAddr)>,
    /// Takes addresses that a load balancer would have.
    pub balancer: Option<Arc<dyn BalancerAddresses>>,
    /// The load balancer pools.
    pub live: LiveSettings,
    /// The node's own addresses.
    pub addresses: Vec<IpAddr>,
    /// How long it takes from objects to rules.
    pub took: Histogram,
    /// Tells others when the rules are there.
    pub applied: Arc<AppliedRules>,
    /// The edge process. Without one, this task serves the health check node ports.
    pub edge: Option<Arc<EdgeHandle>>,
    /// Supervises those ports.
    pub world: World,
}

/// What was made of the objects so far.
struct Programmed {
    table: ServiceTable,
    location: Option<NodeLocation>,
}

impl ServiceNetwork {
    /// The child `services` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("services", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        self.cache.keep::<Services>();
        // The rules of the previous node process stay until the cache is at least as new as they are.
        if let Some(edge) = &self.edge {
            edge.wait_current().await;
        }
        let wake = Arc::clone(&self.applied.wake);
        let inbox = self.cache.subscribe(FOLLOWS, move || wake.notify_one());
        let table = ServiceTable::new(self.dns.map(own_dns).unwrap_or_default());
        let table = table.with_default_balancer(!self.live.current().network.cloud.is_external());
        let (mut programmed, mut is_behind) = (Programmed { table, location: None }, false);
        let mut health = self.edge.is_none().then(|| HealthPorts::new(SocketSet::default(), self.world.clone()));
        let mut repairs = super::repairs();
        let mut rendered_pools = None;
        loop {
            let WakeCause { has_ticked, is_woken } = self.applied.wait_or(&mut repairs).await;
            let turn = (is_woken || is_behind).then(|| self.applied.begin());
            let pools = self.live.current().network.load_balancer_pools.clone();
            let mut outcome = Ok(());
            if rendered_pools.as_ref() != Some(&pools) {
                let is_foreign = |pool: &Cidr| !self.addresses.iter().any(|own| pool.contains(*own));
                outcome = self.rules.set_pools(&pools.iter().copied().filter(is_foreign).collect::<Vec<_>>()).await;
                rendered_pools = Some(pools.clone());
            }
            if turn.is_some() {
                let (changes, began) = (inbox.take(), Instant::now());
                outcome = outcome.and(self.rules.change(&programmed.update(&self, &changes)).await);
                self.took.observe(began.elapsed().as_secs_f64());
                if let Some(health) = &mut health {
                    health.set(&self.local_endpoints());
                }
            }
            if has_ticked {
                outcome = outcome.and(self.repair().await);
            }
            outcome = outcome.and(self.balance(&pools).await);
            is_behind = outcome.is_err();
            match outcome {
                Ok(()) => turn.into_iter().for_each(|turn| self.applied.end(turn)),
                Err(error) => tracing::warn!(%error, "failed to sync Service rules; traffic may go to stale endpoints"),
            }
        }
    }

    async fn repair(&self) -> Result<(), Error> {
        if self.rules.repair().await? {
            tracing::warn!("restored the Service rules, which another program had changed");
        }
        Ok(())
    }
}

impl ServiceNetwork {
    /// What load balancers ask this node about.
    fn local_endpoints(&self) -> BTreeMap<u16, LocalEndpoints> {
        let snapshot = self.cache.snapshot();
        health::local_endpoints(&snapshot.projection::<Services>(), &node_location(&self.node, &snapshot))
    }

    /// Answers for the addresses of load balancers that fall to this node.
    async fn balance(&self, pools: &[Cidr]) -> Result<(), Error> {
        let Some(balancer) = &self.balancer else { return Ok(()) };
        // An unfilled cache does not mean that the addresses are unused.
        if !self.cache.is_filled() {
            return Ok(());
        }
        let snapshot = self.cache.snapshot();
        balancer.hold(&announced(&snapshot, &snapshot.projection::<Services>(), pools, &self.node)).await
    }
}

impl Programmed {
    fn update(&mut self, network: &ServiceNetwork, changes: &Changes) -> Changed {
        let (node, snapshot) = (&network.node, &*network.cache.snapshot());
        let services = snapshot.projection::<Services>();
        let location = node_location(node, snapshot);
        let before = self.location.as_ref().filter(|_| !changes.everything);
        let keys: BTreeSet<ObjectKey> = match before.and_then(|before| location.changes(before, &services)) {
            None => services.all().map(|(key, _)| key).chain(self.table.services()).cloned().collect_tree(),
            Some(moved) => {
                let changed = changes.objects.iter().filter_map(|change| service_key(&change.object));
                changed.chain(moved.into_iter().cloned()).collect_tree()
            }
        };
        let is_first = self.location.replace(location.clone()).is_none();
        let changed = keys.iter().flat_map(|key| self.table.update(key, &services, &location)).collect_tree();
        if is_first {
            // This task may have ended before: what it had told then is taken back where it is no longer so.
            let told = network.rules.known().into_iter().map(|frontend| (frontend, None));
            let all = self.table.all().map(|(frontend, backends)| (*frontend, Some(Arc::clone(backends))));
            return told.chain(all).collect_tree();
        }
        changed
    }
}

fn own_dns((address, server): (IpAddr, SocketAddr)) -> BTreeMap<Frontend, Arc<Backends>> {
    let backends = Backends { targets: vec![(server.ip(), server.port())], ..Backends::default() };
    let backends = Arc::new(backends);
    let frontend = |protocol| Frontend { clients: Clients::Any, address, protocol, port: DNS_PORT };
    [Protocol::Udp, Protocol::Tcp]
        .into_iter()
        .map(|protocol| (frontend(protocol), Arc::clone(&backends)))
        .collect_tree()
}
