//! Collects the driver's inputs. While encryption is off, it only waits for a change of the settings.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::cluster::tunnel_records;
use crate::settings::LiveSettings;
use crate::settings::sync::stored_encryption;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_model::{CollectTree as _, NodeId, Scope};
use shoal_plan::Follows;
use shoal_plan::cluster::directory::NodeEntry;
use shoal_plan::cluster::restore;
use shoal_plan::net::tunnels::TunnelReport;
use shoal_plan::net::wireguard::{PortRanges, TunnelNode, TunnelStage};
use shoal_runtime::PodNetwork;
use shoal_store::{Store, level};
use shoal_view::{ObjectCache, Stored as _};
use shoal_world::tick;

/// The interval at which the voters and the mesh's connections are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a pass, for each node, because a pass copies the whole directory.
const PAUSE_PER_NODE: Duration = Duration::from_micros(500);
/// The interval at which `network.wireguard_endpoint` is resolved, for dynamic DNS.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
/// The timeout of one read barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(6);

/// The state of the cluster as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelInputs {
    pub is_enabled: bool,
    pub key_rotation: Duration,
    pub endpoint: Option<SocketAddr>,
    pub host_ports: PortRanges,
    /// All nodes; empty until the local store may be used.
    pub nodes: Vec<TunnelNode>,
    /// Whether a quorum has confirmed the local store, so that it is no older than that of an earlier process.
    pub is_current: bool,
}

impl TunnelInputs {
    /// Whether encryption is on, and the cluster is known to have only this node.
    pub(super) fn is_enabled_alone(&self) -> bool {
        self.is_enabled && self.is_current && self.nodes.len() == 1
    }
}

/// The sources of [`TunnelInputs`].
#[derive(Clone)]
pub struct TunnelSources {
    pub live: LiveSettings,
    pub store: Store,
    pub cache: Arc<ObjectCache>,
    pub mesh: Mesh,
    pub network: Arc<dyn PodNetwork>,
}

/// The results of slow requests.
#[derive(Clone, Copy, Default)]
struct Lookups {
    endpoint: Option<SocketAddr>,
    is_confirmed: bool,
}

impl TunnelSources {
    /// The inputs that come from the settings alone.
    pub(super) fn settings(&self) -> TunnelInputs {
        let settings = self.live.current();
        let wireguard = &settings.network.wireguard;
        TunnelInputs { is_enabled: wireguard.is_enabled, key_rotation: wireguard.key_rotation, ..Default::default() }
    }

    /// Keeps `inputs` current while the setting is on or the driver has a tunnel. Never returns.
    pub(super) async fn follow(
        &self,
        inputs: &watch::Sender<Arc<TunnelInputs>>,
        mut reports: watch::Receiver<TunnelReport>,
    ) {
        let mut settings = self.live.subscribe();
        loop {
            if self.is_needed(&reports) {
                let lookups = watch::Sender::new(Lookups::default());
                tokio::select! {
                    biased;
                    () = self.confirm(&lookups) => {}
                    () = self.resolve(&lookups) => {}
                    () = self.collect(inputs, &reports, lookups.subscribe()) => {}
                }
            }
            inputs.send_replace(Arc::new(self.settings()));
            // The task holds both senders.
            tokio::select! {
                biased;
                _ = settings.changed() => {}
                _ = reports.changed() => {}
            }
        }
    }

    async fn collect(
        &self,
        inputs: &watch::Sender<Arc<TunnelInputs>>,
        reports: &watch::Receiver<TunnelReport>,
        mut lookups: watch::Receiver<Lookups>,
    ) {
        let mut settings = self.live.subscribe();
        let changed = Arc::new(Notify::new());
        let wake = Arc::clone(&changed);
        let subscription = self.cache.subscribe(Follows::Resources(&[id::NODES]), move || wake.notify_one());
        while self.is_needed(reports) {
            subscription.take();
            let Lookups { endpoint, is_confirmed } = *lookups.borrow_and_update();
            let mut next =
                TunnelInputs { endpoint, host_ports: self.host_ports(), nodes: self.nodes(), ..self.settings() };
            next.is_current = is_confirmed && !next.nodes.is_empty() && !self.is_outdated(next.is_enabled);
            let pause = PAUSE_PER_NODE * u32::try_from(next.nodes.len()).unwrap_or(u32::MAX);
            let needs_polling = !next.is_enabled_alone();
            let is_changed = **inputs.borrow() != next;
            if is_changed {
                inputs.send_replace(Arc::new(next));
            }
            sleep(pause.min(POLL_INTERVAL)).await;
            tokio::select! {
                biased;
                () = changed.notified() => {}
                _ = settings.changed() => {}
                _ = lookups.changed() => {}
                () = tick::sleep(POLL_INTERVAL), if needs_polling => {}
            }
        }
    }

