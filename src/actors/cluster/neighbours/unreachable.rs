//! Runs the probes of the pod network, and writes an event when a Ready node's pod range does not answer them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::executor::Executor;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::routes::paths::PeerPath;
use shoal_runtime::network::routes::{PodRoutes, UnreachablePeers};
use shoal_view::ObjectCache;
use shoal_world::tick;

/// How often the readiness of unreachable nodes is checked. It also groups the nodes of one outage into one event.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Most node names in one event.
const MAX_NAMES: usize = 5;

/// What reporting needs.
#[derive(Clone)]
pub struct UnreachablePods {
    /// This node's name.
    pub node: String,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// Writes events.
    pub executor: Arc<dyn Executor>,
    /// UDP port of VXLAN.
    pub vxlan_port: u16,
}

impl UnreachablePods {
    /// Monitors the peers of `routes`. Never returns.
    pub async fn watch(&self, routes: &dyn PodRoutes) {
        let (sender, receiver) = watch::channel(UnreachablePeers::new());
        tokio::join!(routes.monitor(&sender), self.report(receiver));
    }

    /// Reports each node once per outage.
    async fn report(&self, mut unreachable: watch::Receiver<UnreachablePeers>) {
        let mut reported = BTreeSet::new();
        loop {
            if unreachable.borrow_and_update().is_empty() {
                reported.clear();
                if unreachable.changed().await.is_err() {
                    return;
                }
            }
            tick::sleep(REPORT_INTERVAL).await;
            let mut peers = unreachable.borrow().clone();
            reported.retain(|node| peers.contains_key(node));
            let nodes = Arc::clone(self.cache.snapshot().nodes());
            // While encryption is being turned on or off, a peer may drop these probes on purpose.
            let should_answer = |node: &str| nodes.get(node).is_some_and(|entry| entry.ready && entry.tunnel.is_none());
            peers.retain(|node, _| !reported.contains(node) && should_answer(node));
            for path in [PeerPath::Direct, PeerPath::Tunnel] {
                let names: Vec<&str> = peers.iter().filter(|(_, its)| **its == path).map(|(node, _)| &**node).collect();
                if !names.is_empty() && self.warn(message(&names, path, self.vxlan_port)).await {
                    reported.extend(names.into_iter().map(str::to_owned));
                }
            }
        }
    }

    /// Returns whether the event was written.
    async fn warn(&self, message: String) -> bool {
        let key = ObjectKey::new(id::NODES, "", &self.node);
        let Some(node) = self.cache.snapshot().get(&key).cloned() else { return false };
        tracing::warn!("{message}");
        let event = shoal_plan::event(&node, true, "PodNetworkUnreachable", message);
        self.executor.execute(&format!("system:node:{}", self.node), 0, event).await.is_ok()
    }
}

fn message(nodes: &[&str], path: PeerPath, port: u16) -> String {
    let mut names = nodes.iter().take(MAX_NAMES).copied().collect::<Vec<_>>().join(", ");
    if nodes.len() > MAX_NAMES {
        names.push_str(&format!(" and {} more", nodes.len() - MAX_NAMES));
    }
    let (route, cure) = match path {
        PeerPath::Direct => {
            ("the direct route", "allow pod addresses on the link, or use network.routing = auto and open")
        }
        PeerPath::Tunnel => ("VXLAN", "use the same network.routing and network.vxlan_port on all nodes, and open"),
    };
    format!(
        "the pod network of node {names} does not answer probes over {route}; {cure} UDP port {port} between the nodes. \
         If a node is behind NAT, run `shoal config set network.encryption wireguard`"
    )
}
