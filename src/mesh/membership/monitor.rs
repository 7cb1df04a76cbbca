//! A replica's state in a cluster whose workers have bounded views: the workers that it monitors, and their view.
//!
//! Rendezvous hashing assigns each worker to one of the live replicas. Every replica computes the assignment from its own
//! roster, so nothing is negotiated. If a worker disagrees, the replica's probes take the place of its heartbeats.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;

use super::rings::affinity;
use super::roster::{ME, MemberRecord, MemberState, Roster};
use super::settings::MembershipSettings;
use super::writers::summary;
use crate::member::GossipRole;
use shoal_fault::fault;
use shoal_model::{SharedSort as _, Timestamp};

/// The most suspect or dead members in a bounded view. EndpointSlices cover a larger failure.
pub const MAX_SILENT_MEMBERS: usize = 32;
/// The most dead replicas in a bounded view. Workers try them when no other replica responds.
const MAX_DEAD_REPLICAS: usize = 7;
/// How long a replica that does not monitor lets workers keep their bounded views. It may still be learning the members.
const RELEASE_AFTER: Duration = Duration::from_secs(10);
/// Heartbeat deadlines are checked this often per heartbeat period.
const SCANS_PER_PERIOD: u32 = 5;
/// Deadlines are extended by this multiple of the workers' mean lag, which is at most 255 ms.
const LAG_FACTOR: u32 = 12;
/// The mean lag covers about this many heartbeats.
const LAG_WINDOW: u32 = 32;

pub(super) struct Monitor {
    /// When the deadlines are checked next; `None` unless this node monitors workers.
    pub due: Option<Timestamp>,
    /// The bounded view, as datagrams.
    pub summary: Vec<Bytes>,
    /// Identifies the content of `summary`.
    pub digest: u64,
    /// The slots of the workers that this node monitors.
    workers: Vec<u32>,
    /// The slots of the members that count as voters, including this node's.
    voters: Vec<u32>,
    /// The roster's journal position and this node's digest at the last rebuild.
    built_at: Option<(u32, u64)>,
    has_old_member: bool,
    /// The moving average of the timer lag that workers report.
    lag: Duration,
    /// When this node started, or last monitored workers.
    active_at: Timestamp,
}

