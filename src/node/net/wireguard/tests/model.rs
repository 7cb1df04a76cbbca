//! A seeded model of machines, NAT routers, the mesh and WireGuard's sessions, in which the engines run.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_model::{Cidr, Timestamp};

use crate::net::wireguard::{
    DevicePeer, PeerChange, TunnelEngine, TunnelKey, TunnelLocal, TunnelMessage, TunnelNode, TunnelProbe, TunnelStage,
};

pub const PORT: u16 = 51843;
const TICK_MS: u64 = 50;
const TRAFFIC_MS: u64 = 150;

/// How a machine is connected. The number identifies its router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uplink {
    Public,
    OneToOne(u8),
    KeptPorts(u8),
    RandomPorts(u8),
    /// Keeps ports, except towards a sender whose unsolicited packet arrived first.
    NoFirewall(u8),
}

#[derive(Default)]
pub struct ModelEntry {
    peer: DevicePeer,
    /// The session's ID and start.
    session: Option<(u64, u64)>,
    next_initiation_ms: u64,
    newest_timestamp: u64,
    /// A probe that waits for a session.
    staged: Option<TunnelProbe>,
}

pub struct ModelHost {
    pub uplink: Uplink,
    pub local: TunnelLocal,
    /// The entry in the directory.
    pub node: TunnelNode,
    pub engine: TunnelEngine,
    pub device: BTreeMap<TunnelKey, ModelEntry>,
    pub is_running: bool,
    pub is_powered: bool,
    pub forwards: bool,
    pub clock_ms: u64,
    pub changes: usize,
    /// The public endpoint and expiry of the NAT mapping for each remote endpoint.
    flows: BTreeMap<SocketAddr, (SocketAddr, u64)>,
    unsolicited: BTreeSet<SocketAddr>,
    view: Vec<TunnelNode>,
    next_step_ms: u64,
}

#[derive(Default)]
pub struct ModelCluster {
    pub hosts: Vec<ModelHost>,
    pub is_enabled: bool,
    /// Senders and receivers between which WireGuard's packets are dropped.
    pub blocked: BTreeSet<(usize, usize)>,
    pub mesh_loss_percent: u64,
    messages: Vec<(u64, usize, usize, TunnelMessage)>,
    now_ms: u64,
    random: u64,
}

pub fn key(number: usize) -> TunnelKey {
    let mut bytes = [1; 32];
    bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
    TunnelKey(bytes)
}

pub fn pods(index: usize) -> Cidr {
    Cidr::new([10, (index / 256) as u8, index as u8, 0].into(), 24).unwrap()
}

pub fn engine(index: usize, stage: TunnelStage) -> TunnelEngine {
    TunnelEngine::new(&index.to_string(), "10.0.0.0/8".parse().unwrap(), pods(index).into(), stage)
}

impl ModelHost {
    fn public_address(&self) -> IpAddr {
        match self.uplink {
            Uplink::Public => self.node.addresses[0],
            Uplink::OneToOne(at) | Uplink::KeptPorts(at) | Uplink::RandomPorts(at) | Uplink::NoFirewall(at) => {
                [203, 0, 113, at].into()
            }
        }
    }

    fn lookup(&self, address: IpAddr) -> Option<TunnelKey> {
        let all = self.device.iter().flat_map(|(key, entry)| entry.peer.allowed_ips.iter().map(move |at| (at, *key)));
        all.filter(|(range, _)| range.contains(address)).max_by_key(|(range, _)| range.prefix()).map(|(_, key)| key)
    }

    pub fn dump(&self) -> Vec<DevicePeer> {
        self.device.values().map(|entry| entry.peer.clone()).collect()
    }

