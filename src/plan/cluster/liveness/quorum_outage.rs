//! The leader's wait after a time without a quorum. Nodes reconnect at different times after a network outage or a
//! power cut, and the first majority must not declare the rest.
//!
//! Times are durations on a monotonic clock.

use std::time::Duration;

/// A longer time without a quorum is an outage. An ordinary election is shorter.
pub const OUTAGE_THRESHOLD: Duration = Duration::from_secs(3);
/// How long the leader declares no node after an outage.
pub const RECOVERY_WAIT: Duration = Duration::from_secs(15);

/// Why the leader waits for [`RECOVERY_WAIT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryCause {
    /// This is the first quorum since the process started.
    Start,
    /// No quorum was confirmed for more than [`OUTAGE_THRESHOLD`].
    Gap,
}

/// One replica's record of its contact with a quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuorumOutage {
    /// `None` before the first contact: the time without a quorum before the process started is unknown.
    last_contact: Option<Duration>,
    wait_until: Duration,
}

impl QuorumOutage {
    /// Records that a quorum existed at `at` without this replica ending an outage: another replica was the leader,
    /// or the cluster has no other node.
    pub fn record_stable(&mut self, at: Duration) {
        if self.last_contact < Some(at) {
            *self = Self { last_contact: Some(at), wait_until: Duration::ZERO };
        }
    }

    /// Records that this replica was the leader of a quorum at `at`. Returns the cause if a wait begins.
    pub fn record_leading(&mut self, at: Duration) -> Option<RecoveryCause> {
        let cause = match self.last_contact {
            None => Some(RecoveryCause::Start),
            Some(last) => (at.saturating_sub(last) > OUTAGE_THRESHOLD).then_some(RecoveryCause::Gap),
        };
        if cause.is_some() {
            self.wait_until = at + RECOVERY_WAIT;
        }
        self.last_contact = self.last_contact.max(Some(at));
        cause
    }

    /// Whether the wait after the last outage is over.
    pub fn allows_declarations(&self, now: Duration) -> bool {
        now >= self.wait_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays contacts as `(second, as leader)` and returns the first second that allows a declaration.
    fn first_declaration(contacts: &[(u64, bool)]) -> u64 {
        let mut outage = QuorumOutage::default();
        for &(second, is_leader) in contacts {
            let at = Duration::from_secs(second);
            if is_leader {
                outage.record_leading(at);
            } else {
                outage.record_stable(at);
            }
        }
        let last = contacts.iter().map(|contact| contact.0).max().unwrap();
        (last..last + 60).find(|second| outage.allows_declarations(Duration::from_secs(*second))).unwrap()
    }

    #[test]
    fn the_leader_waits_only_after_an_outage() {
        assert_eq!(first_declaration(&[(10, false), (13, true)]), 13, "an ordinary election");
        assert_eq!(first_declaration(&[(10, false), (14, true), (16, true)]), 29, "elected after an outage");
        assert_eq!(first_declaration(&[(10, false), (11, true), (20, true)]), 35, "the same leader after an outage");
        assert_eq!(first_declaration(&[(1, true)]), 16, "elected after a cold start");
        assert_eq!(first_declaration(&[(10, false), (60, false), (61, true)]), 61, "only this replica was cut off");
        assert_eq!(first_declaration(&[(10, false), (14, true), (10, false)]), 29, "an old heartbeat is no contact");
        assert_eq!(first_declaration(&[(0, false), (1, true)]), 1, "the only node at the start, then joined by others");
    }

    #[test]
    fn each_wait_is_reported_once_with_its_cause() {
        let mut outage = QuorumOutage::default();
        let causes = [1, 2, 6, 7].map(|second| outage.record_leading(Duration::from_secs(second)));
        assert_eq!(causes, [Some(RecoveryCause::Start), None, Some(RecoveryCause::Gap), None]);
    }
}
