//! All decisions of one node about its tunnels, without I/O. Times are monotonic, from any origin.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_model::{Cidr, CollectTree as _, IpFamily, IpRanges, SharedSort as _, Timestamp};

use super::claims::{ClaimIndex, Grant, installed_key};
use super::device::{DevicePeer, PeerChange, PeerUpdate, probe_address};
use super::peer::{MAX_RELAYS, MIN_INTERVAL, OwnState, TunnelMessage, TunnelPeer};
use super::ports::PortRanges;
use super::record::{TunnelKey, TunnelNode, TunnelRecord, TunnelStage};
use super::stages::next_stage;
use super::status::{TunnelPath, TunnelProblem, TunnelRoute, TunnelStatus};
use super::table::PeerTable;

/// At most [`PEERS_PER_WINDOW`] peers get probes or a message in this time, so 1,000 new peers take 4 s.
const WINDOW: Duration = Duration::from_millis(100);
const PEERS_PER_WINDOW: usize = 25;
/// An idle node probes five peers a second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(200);
const MIN_WAIT: Duration = Duration::from_millis(10);
const MAX_WAIT: Duration = Duration::from_secs(1);
/// Most names that [`TunnelEngine::waiting_for`] returns.
const MAX_WAITING: usize = 8;

/// The settings and keys of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelLocal {
    /// Whether `network.encryption` is `wireguard`.
    pub is_enabled: bool,
    pub key: TunnelKey,
    /// Setting this starts a rotation.
    pub next_key: Option<TunnelKey>,
    pub port: u16,
    pub endpoint: Option<SocketAddr>,
    /// See [`TunnelRecord::instance`].
    pub instance: u64,
    pub host_ports: PortRanges,
}

/// The effects of one step, in the order in which to apply them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TunnelActions {
    pub changes: Vec<PeerChange>,
    /// Whether the routes or the stage have changed.
    pub routes_changed: bool,
    /// Messages for the mesh, with the receiver's name.
    pub messages: Vec<(String, TunnelMessage)>,
    pub probes: Vec<TunnelProbe>,
    /// Whether to replace the key with the next key, and then step again at once.
    pub switch_key: bool,
    /// The time until the next step, if no input arrives.
    pub wait: Duration,
}

/// An ICMP echo request to send through the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelProbe {
    pub source: IpAddr,
    pub target: IpAddr,
}

/// The state of one node's tunnels.
#[derive(Debug)]
pub struct TunnelEngine {
    own: OwnState,
    pods: IpRanges,
    local: TunnelLocal,
    stage: TunnelStage,
    nodes: BTreeMap<String, TunnelNode>,
    is_current: bool,
    grants: BTreeMap<String, Grant>,
    peers: BTreeMap<String, TunnelPeer>,
    /// The peer that has each pod range.
    ranges: BTreeMap<Cidr, String>,
    table: PeerTable,
    has_dump: bool,
    routes: Option<Vec<TunnelRoute>>,
    waiting_for: Vec<String>,
    nodes_changed: bool,
    table_changed: bool,
    window_end: Duration,
    budget: usize,
}

impl TunnelEngine {
    /// `cluster` has the pod ranges of all nodes, and `pods` those of this one.
    pub fn new(name: &str, cluster: IpRanges, pods: IpRanges, stage: TunnelStage) -> Self {
        Self {
            own: OwnState {
                name: name.to_string(),
                cluster,
                key: TunnelKey::default(),
                addresses: Vec::new(),
                public_endpoint: None,
                relays: Vec::new(),
                interval: MIN_INTERVAL,
                uses_relays: false,
                rotating_to: None,
            },
            pods,
            local: TunnelLocal::default(),
            stage,
            nodes: BTreeMap::new(),
            is_current: false,
            grants: BTreeMap::new(),
            peers: BTreeMap::new(),
            ranges: BTreeMap::new(),
            table: PeerTable::default(),
            has_dump: false,
            routes: None,
            waiting_for: Vec::new(),
            nodes_changed: true,
            table_changed: false,
            window_end: Duration::ZERO,
            budget: 0,
        }
    }

