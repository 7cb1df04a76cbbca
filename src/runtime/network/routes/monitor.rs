//! The prober: sends and answers probes, and updates the routes when a peer's path changes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt as _;
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_node::net::routes::paths::{MIN_INTERVAL, PathState, PeerPath};
use shoal_node::net::routes::{Admitted, mac};
use shoal_world::entropy::{Entropy as _, SystemEntropy};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::probe::{ProbePacket, ProbeSockets};
use super::{KernelRoutes, UnreachablePeers};
use crate::Error;
use crate::network::link;
use crate::nft::kept::{Contents, KeptTable};
use shoal_world::tick;

/// Most peers probed at once. Each direct probe takes an ARP entry; the kernel has 1,024 by default and keeps each for 5 s.
const MAX_BATCH: usize = 32;
/// How often the filter table is compared with the kernel's.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Pause before a prober that has failed is started again.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Longest sleep of the prober.
const IDLE: Duration = Duration::from_mins(1);
/// Pause after a route update for each peer, since an update reads all routes.
const PAUSE_PER_PEER: Duration = Duration::from_millis(2);

/// A peer that is probed.
#[derive(Debug, Clone)]
pub struct ProbeTarget {
    /// The peer.
    pub admitted: Admitted,
    /// Index of the link that it shares with this node.
    pub link: Option<u32>,
    /// Probe results.
    pub state: PathState,
}

/// Everything that is probed.
#[derive(Debug, Default)]
pub struct Targets {
    /// By the peer's bridge address.
    pub peers: BTreeMap<IpAddr, ProbeTarget>,
    /// Index of the VXLAN device.
    pub tunnel: Option<u32>,
}

/// The state of one run of the prober.
struct Prober<'a> {
    routes: &'a KernelRoutes,
    sockets: ProbeSockets,
    unreachable: &'a watch::Sender<UnreachablePeers>,
    /// This node's bridge address.
    own: IpAddr,
    nonce: u64,
    last_batch: Option<Instant>,
    next_batch: Instant,
}

impl KernelRoutes {
    /// Sends and answers probes, from the first peer on. Never returns.
    pub(super) async fn probe(&self, unreachable: &watch::Sender<UnreachablePeers>) {
        while self.targets.lock().peers.is_empty() {
            self.synced.notified().await;
        }
        loop {
            let Err(error) = self.run_prober(unreachable).await;
            if !self.cannot_probe.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    %error,
                    "cannot probe other nodes, so network.routing = auto uses direct routes without a test; \
                     probes need CONFIG_PACKET, CONFIG_NFT_LOG and CONFIG_NETFILTER_NETLINK_LOG"
                );
                self.path_changed.notify_one();
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn run_prober(&self, unreachable: &watch::Sender<UnreachablePeers>) -> Result<Infallible, Error> {
        let (own, table) = (link::gateway(self.options.ground.own)?, &self.options.table);
        let sockets = ProbeSockets::open(self.kernel.family, table)
            .map_err(|error| Error::System(format!("cannot open the probe sockets: {error}")))?;
        let capture = sockets.capture(table, own);
        capture.set(Contents::default()).await?;
        if self.cannot_probe.swap(false, Ordering::Relaxed) {
            self.path_changed.notify_one();
        }
        let (nonce, next_batch) = (SystemEntropy::new().fork().random(), Instant::now());
        let prober = Prober { routes: self, sockets, unreachable, own, nonce, last_batch: None, next_batch };
        tokio::select! {
            never = prober.run() => Ok(never),
            outcome = keep(&capture) => outcome,
        }
    }

    /// Applies the paths that the prober has chosen, and restores the filter table.
    pub(super) async fn follow_probes(&self) {
        let mut repairs = tick::interval(REPAIR_INTERVAL);
        loop {
            tokio::select! {
                () = self.path_changed.notified() => {
                    if let Err(error) = self.resync().await {
                        tracing::warn!(%error, "failed to update the routes to other nodes' pods");
                    }
                    let peers = self.targets.lock().peers.len();
                    sleep(PAUSE_PER_PEER * u32::try_from(peers.min(1000)).unwrap_or(0)).await;
                }
                _ = repairs.tick() => match self.filter.repair().await {
                    Ok(false) => {}
                    Ok(true) => tracing::warn!("restored the VXLAN filter, which another program had changed"),
                    Err(error) => tracing::warn!(%error, "failed to check the VXLAN filter"),
                }
            }
        }
    }
}

/// Restores a table whenever another program has changed it.
async fn keep(table: &KeptTable) -> Result<Infallible, Error> {
    loop {
        tick::sleep(REPAIR_INTERVAL).await;
        table.repair().await?;
    }
}

impl Prober<'_> {
    async fn run(mut self) -> Infallible {
        let routes = self.routes;
        loop {
            tokio::select! {
                biased;
                () = routes.synced.notified() => self.schedule(Duration::ZERO),
                () = sleep_until(self.next_batch) => self.send_batch(),
                (link, packet) = self.sockets.receive() => self.on_packet(link, packet),
            }
        }
    }