impl Monitor {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            due: None,
            summary: Vec::new(),
            digest: 0,
            workers: Vec::new(),
            voters: Vec::new(),
            built_at: None,
            has_old_member: false,
            lag: Duration::ZERO,
            active_at: now,
        }
    }

    /// Decides whether this node monitors workers, and follows the changes of the roster. Linear in the members if they
    /// have changed.
    pub(super) fn refresh(&mut self, roster: &mut Roster, settings: &MembershipSettings, now: Timestamp) {
        let Some(me) = roster.get(ME) else { return };
        let version = Some((roster.journal_position(), me.digest()));
        // Tombstones count, so that neither a partition nor a mass failure changes the protocol.
        let is_eligible = me.is_replica() && roster.active() + roster.down() >= settings.bounded_view_from();
        if !is_eligible {
            (self.built_at, self.has_old_member) = (None, false);
            roster.set_replicas(None);
        } else if self.built_at != version {
            self.built_at = version;
            self.rebuild(roster);
        }
        self.due = roster.is_monitoring().then(|| now + settings.successor_period / SCANS_PER_PERIOD);
        if roster.is_monitoring() {
            self.active_at = now;
        }
    }

    /// Records how late a worker's timer was.
    pub(super) fn note_lag(&mut self, lag: Duration) {
        self.lag = (self.lag * (LAG_WINDOW - 1) + lag) / LAG_WINDOW;
    }

    /// Extra time for all workers while they are overloaded, as on a shared host. Probes would add to their load.
    pub(super) fn lag_allowance(&self) -> Duration {
        self.lag * LAG_FACTOR
    }

    /// Whether workers must return to full views, given that this node does not monitor them.
    pub(super) fn releases_workers(&self, now: Timestamp) -> bool {
        self.has_old_member || now.since(self.active_at) >= RELEASE_AFTER
    }

    /// The last time at which this node was demonstrably part of the cluster: it had heard half of the voters, or half of
    /// its workers. An isolated replica must not suspect workers, because the suspicions would spread when it returns.
    #[fault("isolated-replica-suspects", return now)]
    pub(super) fn last_quorum_contact(&self, roster: &Roster, now: Timestamp) -> Timestamp {
        let median = |slots: &[u32]| {
            let heard =
                |slot: &u32| if *slot == ME { Some(now) } else { roster.get(*slot).map(MemberRecord::last_contact) };
            let mut times: Vec<Timestamp> = slots.iter().filter_map(heard).collect();
            let middle = times.len() / 2;
            (!times.is_empty()).then(|| *times.select_nth_unstable(middle).1)
        };
        median(&self.voters).max(median(&self.workers)).unwrap_or(now)
    }

    /// The monitored workers whose heartbeat is late.
    #[fault("ignore-late-heartbeats", return Vec::new())]
    pub(super) fn overdue_workers(&self, roster: &Roster, settings: &MembershipSettings, now: Timestamp) -> Vec<u32> {
        let deadline = settings.successor_period + settings.probe_again + self.lag_allowance();
        let is_overdue = |record: &MemberRecord| now.since(record.last_contact().max(record.since)) > deadline;
        self.workers.iter().copied().filter(|slot| roster.get(*slot).is_some_and(is_overdue)).collect()
    }

    #[fault("bounded-beside-old-nodes", is_old(record) => false)]
    fn rebuild(&mut self, roster: &mut Roster) {
        let is_old = |record: &MemberRecord| record.current().is_some_and(|told| !told.meta.supports_bounded_view());
        let active = || roster.records().filter(|(_, record)| record.standing.is_active());
        self.has_old_member = active().any(|(_, record)| is_old(record));
        if self.has_old_member {
            roster.set_replicas(None);
            return;
        }
        let replicas: Vec<_> = active().filter(|(_, record)| record.is_replica()).collect();
        let monitor_of = |worker: &MemberRecord| {
            let alive = replicas.iter().filter(|(_, replica)| replica.standing == MemberState::Alive);
            alive.max_by_key(|(_, replica)| affinity(&replica.name.0, &worker.name.0)).map(|(slot, _)| *slot)
        };
        let monitored = active().filter(|(_, record)| !record.is_replica() && monitor_of(record) == Some(ME));
        self.workers = monitored.map(|(slot, _)| slot).collect();
        // A voter that only this node holds for dead may be on the other side of a partition.
        let counts = |record: &MemberRecord| record.standing.is_active() || record.doubted;
        let voters = roster.records().filter(|(_, record)| record.role() == GossipRole::Voter && counts(record));
        self.voters = voters.map(|(slot, _)| slot).collect();

        let members = bounded_view(roster);
        self.digest = members.iter().fold(0, |digest, record| digest ^ record.digest());
        self.summary = summary(self.digest, &members);
        let others = replicas.iter().map(|(slot, _)| *slot).filter(|slot| *slot != ME).collect();
        roster.set_replicas(Some(others));
    }
}

/// The active replicas, and the members that fell silent last. Workers are listed without their metadata.
fn bounded_view(roster: &Roster) -> Vec<MemberRecord> {
    let known = || roster.after("").filter(|record| record.standing != MemberState::Unheard && !record.has_left());
    let newest = |mut records: Vec<&MemberRecord>, limit: usize| -> Vec<MemberRecord> {
        records.shared_sort_by_key(|record| Reverse(record.since));
        records.truncate(limit);
        // Equal views give equal datagrams, whichever replica sends them.
        records.shared_sort_by_key(|record| &record.name);
        records.into_iter().cloned().collect()
    };
    let (active, dead): (Vec<_>, Vec<_>) =
        known().filter(|record| record.is_replica()).partition(|record| record.standing.is_active());
    let silent = known().filter(|record| !record.is_replica() && record.standing != MemberState::Alive);
    let silent = newest(silent.collect(), MAX_SILENT_MEMBERS).into_iter();
    let replicas = active.into_iter().cloned().chain(newest(dead, MAX_DEAD_REPLICAS));
    replicas.chain(silent.map(|record| MemberRecord { told: None, ..record })).collect()
}