    /// Sets all nodes, including this one. A list that may be outdated removes no peer and changes no stage.
    pub fn set_nodes(&mut self, nodes: Vec<TunnelNode>, is_current: bool) {
        self.is_current = is_current && nodes.iter().any(|node| node.name == self.own.name);
        if self.is_current {
            self.nodes.clear();
        }
        for node in nodes {
            if node.record.is_some() || !self.nodes.contains_key(&node.name) {
                self.nodes.insert(node.name.clone(), node);
            }
        }
        self.nodes_changed = true;
    }

    /// Sets a dump of the device: every second or two, and after a change has failed. The first one is adopted.
    pub fn set_device(&mut self, peers: Vec<DevicePeer>) {
        if !std::mem::replace(&mut self.has_dump, true) {
            self.peers.clear();
            self.grants.clear();
            self.nodes_changed = true;
        }
        let table = PeerTable::new(peers);
        for peer in self.peers.values_mut() {
            if let Some(next) = peer.record.next_key.and_then(|key| table.get(key))
                && next.last_handshake.is_some()
            {
                peer.use_key(next.key);
            }
            if let Some(before) = self.table.get(peer.key) {
                peer.observe(before, table.get(peer.key));
            }
        }
        self.table = table;
        self.table_changed = true;
    }

    /// Records an echo reply with the source address `from`.
    pub fn on_probe_reply(&mut self, from: IpAddr, _now: Duration) {
        let Some((range, name)) = self.ranges.range(..=Cidr::single(from)).next_back() else { return };
        let Some(peer) = self.peers.get_mut(name) else { return };
        if from == probe_address(*range) {
            peer.on_direct_reply();
        } else if Some(from) == range.nth(1) {
            peer.relayed.on_reply();
        }
    }

    /// Handles a message. The mesh must have authenticated `from`.
    pub fn on_message(&mut self, from: &str, message: TunnelMessage, now: Duration) {
        if let Some(peer) = self.peers.get_mut(from) {
            let before = (peer.key, peer.keepalive_seconds());
            peer.on_message(&self.own, message, now);
            self.table_changed |= before != (peer.key, peer.keepalive_seconds());
        }
    }

    /// Decides what to do after the inputs so far.
    pub fn step(&mut self, local: &TunnelLocal, now: Duration) -> TunnelActions {
        let mut actions = TunnelActions::default();
        self.local.clone_from(local);
        if std::mem::replace(&mut self.own.key, local.key) != local.key {
            // Each peer drops this node's packets until it knows of the switch, so the rate limit does not apply.
            for (name, peer) in &mut self.peers {
                peer.direct.verify();
                actions.messages.push((name.clone(), peer.message(&self.own)));
            }
        }
        let nodes_changed = std::mem::take(&mut self.nodes_changed);
        if nodes_changed {
            self.admit_peers();
        }
        self.select_paths(now);
        self.waiting_for.clear();
        let stage_changed = self.advance_stage();
        actions.routes_changed =
            self.update_routes(nodes_changed || stage_changed || self.table_changed) || stage_changed;
        actions.switch_key = self.advance_rotation(now);
        self.poll_peers(&mut actions, now);
        if std::mem::take(&mut self.table_changed) || nodes_changed {
            let wanted = self.wanted_table();
            self.table.extend(&wanted, &mut actions.changes);
            if self.is_current {
                self.table.prune(&wanted, &mut actions.changes);
            }
        }
        actions
    }

    pub fn stage(&self) -> TunnelStage {
        self.stage
    }

    /// The record to publish once the stage is stored and the routes are applied; `None` at the stage `Off`.
    pub fn record(&self) -> Option<TunnelRecord> {
        let TunnelLocal { key, next_key, port, endpoint, instance, is_enabled, .. } = self.local;
        let is_done = |node: &TunnelNode| match self.peers.get(&node.name) {
            Some(peer) => peer.is_encrypted || !peer.is_live(),
            None => node.is_dead || node.name == self.own.name,
        };
        let encrypts_all = match self.stage {
            TunnelStage::Off => return None,
            TunnelStage::Accept => false,
            TunnelStage::Prefer => is_enabled && self.is_current && self.nodes.values().all(is_done),
            TunnelStage::Require => true,
        };
        let host_ports = self.local.host_ports.clone();
        Some(TunnelRecord { key, next_key, port, endpoint, stage: self.stage, encrypts_all, instance, host_ports })
    }

