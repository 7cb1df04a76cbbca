//! What has changed in the roster: the journal that others follow, who says that it votes, and how often members have arrived or
//! fallen silent.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{ME, MemberRecord, MemberState, Roster};
use crate::member::GossipRole;
use shoal_model::Timestamp;

/// An arrival within this of another one is not gossiped in a large cluster.
const CROWDED_FOR: Duration = Duration::from_secs(10);
/// Least time between two questions to a journal.
pub(in crate::membership) const LEAST_PERIOD: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct RosterChanges {
    /// Positions and slots, in order. An entry whose record has a later position is void; at most twice as many as records.
    journal: Vec<(u32, u32)>,
    position: u32,
    /// Other active members that say that they vote.
    voters: BTreeSet<u32>,
    /// The newest arrival, and the time of the one before.
    arrived: Option<(u32, Timestamp)>,
    arrived_before: Option<Timestamp>,
    arrivals: u64,
    alarms: u64,
    transitions: u64,
    journal_each: Duration,
}

impl RosterChanges {
    pub(super) fn new(journal_each: Duration) -> Self {
        Self { journal_each, ..Self::default() }
    }
}

impl Roster {
    /// Time between two questions to a journal.
    pub fn journal_period(&self) -> Duration {
        LEAST_PERIOD.max(self.changes.journal_each * u32::try_from(self.active()).unwrap_or(0))
    }

    /// For how long after it has heard of an arrival this node gossips no other. It hears of most only with each question to a
    /// journal, and must not take the time between two for calm.
    pub fn crowded_for(&self) -> Duration {
        CROWDED_FOR + self.journal_period() * 3 / 2
    }

    /// Rises with every change of another member.
    pub fn journal_position(&self) -> u32 {
        self.changes.position
    }

    /// How many members have come that were not known.
    pub fn arrivals(&self) -> u64 {
        self.changes.arrivals
    }

    /// How often an active member has turned suspect or dead.
    pub fn alarms(&self) -> u64 {
        self.changes.alarms
    }

    /// How often the state of a known member has changed.
    pub fn transitions(&self) -> u64 {
        self.changes.transitions
    }

    /// Other active members that say that they vote.
    pub fn voters(&self) -> &BTreeSet<u32> {
        &self.changes.voters
    }

    /// Whether others than the member of `slot` have just arrived, so that all who know of them follow a journal.
    /// Replicas that monitor workers gossip every arrival instead, because they are few.
    pub fn is_crowded(&self, slot: u32, now: Timestamp) -> bool {
        !self.is_monitoring() && self.has_other_arrivals(slot, now)
    }

    /// Whether others than the member of `slot` have just arrived in a large cluster.
    pub fn has_other_arrivals(&self, slot: u32, now: Timestamp) -> bool {
        let RosterChanges { arrived, arrived_before, voters, .. } = &self.changes;
        let other = arrived.and_then(|(last, at)| if last == slot { *arrived_before } else { Some(at) });
        let has_journal = !voters.is_empty() || self.votes(ME);
        self.is_large() && has_journal && other.is_some_and(|at| now.since(at) < self.crowded_for())
    }

    /// Whether a member says that it votes.
    pub fn votes(&self, slot: u32) -> bool {
        self.get(slot).and_then(MemberRecord::current).is_some_and(|told| told.meta.role == GossipRole::Voter)
    }

    /// Those that have changed after `position`, in the order of their last changes.
    pub fn changed_after(&self, position: u32) -> impl Iterator<Item = &MemberRecord> {
        let journal = &self.changes.journal;
        let later = journal.get(journal.partition_point(|(at, _)| *at <= position)..).unwrap_or_default();
        later.iter().filter_map(|(at, slot)| self.get(*slot).filter(|record| record.position == *at))
    }

    /// Those that are known now count as long known.
    pub fn forget_arrivals(&mut self) {
        (self.changes.arrived, self.changes.arrived_before, self.changes.arrivals) = (None, None, 0);
    }

    /// A member that `was` so stands otherwise now.
    pub(super) fn count_change(&mut self, slot: u32, was: MemberState, now: Timestamp) {
        let Some(is) = self.get(slot).map(|record| record.standing) else { return };
        let changes = &mut self.changes;
        if was == MemberState::Unheard {
            changes.arrived_before = changes.arrived.replace((slot, now)).map(|(_, at)| at);
            changes.arrivals += 1;
        }
        changes.transitions += u64::from(was != MemberState::Unheard);
        changes.alarms += u64::from(was.is_active() && is > was);
        self.journal(slot);
    }

    /// Something of a member has changed.
    pub(super) fn journal(&mut self, slot: u32) {
        let votes = slot != ME && self.votes(slot) && self.get(slot).is_some_and(|one| one.standing.is_active());
        let Self { records, changes, .. } = self;
        if votes {
            changes.voters.insert(slot);
        } else {
            changes.voters.remove(&slot);
        }
        // A journal that is full ends; comparing with neighbours goes on.
        let (Some(record), Some(position)) = (records.get_mut(slot as usize), changes.position.checked_add(1)) else {
            return;
        };
        (record.position, changes.position) = (position, position);
        changes.journal.push((position, slot));
        if changes.journal.len() >= 2 * records.len() {
            changes.journal.retain(|(at, slot)| records.get(*slot as usize).is_some_and(|one| one.position == *at));
        }
    }
}