    fn apply(&mut self, change: PeerChange) {
        self.changes += 1;
        match change {
            PeerChange::Remove(key) => drop(self.device.remove(&key)),
            PeerChange::Set(update) => {
                for (key, entry) in &mut self.device {
                    let is_cleared = *key == update.key && update.replaces_allowed_ips;
                    entry.peer.allowed_ips.retain(|range| !is_cleared && !update.allowed_ips.contains(range));
                }
                let peer = &mut self.device.entry(update.key).or_default().peer;
                peer.key = update.key;
                peer.endpoint = update.endpoint.or(peer.endpoint);
                peer.keepalive_seconds = update.keepalive_seconds;
                peer.allowed_ips.extend(update.allowed_ips);
            }
        }
    }
}

impl ModelCluster {
    /// The machines that accept connections are the voters.
    pub fn new(seed: u64, is_enabled: bool, uplinks: &[Uplink]) -> Self {
        let mut cluster = Self { is_enabled, random: seed, ..Self::default() };
        uplinks.iter().for_each(|uplink| cluster.join(*uplink));
        cluster
    }

    pub fn join(&mut self, uplink: Uplink) {
        let index = self.hosts.len();
        let host = index as u8 + 1;
        let node = TunnelNode {
            name: index.to_string(),
            addresses: vec![if uplink == Uplink::Public { [192, 0, 2, host] } else { [192, 168, 0, host] }.into()],
            pod_cidrs: vec![pods(index)],
            is_voter: matches!(uplink, Uplink::Public | Uplink::OneToOne(_)),
            ..TunnelNode::default()
        };
        self.hosts.push(ModelHost {
            uplink,
            local: TunnelLocal { is_enabled: self.is_enabled, key: key(index), port: PORT, ..TunnelLocal::default() },
            node,
            engine: engine(index, if self.is_enabled { TunnelStage::Require } else { TunnelStage::Off }),
            device: BTreeMap::new(),
            is_running: true,
            is_powered: true,
            forwards: true,
            clock_ms: 1 << 40,
            changes: 0,
            flows: BTreeMap::new(),
            unsolicited: BTreeSet::new(),
            view: Vec::new(),
            next_step_ms: 0,
        });
        self.restart(index);
    }

    pub fn restart(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.engine = engine(index, host.engine.stage());
        host.engine.set_device(host.dump());
        host.view.clear();
        host.is_running = true;
    }

    /// The machine has no hardware clock.
    pub fn reboot(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.device.clear();
        host.local.instance += 1;
        host.clock_ms -= 3_600_000;
        host.is_powered = true;
        self.restart(index);
    }

    pub fn random(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % limit
    }

    pub fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    /// Runs with traffic between all pods, and returns for how long some of it was lost.
    pub fn run(&mut self, milliseconds: u64) -> u64 {
        let mut lost_ms = 0;
        for _ in 0..milliseconds / TICK_MS {
            self.now_ms += TICK_MS;
            (0..self.hosts.len()).for_each(|index| self.step(index));
            if self.now_ms.is_multiple_of(TRAFFIC_MS) && !self.broken_pairs().is_empty() {
                lost_ms += TRAFFIC_MS;
            }
        }
        lost_ms
    }

    pub fn broken_pairs(&mut self) -> Vec<(usize, usize)> {
        let powered: Vec<_> = (0..self.hosts.len()).filter(|index| self.hosts[*index].is_powered).collect();
        let mut broken = Vec::new();
        for &from in &powered {
            let routes = self.hosts[from].engine.routes();
            for &to in powered.iter().filter(|to| **to != from) {
                let is_encrypted = self.hosts[from].engine.stage() == TunnelStage::Require
                    || routes.iter().any(|route| route.is_encrypted && route.node == self.hosts[to].node.name);
                let arrives = if is_encrypted {
                    self.route(from, pods(from).nth(9).unwrap(), pods(to).nth(9).unwrap()).is_some()
                } else {
                    self.hosts[to].engine.stage() != TunnelStage::Require
                };
                broken.extend((!arrives).then_some((from, to)));
            }
        }
        broken
    }

