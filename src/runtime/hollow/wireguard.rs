//! Simulated tunnels: a peer table, routes and stored keys in memory.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Error;
use crate::network::wireguard::{DeviceStatus, Implementation, PrivateKey, StoredTunnel, Tunnels};
use shoal_model::Timestamp;
use shoal_node::net::wireguard::{DevicePeer, PeerChange, TunnelKey, TunnelProbe, TunnelRoute, TunnelStage};

/// Maximum number of unread probe replies.
const MAX_REPLIES: usize = 4096;
const MTU: u32 = 1420;

/// The [`Tunnels`] of a hollow node. The simulator reads and damages `state`.
pub struct HollowTunnels {
    pub state: Mutex<HollowTunnelState>,
    is_answered: Box<dyn Fn(&TunnelProbe) -> bool + Send + Sync>,
    replies: Mutex<VecDeque<IpAddr>>,
    replied: Notify,
}

/// The disk and the kernel of a simulated machine.
#[derive(Default)]
pub struct HollowTunnelState {
    pub stored: Option<StoredTunnel>,
    pub is_disk_full: bool,
    /// The public key of the device; `None` without a device.
    pub key: Option<TunnelKey>,
    pub instance: u64,
    pub peers: BTreeMap<TunnelKey, DevicePeer>,
    /// The stage of the routes and packet filters.
    pub stage: TunnelStage,
    pub routes: Vec<TunnelRoute>,
}

impl HollowTunnels {
    /// `is_answered` stands for the network: it decides whether a probe gets a reply.
    pub fn new(is_answered: Box<dyn Fn(&TunnelProbe) -> bool + Send + Sync>) -> Self {
        Self { state: Mutex::default(), is_answered, replies: Mutex::default(), replied: Notify::new() }
    }
}

impl HollowTunnelState {
    /// The peer with the longest allowed range that contains `address`.
    pub fn peer_for(&self, address: IpAddr) -> Option<TunnelKey> {
        let all = self.peers.values().flat_map(|peer| peer.allowed_ips.iter().map(move |range| (range, peer.key)));
        all.filter(|(range, _)| range.contains(address)).max_by_key(|(range, _)| range.prefix()).map(|(_, key)| key)
    }

    /// Deletes the device with its peers.
    pub fn delete_device(&mut self) {
        self.key = None;
        self.peers.clear();
    }

    /// Loses everything but the disk.
    pub fn reboot(&mut self) {
        self.delete_device();
        self.stage = TunnelStage::Off;
        self.routes.clear();
    }

    /// Records a packet from `source` in its peer's entry, as a real device does.
    fn receive(&mut self, source: IpAddr) {
        let Some(key) = self.peer_for(source) else { return };
        let Some(peer) = self.peers.get_mut(&key) else { return };
        // The engine configures no endpoint for a node on loopback.
        peer.endpoint.get_or_insert(SocketAddr::from(([127, 0, 0, 1], 0)));
        peer.last_handshake = Some(Timestamp(1));
        peer.received_bytes += 1;
    }

    fn apply(&mut self, change: &PeerChange) {
        let update = match change {
            PeerChange::Remove(key) => return drop(self.peers.remove(key)),
            PeerChange::Set(update) => update,
        };
        for peer in self.peers.values_mut() {
            peer.allowed_ips.retain(|range| !update.allowed_ips.contains(range));
        }
        let peer = self.peers.entry(update.key).or_default();
        peer.key = update.key;
        peer.endpoint = update.endpoint.or(peer.endpoint);
        peer.keepalive_seconds = update.keepalive_seconds;
        if update.replaces_allowed_ips {
            peer.allowed_ips.clear();
        }
        peer.allowed_ips.extend(&update.allowed_ips);
    }
}

#[async_trait]
impl Tunnels for HollowTunnels {
    async fn load(&self) -> Result<Option<StoredTunnel>, Error> {
        Ok(self.state.lock().stored.clone())
    }

    async fn save(&self, stored: &StoredTunnel) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.is_disk_full {
            return Err(Error::System("the simulated disk is full".into()));
        }
        state.stored = Some(stored.clone());
        Ok(())
    }

    async fn ensure_device(&self, key: &PrivateKey) -> Result<DeviceStatus, Error> {
        let mut state = self.state.lock();
        if state.key.replace(key.public()).is_none() {
            state.instance += 1;
        }
        let peers = state.peers.values().cloned().collect();
        Ok(DeviceStatus { implementation: Implementation::Kernel, instance: state.instance, mtu: MTU, peers })
    }

    async fn change_peers(&self, changes: &[PeerChange]) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.key.is_none() {
            return Err(Error::NotFound("the simulated WireGuard device".into()));
        }
        changes.iter().for_each(|change| state.apply(change));
        Ok(())
    }

    async fn route(&self, stage: TunnelStage, peers: Option<&[TunnelRoute]>) -> Result<(), Error> {
        let mut state = self.state.lock();
        state.stage = stage;
        if let Some(peers) = peers {
            state.routes = peers.to_vec();
        }
        Ok(())
    }

    async fn block_other_pods(&self) -> Result<(), Error> {
        self.route(TunnelStage::Require, Some(&[])).await
    }

    async fn send_probes(&self, probes: &[TunnelProbe]) {
        let mut replies = self.replies.lock();
        for probe in probes.iter().filter(|probe| (self.is_answered)(probe)) {
            self.state.lock().receive(probe.target);
            replies.push_back(probe.target);
        }
        replies.truncate(MAX_REPLIES);
        self.replied.notify_one();
    }

    async fn probe_reply(&self) -> IpAddr {
        loop {
            let reply = self.replies.lock().pop_front();
            match reply {
                Some(address) => return address,
                None => self.replied.notified().await,
            }
        }
    }

    async fn remove(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        state.reboot();
        state.stored = None;
        Ok(())
    }
}
