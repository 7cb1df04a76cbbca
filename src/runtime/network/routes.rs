//! Ways to the pods of other nodes: the trait, and the real one over netlink. `plan::routes` decides, `netlink` reads and
//! changes; the fake is `hollow/routes.rs`. `sync` connects the two, `monitor` and `probe` test the path to each peer, and
//! `filter` admits only the members' traffic.
//!
//! What is ours is known by two marks, so that a restarted process adopts it and nothing else is touched: the VXLAN device
//! by its name, routes by protocol [`PROTOCOL`] and a metric that follows from the bridge's name. Somebody else's route to
//! the same range stays, and wins where its metric is lower (as that of one made by hand without any is).

mod filter;
mod monitor;
mod netlink;
pub(super) mod nflog;
mod probe;
mod sync;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use rtnetlink::Handle;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;

use super::{Cidr, IpFamily, link, sysctl};
use crate::Error;
use filter::PeerFilter;
use netlink::Kernel;
use shoal_node::net::routes::paths::PeerPath;
use shoal_node::net::routes::{self, Leg, OverlaySettings, RefusedRoute, RouteChange, RouteTable};

pub(super) use netlink::{destination_range, preferred_source};
pub(super) use probe::MAGIC as PROBE_MAGIC;
#[cfg(feature = "fuzz")]
pub use probe::fuzz;
pub use shoal_node::net::routes::paths::Routing;
pub use shoal_node::net::routes::{PeerRoute, Reason};

/// Who made our routes, as `ip route` shows it (`proto 83`); no other program is known to use this number.
pub const PROTOCOL: u8 = 83;
/// UDP port that IANA gives VXLAN (RFC 7348).
pub const VXLAN_PORT: u16 = 4789;
/// VXLAN network identifier where nothing else is said.
pub const VXLAN_ID: u32 = 0x53_484f;
/// Least metric of our routes.
const FIRST_METRIC: u32 = 1 << 10;
/// Metrics that are ours to choose from.
const METRICS: u64 = 1 << 16;
/// Longest name of a link (`IFNAMSIZ` without the final zero).
const MAX_NAME: usize = 15;

/// Leads to the pods of other nodes.
#[async_trait]
pub trait PodRoutes: Send + Sync + 'static {
    /// Brings the node's routes to exactly these peers. Repeating it changes nothing; call it when the peers change and now
    /// and then besides, since the kernel drops routes over a link that goes down. A peer that cannot be led to is in the
    /// report, and keeps none of the others away.
    ///
    /// # Errors
    /// Where the kernel cannot be read (nothing was changed), or refuses a change (all others were tried).
    async fn sync(&self, peers: &[PeerRoute]) -> Result<RouteSync, Error>;

    /// Sets the node addresses that the next sync uses beside those of its peers.
    async fn set_addresses(&self, _addresses: &NodeAddressList) {}

    /// Probes the peers of the last sync, answers their probes, and keeps `unreachable` current, for as long as it is polled.
    /// With [`Routing::Auto`], a new peer on a shared link gets its route only while this runs.
    async fn monitor(&self, _unreachable: &watch::Sender<UnreachablePeers>) {}
}

/// The nodes whose pod range does not answer probes, each with the path that its route takes.
pub type UnreachablePeers = BTreeMap<String, PeerPath>;

/// Addresses that nodes publish, and may therefore send VXLAN from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct NodeAddressList {
    /// Those of this node.
    pub own: Vec<IpAddr>,
    /// Those of the other members. The ones that routes go through may be left out.
    pub others: Vec<IpAddr>,
}

/// What a sync came to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteSync {
    /// Peers reached on a link.
    pub direct: usize,
    /// Peers reached through the VXLAN device.
    pub tunnelled: usize,
    /// Peers not led to.
    pub refused: Vec<RefusedRoute>,
    /// What was changed; empty where all was as it should be.
    pub changes: Vec<RouteChange>,
}

/// Names and ranges of one node's routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteOptions {
    /// The bridge of the node's pods: what names the VXLAN device and chooses the metric.
    pub bridge: String,
    /// Ranges, and how the VXLAN device is to be; the latter must be the same on every node.
    pub ground: OverlaySettings,
    /// How peers on a link of this node are reached.
    pub routing: Routing,
    /// Name of the node's nftables table, from which that of the filter is derived.
    pub table: String,
    /// Ranges from which VXLAN is accepted in addition to the members' addresses.
    pub vxlan_sources: Vec<Cidr>,
}

impl RouteOptions {
    /// The usual ones.
    pub fn new(bridge: &str, own: Cidr, cluster: Cidr) -> Self {
        let ground = OverlaySettings { own, cluster, vni: VXLAN_ID, port: VXLAN_PORT, mtu: 0 };
        Self {
            bridge: bridge.to_string(),
            ground,
            routing: Routing::Auto,
            table: bridge.to_string(),
            vxlan_sources: Vec::new(),
        }
    }
}