    /// Delivers the inputs that are due, and returns whether there were any.
    fn deliver(&mut self, index: usize) -> bool {
        let now = self.now();
        let is_due = |message: &mut (u64, _, usize, _)| message.0 <= self.now_ms && message.2 == index;
        let messages: Vec<_> = self.messages.extract_if(.., is_due).collect();
        let mut has_input = !messages.is_empty();
        for (_, from, _, message) in messages {
            self.hosts[index].engine.on_message(&from.to_string(), message, now);
        }
        if self.random(4) == 0 {
            let is_voter = self.hosts[index].node.is_voter;
            let entry = |host: &ModelHost| TunnelNode {
                mesh_address: (is_voter || host.node.is_voter).then(|| host.public_address()),
                ..host.node.clone()
            };
            let view: Vec<_> = self.hosts.iter().map(entry).collect();
            let host = &mut self.hosts[index];
            if view != host.view || host.local.is_enabled != self.is_enabled {
                host.local.is_enabled = self.is_enabled;
                host.engine.set_nodes(view.clone(), true);
                host.view = view;
                has_input = true;
            }
        }
        if (self.now_ms / TICK_MS + index as u64 * 7).is_multiple_of(20) {
            let dump = self.hosts[index].dump();
            self.hosts[index].engine.set_device(dump);
            has_input = true;
        }
        has_input
    }

    fn step(&mut self, index: usize) {
        if !self.hosts[index].is_running || !self.hosts[index].is_powered {
            self.messages.retain(|message| message.2 != index);
            return;
        }
        let entries = self.hosts[index].device.values_mut();
        let staged = entries.filter_map(|entry| entry.staged.take_if(|_| entry.session.is_some())).collect();
        self.probe(index, staged);
        if !self.deliver(index) && self.now_ms < self.hosts[index].next_step_ms {
            return;
        }
        let now = self.now();
        let host = &mut self.hosts[index];
        let actions = host.engine.step(&host.local, now);
        host.next_step_ms = self.now_ms + actions.wait.as_millis() as u64;
        actions.changes.into_iter().for_each(|change| host.apply(change));
        host.node.record = host.engine.record();
        if host.node.record.is_none() {
            host.device.clear();
            return self.restart(index);
        }
        if actions.switch_key {
            host.local.key = host.local.next_key.take().unwrap();
            host.next_step_ms = 0;
            for entry in host.device.values_mut() {
                entry.session = None;
                entry.next_initiation_ms = 0;
            }
        }
        for (to, message) in actions.messages {
            let arrival = self.now_ms + self.random(100);
            if self.random(100) >= self.mesh_loss_percent {
                self.messages.push((arrival, index, to.parse().unwrap(), message));
            }
        }
        self.probe(index, actions.probes);
    }

    fn probe(&mut self, index: usize, probes: Vec<TunnelProbe>) {
        let now = self.now();
        for probe in probes {
            let receiver = self.route(index, probe.source, probe.target);
            if receiver.and_then(|at| self.route(at, probe.target, probe.source)).is_some() {
                self.hosts[index].engine.on_probe_reply(probe.target, now);
                self.hosts[index].next_step_ms = 0;
            } else if let Some(key) = self.hosts[index].lookup(probe.target) {
                let entry = self.hosts[index].device.get_mut(&key).unwrap();
                entry.staged = entry.session.is_none().then_some(probe);
            }
        }
    }

    /// Sends an inner packet through at most one relay, and returns its receiver.
    fn route(&mut self, from: usize, source: IpAddr, target: IpAddr) -> Option<usize> {
        let mut at = self.tunnel(from, source, target)?;
        if !pods(at).contains(target) && self.hosts[at].forwards {
            at = self.tunnel(at, source, target)?;
        }
        pods(at).contains(target).then_some(at)
    }

    fn tunnel(&mut self, from: usize, source: IpAddr, target: IpAddr) -> Option<usize> {
        let key = self.hosts[from].lookup(target)?;
        if self.hosts[from].device[&key].session.is_none_or(|(_, start)| self.now_ms > start + 120_000) {
            self.handshake(from, key);
        }
        let session = self.hosts[from].device[&key].session.filter(|(_, start)| self.now_ms < start + 180_000)?;
        let to = self.send(from, key, |entry| entry.session == Some(session))?;
        (self.hosts[to].lookup(source) == Some(self.hosts[from].local.key)).then_some(to)
    }

