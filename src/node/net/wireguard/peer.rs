//! The state machine for one peer: the search for a working endpoint, and the agreement on a path.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::IpRanges;

use super::claims::is_node_address;
use super::device::DevicePeer;
use super::liveness::Liveness;
use super::record::{TunnelKey, TunnelNode, TunnelRecord};
use super::status::{TunnelPath, TunnelProblem};

/// Most relays that a node offers.
pub(super) const MAX_RELAYS: usize = 16;
/// Most source addresses that are remembered for a peer.
const MAX_SOURCES: usize = 8;
/// A node's name is a DNS subdomain.
const MAX_NAME_BYTES: usize = 253;
/// The probe interval in a small cluster, and for voters that may have to relay.
pub(super) const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The size of a handshake initiation. A keepalive, which gets no response, is smaller.
const INITIATION_BYTES: u64 = 148;
/// Below the 30 s after which Linux forgets a UDP flow that is not yet assured.
const KEEPALIVE_SECONDS: u16 = 25;
/// How long a path may be down before that is reported as a problem.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// How long a pair whose path is down waits for a message before it chooses a relay without one.
const ISOLATED_AFTER: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

/// The sender's whole state for one pair of nodes. A message may be lost, repeated or delayed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelMessage {
    /// The key that the sender's device uses.
    key: TunnelKey,
    /// The receiver's next key, if the sender's device has an entry for it.
    prepared_key: Option<TunnelKey>,
    path: TunnelPath,
    is_direct_up: bool,
    /// The voters that the sender reaches directly.
    relays: Vec<String>,
    /// The sender's endpoint as a voter observes it, if NAT translates it.
    public_endpoint: Option<SocketAddr>,
    /// The receiver's endpoint as the sender observes it, if NAT translates it.
    observed_endpoint: Option<SocketAddr>,
    /// The last `observed_endpoint` that the sender has received.
    acknowledged_endpoint: Option<SocketAddr>,
    /// The number of the attempt for which the sender has just re-created the receiver's entry.
    attempt: Option<u32>,
    wants_response: bool,
}

/// The facts about this node that all peers share.
#[derive(Debug)]
pub(super) struct OwnState {
    pub name: String,
    pub cluster: IpRanges,
    pub key: TunnelKey,
    pub addresses: Vec<IpAddr>,
    pub public_endpoint: Option<SocketAddr>,
    /// The voters that this node reaches directly, by name.
    pub relays: Vec<String>,
    /// The probe interval, which grows with the cluster.
    pub interval: Duration,
    pub uses_relays: bool,
    /// The next key, while this node collects confirmations for it.
    pub rotating_to: Option<TunnelKey>,
}

/// The work for one peer in one step.
pub(super) struct PeerWork {
    pub recreates_entry: bool,
    pub probes_direct: bool,
    pub probes_relayed: bool,
    pub message: Option<TunnelMessage>,
}

#[derive(Debug, Default)]
pub(super) struct TunnelPeer {
    pub node: TunnelNode,
    pub record: TunnelRecord,
    /// The key in use: that of the record, or its next key after the peer has switched.
    pub key: TunnelKey,
    pub agreed: TunnelPath,
    /// The path in the device. It differs from `agreed` while the agreed relay is down.
    pub path: TunnelPath,
    pub direct: Liveness,
    pub relayed: Liveness,
    /// Stays set, so that a fault never leads back to plain text.
    pub has_worked: bool,
    pub is_encrypted: bool,
    /// The next key of this node that the peer has confirmed, and when.
    pub confirmed: Option<(TunnelKey, Duration)>,
    working_endpoint: Option<SocketAddr>,
    needs_keepalive: bool,
    /// The most recent public IPv4 addresses from which the peer has authenticated itself.
    public_sources: Vec<IpAddr>,
    /// Whether authenticated packets arrived between the last two dumps.
    is_receiving: bool,
    /// Whether the mesh has failed as well since the direct path last worked.
    is_isolated: bool,
    down_since: Option<Duration>,
    attempt: u32,
    next_attempt: Duration,
    /// Whether the next attempt is the counterpart of one by the peer.
    is_invited: bool,
    must_recreate: bool,
    last_message: Option<(TunnelMessage, Duration)>,
    owes_message: bool,
    requests: u32,
    next_request: Duration,
}