    fn host_ports(&self) -> PortRanges {
        if self.store.level() < level::CLOSED_DEFAULTS {
            return PortRanges::default();
        }
        let addresses = self.network.host_ports().into_iter().map(|port| port.host);
        PortRanges::covering(&addresses.filter(|at| !at.ip().is_loopback()).map(|at| at.port()).collect_tree())
    }

    fn nodes(&self) -> Vec<TunnelNode> {
        if !self.cache.is_filled() {
            return Vec::new();
        }
        let snapshot = self.cache.snapshot();
        let voters = tunnel_records::voters(&self.store);
        let links = self.mesh.links();
        let mut nodes = Vec::new();
        for (name, entry) in snapshot.nodes().all().filter(|(_, entry)| is_member(entry)) {
            let node = NodeId(Arc::clone(name));
            let remote = links.remote(&node).filter(|_| links.is_relayed(&node) == Some(false));
            nodes.push(TunnelNode {
                name: name.to_string(),
                record: entry.tunnel.as_deref().cloned(),
                addresses: entry.addresses.iter().map(SocketAddr::ip).chain(entry.internal.iter().copied()).collect(),
                mesh_address: remote.map(|remote| remote.ip().to_canonical()),
                pod_cidrs: entry.pod_cidrs.into_iter().flatten().collect(),
                is_voter: voters.contains(&**name),
                is_dead: entry.declared,
            });
        }
        nodes
    }

    /// Never returns.
    async fn confirm(&self, lookups: &watch::Sender<Lookups>) {
        loop {
            if let Ok(Ok(revision)) = timeout(BARRIER_TIMEOUT, self.store.barrier()).await {
                self.cache.reached(revision).await;
                lookups.send_modify(|lookups| lookups.is_confirmed = true);
                return std::future::pending().await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Never returns. The last address stays in use while the name does not resolve.
    async fn resolve(&self, lookups: &watch::Sender<Lookups>) {
        let settings = self.live.current();
        let Some(name) = settings.network.wireguard.endpoint.as_deref() else { return std::future::pending().await };
        let mut has_failed = false;
        loop {
            // The minimum does not depend on the order of the records, and prefers IPv4.
            let found = lookup_host(name).await.ok().and_then(Iterator::min);
            if found.is_some() {
                lookups.send_modify(|lookups| lookups.endpoint = found);
            } else if !has_failed {
                tracing::warn!(name, "failed to resolve network.wireguard_endpoint; check the name and the host's DNS");
            }
            has_failed = found.is_none();
            sleep(RESOLVE_INTERVAL).await;
        }
    }

    fn is_needed(&self, reports: &watch::Receiver<TunnelReport>) -> bool {
        self.settings().is_enabled || reports.borrow().stage != TunnelStage::Off
    }

    /// After a start, the live settings can lag behind the store, and a store that awaits a restore lacks the nodes.
    fn is_outdated(&self, is_enabled: bool) -> bool {
        (!is_enabled && stored_encryption(&self.store) == Some(true)) || restore::is_awaited(&self.cache.snapshot())
    }
}

/// Whether the store shows a cluster of several nodes.
pub fn has_other_nodes(store: &Store) -> bool {
    if store.is_worker() || store.members().len() > 1 {
        return true;
    }
    let mut members = 0;
    let scanned = store.scan(&Scope::resource(id::NODES, None), None, |node| {
        members += usize::from(is_member(&NodeEntry::of(&node.object())));
    });
    scanned.is_err() || members > 1
}

/// A Node object that a user has created may have no node process.
pub(super) fn is_member(entry: &NodeEntry) -> bool {
    entry.has_pod_range() && !entry.addresses.is_empty()
}