    /// One route for each other node. That of a node without a usable key has only its addresses.
    pub fn routes(&self) -> Vec<TunnelRoute> {
        self.routes.clone().unwrap_or_default()
    }

    /// The state of the path to each other node.
    pub fn statuses(&self, now: Duration) -> Vec<TunnelStatus> {
        let status = |(name, grant): (&String, &Grant)| {
            let peer = self.peers.get(name);
            let entry = peer.and_then(|peer| self.table.get(self.first_hop(peer)));
            TunnelStatus {
                node: name.clone(),
                path: peer.map_or(TunnelPath::Direct, |peer| peer.path.clone()),
                is_up: peer.is_some_and(TunnelPeer::is_up),
                is_encrypted: self.is_encrypted(name),
                endpoint: entry.and_then(|entry| entry.endpoint),
                last_handshake: entry.and_then(|entry| entry.last_handshake),
                problem: peer.and_then(|peer| peer.problem(&self.own, now)).or_else(|| grant.problem.clone()),
            }
        };
        self.grants.iter().map(status).collect()
    }

    /// Some of the nodes that delay the next stage or the rotation.
    pub fn waiting_for(&self) -> Vec<String> {
        self.waiting_for.clone()
    }

    fn admit_peers(&mut self) {
        if let Some(node) = self.nodes.get(&self.own.name) {
            self.own.addresses.clone_from(&node.addresses);
        }
        let installed = self.nodes.values().filter_map(|node| Some((installed_key(node, &self.table)?, &node.name)));
        let installed: BTreeMap<_, _> = installed.collect_tree();
        let first_hop = |node: &TunnelNode| self.table.owner(*node.pod_cidrs.first()?);
        let others = self.nodes.values().filter(|node| node.name != self.own.name).collect();
        let claims = ClaimIndex::new(&self.own.name, self.own.cluster, self.pods, self.own.key, &self.own.addresses);
        self.grants = claims.grant_all(others, &self.grants, &self.table);
        self.peers.retain(|name, _| self.grants.get(name).is_some_and(|grant| grant.record.is_some()));
        self.ranges.clear();
        for (name, grant) in &self.grants {
            let (Some(node), Some(record)) = (self.nodes.get(name), &grant.record) else { continue };
            self.ranges.extend(grant.pod_cidrs.iter().map(|range| (*range, name.clone())));
            if let Some(peer) = self.peers.get_mut(name) {
                peer.update(node, record);
                continue;
            }
            let entry = installed_key(node, &self.table).and_then(|key| self.table.get(key));
            let path = match first_hop(node).map(|key| installed.get(&key)) {
                Some(Some(relay)) if *relay != name => TunnelPath::Relay((*relay).clone()),
                // The device knows a newer key than the outdated list does.
                Some(None) if !self.is_current => continue,
                _ => TunnelPath::Direct,
            };
            self.peers.insert(name.clone(), TunnelPeer::new(node, record, entry, path));
        }
        self.own.interval = MIN_INTERVAL.max(INTERVAL_PER_PEER * self.peers.len() as u32);
    }

    fn select_paths(&mut self, now: Duration) {
        let can_relay = |peer: &TunnelPeer| peer.agreed == TunnelPath::Direct && peer.direct.is_up();
        let voters = self.peers.values().filter(|peer| peer.node.is_voter && can_relay(peer)).take(MAX_RELAYS);
        let public_endpoint = voters.clone().find_map(TunnelPeer::observed_endpoint);
        let relays: Vec<_> = voters.map(|peer| peer.node.name.clone()).collect();
        let is_news = relays != self.own.relays || public_endpoint != self.own.public_endpoint;
        self.own.relays = relays;
        self.own.public_endpoint = public_endpoint;
        // A former voter keeps relaying until the pair has agreed on another relay.
        let mut usable = BTreeSet::new();
        self.own.uses_relays = self.peers.values().any(|peer| peer.path != TunnelPath::Direct);
        for peer in self.peers.values() {
            if let TunnelPath::Relay(relay) = &peer.agreed
                && !usable.contains(relay)
                && self.peers.get(relay).is_some_and(can_relay)
            {
                usable.insert(relay.clone());
            }
        }
        for peer in self.peers.values_mut() {
            self.table_changed |= peer.select_path(&self.own, |relay| usable.contains(relay), now);
            if is_news {
                peer.on_own_change();
            }
        }
    }