impl TunnelMessage {
    /// Whether a node can have produced a message of this size. The receiver must drop other messages.
    pub fn is_within_limits(&self) -> bool {
        let relay = if let TunnelPath::Relay(name) = &self.path { Some(name) } else { None };
        self.relays.len() <= MAX_RELAYS && self.relays.iter().chain(relay).all(|name| name.len() <= MAX_NAME_BYTES)
    }
}

impl TunnelPeer {
    /// `entry` and `path` are what the device already has for the node.
    pub fn new(node: &TunnelNode, record: &TunnelRecord, entry: Option<&DevicePeer>, path: TunnelPath) -> Self {
        let mut peer = Self {
            node: node.clone(),
            record: record.clone(),
            key: entry.map_or(record.key, |entry| entry.key),
            agreed: path.clone(),
            path,
            working_endpoint: entry.and_then(|entry| entry.last_handshake.and(entry.endpoint)),
            needs_keepalive: entry.is_some_and(|entry| entry.keepalive_seconds > 0),
            ..Self::default()
        };
        if peer.path != TunnelPath::Direct {
            peer.relayed = Liveness::presumed_up();
        } else if peer.working_endpoint.is_some() {
            peer.direct = Liveness::presumed_up();
        } else {
            peer.direct.verify();
        }
        peer.record_sources();
        peer
    }

    pub fn update(&mut self, node: &TunnelNode, record: &TunnelRecord) {
        if Some(self.key) != record.next_key {
            self.use_key(record.key);
        }
        // The old entry rejects handshakes with an earlier timestamp, as after a reboot without a hardware clock.
        self.must_recreate |= record.instance != self.record.instance;
        let has_moved = (record.port, record.endpoint) != (self.record.port, self.record.endpoint)
            || node.addresses != self.node.addresses;
        if has_moved {
            self.working_endpoint = None;
        }
        if has_moved || self.must_recreate || (self.node.is_dead && !node.is_dead) {
            self.restart_search();
        }
        self.node.clone_from(node);
        self.record.clone_from(record);
    }

    pub fn use_key(&mut self, key: TunnelKey) {
        if std::mem::replace(&mut self.key, key) != key {
            self.direct.verify();
        }
    }

    /// Compares the peer's entry in two consecutive dumps.
    pub fn observe(&mut self, before: &DevicePeer, entry: Option<&DevicePeer>) {
        self.is_receiving = entry.is_some_and(|entry| entry.received_bytes > before.received_bytes);
        let Some(entry) = entry else {
            self.restart_search();
            return;
        };
        if self.is_receiving && entry.last_handshake.is_some() && entry.endpoint != self.working_endpoint {
            self.working_endpoint = entry.endpoint;
            self.reset_requests();
        }
        self.record_sources();
        // A path between public addresses may cross a stateful firewall, such as an IPv6 home router.
        let is_public = self.working_endpoint.is_some_and(|endpoint| !is_private(endpoint.ip()));
        self.needs_keepalive |= is_public || self.translated_endpoint().is_some();
        // Traffic shows a change long before the next periodic probe of a large cluster would.
        let is_unanswered =
            !self.is_receiving && entry.sent_bytes.saturating_sub(before.sent_bytes) >= INITIATION_BYTES;
        if (self.direct.is_up() && is_unanswered) || (self.direct.is_down() && self.is_receiving) {
            self.direct.check();
        }
    }

    pub fn on_direct_reply(&mut self) {
        if !self.direct.is_up() {
            self.reset_requests();
        }
        self.direct.on_reply();
        self.is_isolated = false;
        self.attempt = 0;
        self.next_attempt = Duration::ZERO;
        self.is_invited = false;
    }