/// The kernel's routes of one address family in the network namespace where it was started.
pub struct KernelRoutes {
    options: RouteOptions,
    kernel: Kernel,
    /// One sync at a time.
    turn: Mutex<sync::SyncState>,
    filter: PeerFilter,
    targets: parking_lot::Mutex<monitor::Targets>,
    /// Wakes the prober after a sync.
    synced: Notify,
    /// Requests a sync after a probe.
    path_changed: Notify,
    /// Set if the kernel does not support probes.
    cannot_probe: AtomicBool,
    /// The origin of the prober's times.
    started: Instant,
}

impl KernelRoutes {
    /// Opens the way to the kernel; changes no route before the first sync. Call inside a tokio runtime, which must outlive
    /// the routes.
    ///
    /// # Errors
    /// Where the kernel refuses.
    pub fn start(options: RouteOptions) -> Result<Self, Error> {
        let kernel = kernel(link::connect()?, &options.bridge, options.ground.own.family());
        sysctl::forward(kernel.family)?;
        Ok(Self {
            filter: PeerFilter::new(&options),
            options,
            kernel,
            turn: Mutex::default(),
            targets: parking_lot::Mutex::default(),
            synced: Notify::new(),
            path_changed: Notify::new(),
            cannot_probe: AtomicBool::new(false),
            started: Instant::now(),
        })
    }
}

#[async_trait]
impl PodRoutes for KernelRoutes {
    async fn sync(&self, peers: &[PeerRoute]) -> Result<RouteSync, Error> {
        let mut state = self.turn.lock().await;
        state.peers = Some(peers.to_vec());
        self.reconcile(&mut state).await
    }

    async fn set_addresses(&self, addresses: &NodeAddressList) {
        self.turn.lock().await.addresses = addresses.clone();
    }

    async fn monitor(&self, unreachable: &watch::Sender<UnreachablePeers>) {
        tokio::join!(self.probe(unreachable), self.follow_probes());
    }
}

/// Removes all routes, the VXLAN device and its filter that a node with this bridge ever made.
///
/// # Errors
/// The first failure, after all else was tried.
pub(super) async fn destroy(host: &Handle, bridge: &str, table: &str) -> Result<(), Error> {
    let mut outcome = Ok(());
    for family in IpFamily::ALL {
        let kernel = kernel(host.clone(), bridge, family);
        let found = kernel.read().await?;
        outcome = outcome.and(kernel.carry_out(&routes::changes(&found, &RouteTable::default())).await);
        outcome = outcome.and(PeerFilter::destroy(table, family).await);
        outcome = outcome.and(probe::destroy(table, family).await);
    }
    outcome
}

/// Name of the VXLAN device beside a bridge: the bridge's and `.vx` (`.v6` for IPv6), shortened with a hash where that is too long.
pub fn tunnel_name(bridge: &str, family: IpFamily) -> String {
    name_beside(bridge, if family == IpFamily::V4 { "vx" } else { "v6" })
}

/// The name of the WireGuard device beside a bridge, shortened like [`tunnel_name`].
pub fn wireguard_name(bridge: &str) -> String {
    name_beside(bridge, "wg")
}

fn name_beside(bridge: &str, ending: &str) -> String {
    let full = format!("{bridge}.{ending}");
    if full.len() <= MAX_NAME {
        return full;
    }
    let start: String = bridge.chars().take_while(char::is_ascii).take(6).collect();
    format!("{start}{:06x}.{ending}", link::digest(bridge.bytes()) >> 40)
}

/// What a sync came to, when all changes are made.
pub(crate) fn report(wanted: &RouteTable, refused: Vec<RefusedRoute>, changes: Vec<RouteChange>) -> RouteSync {
    let tunnelled = wanted.routes.values().filter(|hop| hop.leg == Leg::Tunnel).count();
    RouteSync { direct: wanted.routes.len().saturating_sub(tunnelled), tunnelled, refused, changes }
}

fn kernel(host: Handle, bridge: &str, family: IpFamily) -> Kernel {
    let offset = u32::try_from(link::digest(bridge.bytes()) % METRICS).unwrap_or(0);
    Kernel { host, family, device: tunnel_name(bridge, family), metric: FIRST_METRIC + offset }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_named_after_its_bridge_and_fits() {
        let tunnel_name = |bridge| tunnel_name(bridge, IpFamily::V4);
        assert_eq!(tunnel_name("shoal0"), "shoal0.vx");
        assert_eq!(tunnel_name("twelve-bytes"), "twelve-bytes.vx");
        let (one, other) = (tunnel_name("fifteen-bytes-a"), tunnel_name("fifteen-bytes-b"));
        assert!(one.len() <= MAX_NAME && one.starts_with("fiftee") && one.ends_with(".vx"), "{one}");
        assert_ne!(one, other);
    }
}