    fn advance_stage(&mut self) -> bool {
        if !self.is_current || (self.local.is_enabled && self.stage == TunnelStage::Require) {
            return false;
        }
        let is_live = |node: &&TunnelNode| {
            !node.is_dead || node.name == self.own.name || self.peers.get(&node.name).is_some_and(TunnelPeer::is_up)
        };
        let live: Vec<_> = self.nodes.values().filter(is_live).collect();
        match next_stage(&self.own.name, self.stage, self.local.is_enabled, &live) {
            Ok(next) => std::mem::replace(&mut self.stage, next) != next,
            Err(late) => {
                self.waiting_for.extend(late.into_iter().take(MAX_WAITING).map(String::from));
                false
            }
        }
    }

    fn update_routes(&mut self, mut may_differ: bool) -> bool {
        for peer in self.peers.values_mut() {
            let is_encrypted = self.stage.max(peer.record.stage) == TunnelStage::Require
                || (self.stage == TunnelStage::Prefer && peer.has_worked);
            may_differ |= std::mem::replace(&mut peer.is_encrypted, is_encrypted) != is_encrypted;
        }
        if !may_differ {
            return false;
        }
        let mut sharing = BTreeSet::new();
        for (name, grant) in &self.grants {
            if let Some(TunnelProblem::SharedAddress { node, .. }) = &grant.problem {
                sharing.extend([name, node]);
            }
        }
        let routes = self.grants.iter().map(|(name, grant)| TunnelRoute {
            node: name.clone(),
            pod_cidrs: grant.pod_cidrs.clone(),
            addresses: grant.addresses.clone(),
            host_ports: (self.nodes.get(name).and_then(|node| node.record.as_ref()))
                .map_or_default(|record| record.host_ports.clone()),
            is_encrypted: self.is_encrypted(name),
            is_at_own_address: self.peers.get(name).is_some_and(TunnelPeer::is_at_own_address)
                && !sharing.contains(name)
                && !sharing.contains(&self.own.name),
        });
        let routes = routes.collect();
        self.routes.replace(routes) != self.routes
    }

    /// Returns whether every direct peer has just confirmed that it can follow a switch to the next key.
    fn advance_rotation(&mut self, now: Duration) -> bool {
        self.own.rotating_to = None;
        let published = self.nodes.get(&self.own.name).and_then(|node| node.record.as_ref()?.next_key);
        let is_ready = self.is_current && self.stage == TunnelStage::Require && published == self.local.next_key;
        let Some(next) = published.filter(|_| is_ready) else { return false };
        // Nodes take turns by name: if both ends switch at once, their first handshakes fail.
        let is_rotating = |peer: &&TunnelPeer| peer.is_up() && peer.record.next_key.is_some_and(|key| key != peer.key);
        if let Some(first) = self.peers.values().find(is_rotating).filter(|peer| peer.node.name < self.own.name) {
            self.waiting_for.push(first.node.name.clone());
            return false;
        }
        self.own.rotating_to = Some(next);
        let late = self.peers.values().filter(|peer| peer.blocks_rotation(next));
        self.waiting_for.extend(late.take(MAX_WAITING).map(|peer| peer.node.name.clone()));
        if !self.waiting_for.is_empty() {
            return false;
        }
        // A process may have stopped since it confirmed. The limit allows for one round at the rate limit.
        let max_age = Duration::from_secs(3) + self.own.interval / 20;
        let is_fresh =
            |peer: &TunnelPeer| !peer.depends_on_key() || peer.confirmed.is_some_and(|(_, at)| now <= at + max_age);
        if self.peers.values().all(is_fresh) {
            return true;
        }
        for peer in self.peers.values_mut() {
            peer.confirmed = None;
            peer.reset_requests();
        }
        false
    }