    pub fn on_message(&mut self, own: &OwnState, message: TunnelMessage, now: Duration) {
        if Some(message.key) == self.record.next_key {
            self.use_key(message.key);
        }
        self.is_isolated &= !message.is_direct_up;
        self.confirmed = message.prepared_key.map(|key| (key, now));
        self.needs_keepalive |= message.observed_endpoint.is_some();
        let known = self.reported().and_then(|last| last.public_endpoint);
        if self.direct.is_down() && message.public_endpoint.is_some_and(|endpoint| Some(endpoint) != known) {
            self.working_endpoint = None;
            self.restart_search();
        }
        if let Some(attempt) = message.attempt {
            self.direct.verify();
            // If both ends invite each other, the leader's invitation counts.
            if !self.leads(own) || self.next_attempt > now + SECOND {
                self.attempt = attempt;
                self.is_invited = true;
                self.next_attempt = now + attempt_delay(attempt).min(SECOND * 4) / 2;
            }
        } else if message.is_direct_up != self.direct.is_up() {
            self.direct.check();
        }
        let path = if self.leads(own) { self.choose_path(own, &message) } else { message.path.clone() };
        self.owes_message |= message.wants_response || path != self.agreed;
        self.owes_message |= message.observed_endpoint != self.observed_endpoint();
        self.agreed = path;
        self.last_message = Some((message, now));
    }

    /// Sets the path for the device, and returns whether it changed.
    ///
    /// Both ends replace a dead relay by the same rule without a message, because the mesh may have used it too. The
    /// mesh relays for a limited number of pairs, so the rule also applies to a pair without any contact.
    pub fn select_path(&mut self, own: &OwnState, is_usable: impl Fn(&str) -> bool, now: Duration) -> bool {
        self.is_isolated |= self.has_no_contact(now);
        let path = match &self.agreed {
            TunnelPath::Relay(relay) if !is_usable(relay) => {
                let offered = self.reported().map_or(&own.relays, |message| &message.relays);
                self.common_relays(own, offered).into_iter().next().unwrap_or_else(|| self.agreed.clone())
            }
            TunnelPath::Direct if self.is_isolated && self.is_live() => {
                self.common_relays(own, &own.relays).into_iter().next().unwrap_or_default()
            }
            // An earlier process chose the relay without a message, and the peer has left it since.
            TunnelPath::Relay(_) if self.reported().is_none() && self.relayed.is_down() && self.direct.is_stable() => {
                self.agreed = TunnelPath::Direct;
                TunnelPath::Direct
            }
            agreed => agreed.clone(),
        };
        let is_changed = path != self.path;
        if is_changed {
            self.path = path;
            self.relayed = Liveness::default();
            self.reset_requests();
        }
        // A probe's reply precedes the dump that shows the endpoint, on which the guard's rules for node addresses depend.
        self.has_worked |= self.is_up() && (self.is_relayed() || self.working_endpoint.is_some());
        self.down_since = if self.is_up() { None } else { self.down_since.or(Some(now)) };
        is_changed
    }

    /// When [`Self::poll`] has work next.
    pub fn due(&self, own: &OwnState) -> Duration {
        let timers = [
            (self.owes_message || self.must_recreate).then_some(Duration::ZERO),
            self.is_searching().then_some(self.next_attempt),
            self.needs_response(own).then_some(self.next_request),
            self.is_relayed().then(|| self.relayed.due(own.interval)),
        ];
        timers.into_iter().flatten().fold(self.direct.due(self.interval(own)), Duration::min)
    }