    fn handshake(&mut self, from: usize, key: TunnelKey) -> Option<()> {
        let now_ms = self.now_ms;
        let session = Some((self.random(1 << 30), now_ms));
        let timestamp = self.hosts[from].clock_ms + now_ms;
        let entry = self.hosts[from].device.get_mut(&key).filter(|entry| now_ms >= entry.next_initiation_ms)?;
        entry.next_initiation_ms = now_ms + 5_000;
        let to = self.send(from, key, |entry| timestamp > entry.newest_timestamp)?;
        let own_key = self.hosts[from].local.key;
        let responder = self.hosts[to].device.get_mut(&own_key)?;
        responder.newest_timestamp = timestamp;
        responder.next_initiation_ms = now_ms + 5_000;
        self.send(to, own_key, |_| true)?;
        for (index, key) in [(from, key), (to, own_key)] {
            let entry = self.hosts[index].device.get_mut(&key)?;
            entry.session = session;
            entry.peer.last_handshake = Some(Timestamp(now_ms as i64));
        }
        Some(())
    }

    /// Sends one WireGuard packet. If the receiver accepts it, its endpoint for the sender roams.
    fn send(&mut self, from: usize, key: TunnelKey, is_valid: impl Fn(&ModelEntry) -> bool) -> Option<usize> {
        let own_key = self.hosts[from].local.key;
        let peer = &mut self.hosts[from].device.get_mut(&key)?.peer;
        peer.sent_bytes += 96;
        let target = peer.endpoint?;
        let (to, source) = self.translate(from, target)?;
        let host = &mut self.hosts[to];
        let arrives = host.is_powered && host.local.key == key && !self.blocked.contains(&(from, to));
        let entry = host.device.get_mut(&own_key).filter(|entry| arrives && is_valid(entry))?;
        entry.peer.endpoint = Some(source);
        entry.peer.received_bytes += 96;
        Some(to)
    }

    /// Passes a datagram through both routers, and returns its receiver and the source that arrives.
    fn translate(&mut self, from: usize, target: SocketAddr) -> Option<(usize, SocketAddr)> {
        let now_ms = self.now_ms;
        let listener = |host: &ModelHost| SocketAddr::new(host.node.addresses[0], PORT);
        let uplink = self.hosts[from].uplink;
        if let Some(to) = self.hosts.iter().position(|host| host.uplink == uplink && listener(host) == target) {
            return Some((to, listener(&self.hosts[from])));
        }
        let port = match uplink {
            Uplink::Public | Uplink::OneToOne(_) => PORT,
            Uplink::NoFirewall(_) if !self.hosts[from].unsolicited.contains(&target) => PORT,
            Uplink::KeptPorts(_) => {
                PORT + self.hosts[..from].iter().filter(|host| host.uplink == uplink).count() as u16
            }
            _ => 1024 + self.random(40_000) as u16,
        };
        let host = &mut self.hosts[from];
        let public = host.public_address();
        let mapped = host.flows.get(&target).filter(|(at, expiry)| at.ip() == public && now_ms < *expiry);
        let source = mapped.map_or(SocketAddr::new(public, port), |(at, _)| *at);
        host.flows.insert(target, (source, now_ms + 30_000));
        let receiver = self.hosts.iter_mut().position(|host| match host.uplink {
            _ if host.public_address() != target.ip() || target.ip() == public => false,
            Uplink::Public | Uplink::OneToOne(_) => target.port() == PORT,
            _ => {
                host.unsolicited.insert(source);
                host.flows.get(&source).is_some_and(|(at, expiry)| *at == target && now_ms < *expiry)
            }
        });
        Some((receiver?, source))
    }
}