    /// Probes the peers that have been due the longest.
    fn send_batch(&mut self) {
        let routes = self.routes;
        (self.last_batch, self.next_batch) = (Some(Instant::now()), Instant::now() + IDLE);
        let (mut targets, now) = (routes.targets.lock(), routes.started.elapsed());
        let (count, tunnel) = (targets.peers.len(), targets.tunnel);
        let mut due: Vec<_> = targets.peers.iter_mut().filter(|(_, target)| target.state.due() <= now).collect();
        due.shared_sort_by_key(|(_, target)| target.state.due());
        for (bridge, target) in due.into_iter().take(MAX_BATCH) {
            for path in self.update(target, |state| state.start_round(now, count)) {
                let (source, nonce) = (self.own, self.nonce);
                self.send(&ProbePacket { source, destination: *bridge, is_reply: false, path, nonce }, target, tunnel);
            }
        }
        if let Some(next) = targets.peers.values().map(|target| target.state.due()).min() {
            self.schedule(next);
        }
        let silent = targets.peers.values().filter(|target| target.state.is_unreachable());
        let silent =
            silent.filter_map(|target| Some((target.admitted.peer.node.clone(), target.state.path()?))).collect_tree();
        self.unreachable.send_if_modified(|known| std::mem::replace(known, silent) != *known);
    }

    fn on_packet(&mut self, link: u32, packet: ProbePacket) {
        let routes = self.routes;
        let (mut targets, now) = (routes.targets.lock(), routes.started.elapsed());
        let (count, tunnel) = (targets.peers.len(), targets.tunnel);
        let Some(target) = targets.peers.get_mut(&packet.source).filter(|_| packet.destination == self.own) else {
            return;
        };
        let expected_link = if packet.path == PeerPath::Direct { target.link } else { tunnel };
        if expected_link != Some(link) || !target.state.allows(packet.path) {
            return;
        }
        if !packet.is_reply {
            target.state.on_request(packet.path);
            // The kernel replies too, but along the route, which may be the other path.
            self.send(
                &ProbePacket { source: self.own, destination: packet.source, is_reply: true, ..packet },
                target,
                tunnel,
            );
        } else if packet.nonce == self.nonce {
            self.update(target, |state| state.on_reply(packet.path, now, count));
            if !target.state.is_unreachable() {
                self.unreachable.send_if_modified(|known| known.remove(&target.admitted.peer.node).is_some());
            }
        }
        self.schedule(target.state.due());
    }

    /// Changes a peer's state, and requests a route update if the change needs one.
    fn update<T>(&self, target: &mut ProbeTarget, change: impl FnOnce(&mut PathState) -> T) -> T {
        let (path, standby) = (target.state.path(), target.state.needs_standby());
        let outcome = change(&mut target.state);
        if path != target.state.path() {
            tracing::info!(node = target.admitted.peer.node, path = ?target.state.path(), "chose the path to a node's pods");
        }
        if (path, standby) != (target.state.path(), target.state.needs_standby()) {
            self.routes.path_changed.notify_one();
        }
        outcome
    }

    /// A packet that cannot be sent counts as lost.
    fn send(&self, packet: &ProbePacket, target: &ProbeTarget, tunnel: Option<u32>) {
        let sent = match (packet.path, tunnel) {
            (PeerPath::Direct, _) => self.sockets.send_direct(packet, target.admitted.address),
            (PeerPath::Tunnel, Some(index)) => {
                self.sockets.send_tunnelled(packet, index, mac(target.admitted.endpoint))
            }
            (PeerPath::Tunnel, None) => Ok(()),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, node = target.admitted.peer.node, "failed to send a probe");
        }
    }

    /// Sends the next batch at `due` at the latest, but not sooner than the rate limit allows.
    fn schedule(&mut self, due: Duration) {
        let earliest = self.last_batch.map_or_else(Instant::now, |last| last + MIN_INTERVAL);
        self.next_batch = self.next_batch.min((self.routes.started + due).max(earliest));
    }
}