    pub fn poll(&mut self, own: &OwnState, now: Duration) -> PeerWork {
        let is_forced = std::mem::take(&mut self.must_recreate);
        let recreates_entry = is_forced || (self.is_searching() && now >= self.next_attempt);
        let attempt = if recreates_entry { self.start_attempt(own, now) } else { None };
        let was_down = self.direct.is_down();
        let probes_direct = self.direct.poll(self.interval(own), now);
        if self.direct.is_down() && !was_down {
            self.next_attempt = self.next_attempt.max(now + self.attempt_offset(own));
        }
        let probes_relayed = self.is_relayed() && self.relayed.poll(own.interval, now);
        let wants_response = self.needs_response(own) && now >= self.next_request;
        if wants_response {
            let limit = self.interval(own) * if self.node.is_dead { 15 } else { 2 };
            self.next_request = now + (SECOND / 2 * (1 << (self.requests / 4).min(12))).min(limit);
            self.requests = self.requests.saturating_add(1);
        } else if !self.needs_response(own) {
            self.requests = 0;
        }
        let sends = std::mem::take(&mut self.owes_message) || wants_response || attempt.is_some();
        let message = sends.then(|| TunnelMessage { attempt, wants_response, ..self.message(own) });
        PeerWork { recreates_entry, probes_direct, probes_relayed, message }
    }

    pub fn message(&self, own: &OwnState) -> TunnelMessage {
        TunnelMessage {
            key: own.key,
            prepared_key: self.record.next_key,
            path: self.agreed.clone(),
            is_direct_up: self.direct.is_up(),
            relays: own.relays.clone(),
            public_endpoint: own.public_endpoint,
            observed_endpoint: self.translated_endpoint(),
            acknowledged_endpoint: self.observed_endpoint(),
            attempt: None,
            wants_response: false,
        }
    }

    /// The endpoint for a new entry. Attempts alternate between the best candidate and each of the others.
    pub fn endpoint(&self, own: &OwnState) -> Option<SocketAddr> {
        let with_port = |address| SocketAddr::new(address, self.record.port);
        let listed = self.node.addresses.iter().map(|address| Some(with_port(*address)));
        let public = self.reported().and_then(|message| message.public_endpoint);
        let is_same_site = public.zip(own.public_endpoint).is_some_and(|(theirs, ours)| theirs.ip() == ours.ip());
        let mut all = vec![self.working_endpoint];
        all.extend(listed.clone().filter(|_| is_same_site));
        all.extend([self.record.endpoint, public, self.node.mesh_address.map(|ip| with_port(ip.to_canonical()))]);
        all.extend(listed);
        all.push(public.map(|public| with_port(public.ip())));
        let mut candidates = Vec::new();
        for endpoint in all.into_iter().flatten() {
            let is_remote = is_node_address(endpoint.ip(), own.cluster) && !own.addresses.contains(&endpoint.ip());
            if is_remote && endpoint.port() != 0 && !candidates.contains(&endpoint) {
                candidates.push(endpoint);
            }
        }
        let (best, others) = candidates.split_first()?;
        let current = self.attempt.saturating_sub(1) as usize;
        let other = (current / 2).checked_rem(others.len()).filter(|_| current % 2 == 1);
        Some(*other.and_then(|index| others.get(index)).unwrap_or(best))
    }

    /// Whether a node that does not vote lists a public IPv4 address, but has been seen only at other ones. Such a node
    /// could otherwise receive the pods' traffic to any server. IPv6 hosts commonly send from temporary addresses.
    pub fn is_unverified(&self, address: IpAddr) -> bool {
        let is_elsewhere = !self.public_sources.is_empty() && !self.public_sources.contains(&address);
        is_elsewhere && is_public_v4(address) && !self.node.is_voter
    }

    pub fn keepalive_seconds(&self) -> u16 {
        if self.needs_keepalive && self.path == TunnelPath::Direct { KEEPALIVE_SECONDS } else { 0 }
    }

    /// This node's endpoint as the peer observes it, if NAT translates it.
    pub fn observed_endpoint(&self) -> Option<SocketAddr> {
        self.reported()?.observed_endpoint
    }