    fn poll_peers(&mut self, actions: &mut TunnelActions, now: Duration) {
        if now >= self.window_end {
            self.window_end = now + WINDOW;
            self.budget = PEERS_PER_WINDOW;
        }
        let mut due: Vec<_> = self.peers.values_mut().filter(|peer| peer.due(&self.own) <= now).collect();
        due.shared_sort_by_key(|peer| (!peer.node.is_voter, peer.due(&self.own)));
        due.truncate(self.budget);
        self.budget -= due.len();
        for peer in due {
            let work = peer.poll(&self.own, now);
            if work.recreates_entry {
                actions.changes.extend(self.table.remove(peer.key));
                self.table_changed = true;
            }
            actions.messages.extend(work.message.map(|message| (peer.node.name.clone(), message)));
            let ranges = |family| self.pods.of(family).zip(peer.node.pod_cidrs.iter().find(|at| at.family() == family));
            let Some((ours, theirs)) = ranges(IpFamily::V4).or_else(|| ranges(IpFamily::V6)) else { continue };
            if work.probes_direct {
                actions.probes.push(TunnelProbe { source: probe_address(ours), target: probe_address(*theirs) });
            }
            let bridges = ours.nth(1).zip(theirs.nth(1)).filter(|_| work.probes_relayed);
            actions.probes.extend(bridges.map(|(source, target)| TunnelProbe { source, target }));
        }
        let next = self.peers.values().map(|peer| peer.due(&self.own)).min().unwrap_or(Duration::MAX);
        let next = if self.budget == 0 { next.max(self.window_end) } else { next };
        actions.wait = next.saturating_sub(now).clamp(MIN_WAIT, MAX_WAIT);
    }

    fn wanted_table(&self) -> BTreeMap<TunnelKey, PeerUpdate> {
        let mut wanted = BTreeMap::new();
        for peer in self.peers.values() {
            if let Some(key) = peer.record.next_key {
                wanted.insert(key, PeerUpdate { key, ..PeerUpdate::default() });
            }
            let has_endpoint = self.table.get(peer.key).is_some_and(|entry| entry.endpoint.is_some());
            let update = PeerUpdate {
                key: peer.key,
                endpoint: if has_endpoint { None } else { peer.endpoint(&self.own) },
                keepalive_seconds: peer.keepalive_seconds(),
                replaces_allowed_ips: false,
                allowed_ips: peer.node.pod_cidrs.iter().map(|range| Cidr::single(probe_address(*range))).collect(),
            };
            wanted.insert(peer.key, update);
        }
        for (name, peer) in &self.peers {
            if let (Some(grant), Some(update)) = (self.grants.get(name), wanted.get_mut(&self.first_hop(peer))) {
                update.allowed_ips.extend(&grant.pod_cidrs);
                // An unverified address keeps its route, so its packets are dropped and not sent in plain text.
                let addresses = grant.addresses.iter().filter(|address| !peer.is_unverified(**address));
                update.allowed_ips.extend(addresses.copied().map(Cidr::single));
            }
        }
        wanted
    }

    fn first_hop(&self, peer: &TunnelPeer) -> TunnelKey {
        match &peer.path {
            TunnelPath::Direct => peer.key,
            TunnelPath::Relay(relay) => self.peers.get(relay).unwrap_or(peer).key,
        }
    }

    fn is_encrypted(&self, name: &str) -> bool {
        self.peers.get(name).map_or(self.stage == TunnelStage::Require, |peer| peer.is_encrypted)
    }
}

/// Whether a key should be replaced. So should one from the far future, or a wrong clock would keep it forever.
///
/// The key shortens the period by up to a quarter, because all nodes generate their first keys at the same time.
pub fn is_rotation_due(key: TunnelKey, created: Timestamp, now: Timestamp, period: Duration) -> bool {
    let TunnelKey([spread, ..]) = key;
    let period = period.saturating_sub(period / 1024 * u32::from(spread));
    !period.is_zero() && Duration::from_micros(now.0.abs_diff(created.0)) >= period
}
