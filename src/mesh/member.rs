//! Members of the cluster as gossip knows them: plain values that everything above the mesh reads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use shoal_model::{NodeId, Timestamp};

/// Most bytes of [`Meta`] on the wire: an item of gossip must fit a datagram beside others.
pub const MAX_META_BYTES: usize = 512;
/// Most addresses that a node tells.
pub const MAX_ADDRESSES: usize = 4;
/// A smaller difference between the wall clock and the [`GossipClock`] is not a step.
const MIN_CLOCK_STEP: Duration = Duration::from_secs(1);

/// What gossip holds of a member's life. Gossip may suspect; only the quorum declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Life {
    /// It answers, itself or through others.
    Alive,
    /// It has not answered of late.
    Suspect,
    /// Nobody has reached it for the suspicion's whole time.
    Dead,
    /// It said goodbye.
    Left,
}

/// What a node says that it is. Anybody can say anything: rights follow from certificates and the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GossipRole {
    /// It votes.
    Voter,
    /// A standby.
    Learner,
    /// It has no replica.
    Worker,
    /// It has not said, or said what this release does not know.
    #[default]
    #[serde(rename = "", other)]
    Unknown,
}

/// What a node tells about itself. A higher `version` replaces a lower one of the same generation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Counts the node's own changes.
    pub version: u64,
    /// Where it can be dialled, best first; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
    /// Failure domain; empty where not told.
    pub zone: String,
    /// Addresses of its pods, e.g. `10.244.3.0/24`.
    pub pod_cidr: String,
    /// Cores, thousandths.
    pub capacity_millicores: u64,
    /// Memory.
    pub capacity_bytes: u64,
    /// Load of the last minute in thousandths of a core. Not kept up to date in a large cluster.
    pub load_millicores: u64,
    /// Newest mesh protocol that the node speaks.
    pub protocol: u16,
    /// Release of the program with the commit as SemVer build metadata, e.g. `0.2.0+abc1234`. Older releases cannot decode
    /// a `Meta` with more fields.
    pub release: String,
    /// Its role.
    pub role: GossipRole,
}

impl Meta {
    /// The release without the commit, such as `0.2.0`.
    pub fn release_version(&self) -> &str {
        self.release.split_once('+').map_or(&self.release, |(version, _)| version)
    }

    /// Whether the node's release knows bounded views. Those releases are the ones that report a commit.
    pub fn supports_bounded_view(&self) -> bool {
        self.release.contains('+')
    }

    /// The commit of the node's binary; empty if its release does not report it.
    pub fn commit(&self) -> &str {
        self.release.split_once('+').map_or("", |(_, commit)| commit)
    }
}

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Member {
    /// Its name.
    pub node: NodeId,
    /// Which start of its process: grows with every restart.
    pub generation: u64,
    /// SWIM's counter of refuted suspicions within a generation.
    pub incarnation: u64,
    /// Its life.
    pub life: Life,
    /// When `life` last changed, on the [`GossipClock`]. Use [`View::age`]; never subtract it from the wall clock.
    pub since: Timestamp,
    /// What it tells.
    pub meta: Arc<Meta>,
    /// Round trip, where this node has a connection to it.
    pub round_trip: Option<Duration>,
}

/// All members as this node sees them, itself included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// By name. Dead and left ones stay for a while, see the tombstones of `membership`.
    pub members: BTreeMap<NodeId, Member>,
    /// How unwell this node finds itself (Lifeguard's local health): 0 is well.
    pub local_health: u32,
    /// Whether this is a worker's bounded view: `members` then has only this node, the replicas, and the members that
    /// fell silent last. All other nodes are presumed alive.
    #[serde(skip)]
    pub is_bounded: bool,
    /// The clock of [`Member::since`]; `None` before gossip runs.
    #[serde(skip)]
    pub clock: Option<GossipClock>,
}

/// The clock of gossip: the wall clock at the start of the process, plus monotonic time. It ignores steps of the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GossipClock {
    /// The wall clock at `origin`.
    pub started: Timestamp,
    /// When gossip started.
    pub origin: Instant,
}

impl GossipClock {
    /// The current time.
    pub fn now(&self) -> Timestamp {
        self.started + self.origin.elapsed()
    }
}

impl View {
    /// A view of nobody but this node.
    pub fn alone(me: Member) -> Self {
        let name = me.node.clone();
        let members = BTreeMap::from([(name.clone(), me)]);
        Self { me: name, members, local_health: 0, is_bounded: false, clock: None }
    }

    /// How long `member` has been in its current state, in monotonic time.
    pub fn age(&self, member: &Member) -> Duration {
        self.clock.map_or(Duration::ZERO, |clock| clock.now().since(member.since))
    }

    /// Converts each [`Member::since`] to the wall clock for display, if the wall clock has stepped to `now`.
    pub fn align_with_wall_clock(&mut self, now: Timestamp) {
        let Some(clock) = &mut self.clock else { return };
        let step_micros = now.0.saturating_sub(clock.now().0);
        if Duration::from_micros(step_micros.unsigned_abs()) < MIN_CLOCK_STEP {
            return;
        }
        for time in self.members.values_mut().map(|member| &mut member.since).chain([&mut clock.started]) {
            time.0 = time.0.saturating_add(step_micros);
        }
    }

    /// Whether `node` may be talked to.
    pub fn reaches(&self, node: &NodeId) -> bool {
        self.members.get(node).map_or(self.is_bounded, |member| matches!(member.life, Life::Alive | Life::Suspect))
    }

    /// Whether the cluster has more than `count` members. A bounded view implies a large cluster.
    pub fn is_larger_than(&self, count: usize) -> bool {
        self.is_bounded || self.members.len() > count
    }

    /// Those that may be talked to.
    pub fn reachable(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| matches!(member.life, Life::Alive | Life::Suspect))
    }
}

/// A shared view; replaced as a whole.
pub type SharedView = Arc<View>;