    pub fn problem(&self, own: &OwnState, now: Duration) -> Option<TunnelProblem> {
        let Some(since) = self.down_since.filter(|since| now >= *since + REPORT_AFTER) else {
            let unverified = self.node.addresses.iter().find(|address| self.is_up() && self.is_unverified(**address));
            return unverified.copied().map(TunnelProblem::UnverifiedAddress);
        };
        let port = self.record.endpoint.map_or(self.record.port, |endpoint| endpoint.port());
        let responds = self.last_message.as_ref().is_some_and(|(_, at)| *at >= since && now < *at + own.interval * 8);
        Some(if responds { TunnelProblem::Blocked { port } } else { TunnelProblem::Unreachable { port } })
    }

    pub fn is_up(&self) -> bool {
        if self.path == TunnelPath::Direct { self.direct.is_up() } else { self.relayed.is_up() }
    }

    /// Whether the path is direct, and ends at an address that the node lists.
    pub fn is_at_own_address(&self) -> bool {
        !self.is_relayed() && self.working_endpoint.is_some_and(|at| self.node.addresses.contains(&at.ip()))
    }

    /// A node whose process is stopped is declared dead, although its tunnel may still carry traffic.
    pub fn is_live(&self) -> bool {
        !self.node.is_dead || self.is_up()
    }

    /// Whether the path to the peer uses this node's key.
    pub fn depends_on_key(&self) -> bool {
        self.is_live() && !self.is_relayed()
    }

    pub fn blocks_rotation(&self, next: TunnelKey) -> bool {
        self.depends_on_key() && self.confirmed.is_none_or(|(key, _)| key != next)
    }

    /// This node's relays or public endpoint have changed, which matters to a peer without a direct path.
    pub fn on_own_change(&mut self) {
        self.owes_message |= self.direct.is_down() && self.is_live();
        self.reset_requests();
    }

    pub fn reset_requests(&mut self) {
        self.requests = 0;
        self.next_request = Duration::ZERO;
    }

    fn record_sources(&mut self) {
        let Some(endpoint) = self.working_endpoint else { return };
        for source in self.node.mesh_address.into_iter().chain([endpoint.ip()]) {
            if is_public_v4(source) && !self.public_sources.contains(&source) {
                self.public_sources.insert(0, source);
                self.public_sources.truncate(MAX_SOURCES);
            }
        }
    }

    fn restart_search(&mut self) {
        self.attempt = 0;
        self.next_attempt = Duration::ZERO;
        self.direct.verify();
        self.reset_requests();
    }

    /// Returns the attempt's number if the peer should make the same attempt, which opens its NAT.
    ///
    /// WireGuard sends one handshake initiation in 5 s, and keeps a dead session for 15 s. A new entry has neither limit.
    fn start_attempt(&mut self, own: &OwnState, now: Duration) -> Option<u32> {
        let attempt = self.attempt;
        // The entry returns to the best candidate soon, since it stays as it is if this process stops.
        let limit = match (attempt % 2, self.is_up() || self.node.is_dead) {
            (1, _) => SECOND * 3,
            (_, true) => own.interval * 10,
            (_, false) => self.interval(own) * 3,
        };
        self.next_attempt = now + attempt_delay(attempt).min(limit) + self.attempt_offset(own);
        self.attempt = attempt.wrapping_add(1);
        self.direct.verify();
        (!std::mem::take(&mut self.is_invited)).then_some(attempt)
    }

    /// Initiations that cross each other both fail, so the two ends use different delays.
    fn attempt_offset(&self, own: &OwnState) -> Duration {
        if self.leads(own) { Duration::ZERO } else { SECOND / 3 }
    }

    /// Runs only on receipt of a message, so that the path to a stopped process stays.
    fn choose_path(&self, own: &OwnState, message: &TunnelMessage) -> TunnelPath {
        if self.direct.is_stable() && message.is_direct_up {
            return TunnelPath::Direct;
        }
        if self.agreed == TunnelPath::Direct && (!self.direct.is_down() || message.is_direct_up) {
            return TunnelPath::Direct;
        }
        let relays = self.common_relays(own, &message.relays);
        let index = match relays.iter().position(|relay| *relay == self.path) {
            // Both ends reach the relay, but it does not forward.
            Some(index) if self.relayed.is_down() && message.path == self.path => (index + 1) % relays.len(),
            Some(index) => index,
            None => 0,
        };
        relays.get(index).unwrap_or(&self.agreed).clone()
    }

    /// The relays that both ends reach. Their order is the same at both ends, and differs between pairs.
    fn common_relays(&self, own: &OwnState, offered: &[String]) -> Vec<TunnelPath> {
        let common = own.relays.iter().filter(|relay| offered.contains(relay) && **relay != self.node.name);
        let mut relays: Vec<_> = common.cloned().map(TunnelPath::Relay).collect();
        let pair: usize = own.name.bytes().chain(self.node.name.bytes()).map(usize::from).sum();
        let first = pair.checked_rem(relays.len()).unwrap_or(0);
        relays.rotate_left(first);
        relays
    }

    fn needs_response(&self, own: &OwnState) -> bool {
        let needs_other_path = match &self.agreed {
            TunnelPath::Direct => self.direct.is_down(),
            TunnelPath::Relay(relay) => {
                self.direct.is_stable() || self.relayed.is_down() || !own.relays.contains(relay)
            }
        };
        let is_unconfirmed = match self.reported() {
            Some(message) => message.path != self.agreed,
            None => self.node.is_voter || self.agreed != TunnelPath::Direct,
        };
        let acknowledged = self.reported().and_then(|message| message.acknowledged_endpoint);
        let has_new_endpoint = self.direct.is_up() && acknowledged != self.translated_endpoint();
        needs_other_path
            || is_unconfirmed
            || has_new_endpoint
            || own.rotating_to.is_some_and(|next| self.blocks_rotation(next))
    }

    fn interval(&self, own: &OwnState) -> Duration {
        if self.agreed != TunnelPath::Direct && self.direct.is_up() && !self.direct.is_stable() {
            SECOND / 4
        } else if self.node.is_voter && (own.uses_relays || !self.direct.is_up()) {
            MIN_INTERVAL
        } else {
            own.interval
        }
    }

    fn translated_endpoint(&self) -> Option<SocketAddr> {
        self.working_endpoint.filter(|at| at.port() != self.record.port || !self.node.addresses.contains(&at.ip()))
    }

    fn reported(&self) -> Option<&TunnelMessage> {
        self.last_message.as_ref().map(|(message, _)| message)
    }

    /// An entry that receives packets is kept even if probes are lost, as on a congested link.
    fn is_searching(&self) -> bool {
        self.direct.is_down() && !self.is_receiving
    }

    fn has_no_contact(&self, now: Duration) -> bool {
        let is_new = self.reported().is_none() && self.working_endpoint.is_none() && self.attempt > 1;
        let last_message = self.last_message.as_ref().map_or(Duration::ZERO, |(_, at)| *at);
        let is_silent = self.down_since.is_some_and(|since| now >= since.max(last_message) + ISOLATED_AFTER);
        self.is_searching() && (is_new || is_silent)
    }

    fn is_relayed(&self) -> bool {
        self.path != TunnelPath::Direct
    }

    /// The end with the lower name chooses the path.
    fn leads(&self, own: &OwnState) -> bool {
        own.name < self.node.name
    }
}

fn is_public_v4(address: IpAddr) -> bool {
    // 100.64.0.0/10 is for carrier-grade NAT (RFC 6598).
    matches!(address, IpAddr::V4(address) if !address.is_private() && !matches!(address.octets(), [100, 64..=127, ..]))
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// One second for the first six attempts. It then doubles after every second one.
fn attempt_delay(attempt: u32) -> Duration {
    SECOND * (1 << (attempt / 2).saturating_sub(2).min(12))
}
