//! Log entries that the leader retains for replicas that receive a snapshot.
//!
//! A replica continues from the entry after its snapshot. If that entry is purged during the transfer, the replica needs
//! another snapshot, and under steady writes it never catches up.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long entries are retained for a replica after it installed a snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(5);

/// The retained position of each replica, by Raft node ID.
#[derive(Default)]
pub struct LogRetention(Mutex<BTreeMap<u64, Hold>>);

struct Hold {
    /// The replica needs the entries after this index.
    after: u64,
    /// `None` during the transfer.
    expires: Option<Instant>,
}

/// A snapshot transfer in progress. Dropping it without [`Transfer::installed`] releases its entries.
pub struct Transfer<'a> {
    retention: &'a LogRetention,
    replica: u64,
}

impl LogRetention {
    /// Retains the entries after the snapshot at index `snapshot`, which is sent to `replica`.
    pub fn begin(&self, replica: u64, snapshot: u64) -> Transfer<'_> {
        self.0.lock().insert(replica, Hold { after: snapshot, expires: None });
        Transfer { retention: self, replica }
    }

    /// Records that `replica` has all entries up to `index`.
    pub fn advance(&self, replica: u64, index: u64) {
        if let Some(hold) = self.0.lock().get_mut(&replica) {
            hold.after = hold.after.max(index);
        }
    }

    /// Releases the entries retained for `replica`.
    pub fn release(&self, replica: u64) {
        self.0.lock().remove(&replica);
    }

    /// Lowers the purge index `wanted` for the replicas that need earlier entries. A replica that needs entries before
    /// `floor` is ignored.
    pub fn limit(&self, wanted: u64, floor: u64, now: Instant) -> u64 {
        let mut holds = self.0.lock();
        holds.retain(|_, hold| hold.expires.is_none_or(|expires| now < expires));
        holds.values().map(|hold| hold.after).filter(|after| *after >= floor).fold(wanted, u64::min)
    }
}

impl Transfer<'_> {
    /// Keeps the entries while the replica catches up.
    pub fn installed(self, now: Instant) {
        if let Some(hold) = self.retention.0.lock().get_mut(&self.replica) {
            hold.expires = Some(now + CATCH_UP_TIMEOUT);
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut holds = self.retention.0.lock();
        if holds.get(&self.replica).is_some_and(|hold| hold.expires.is_none()) {
            holds.remove(&self.replica);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_retained_during_a_transfer_and_the_catch_up_but_not_below_the_floor() {
        let (retention, now) = (LogRetention::default(), Instant::now());
        let transfer = retention.begin(2, 100);
        assert_eq!(retention.limit(500, 0, now + 2 * CATCH_UP_TIMEOUT), 100);
        assert_eq!(retention.limit(500, 101, now), 500);
        transfer.installed(now);
        retention.advance(2, 300);
        assert_eq!(retention.limit(500, 0, now), 300);
        assert_eq!(retention.limit(500, 0, now + CATCH_UP_TIMEOUT), 500);
        drop(retention.begin(3, 100));
        assert_eq!(retention.limit(500, 0, now), 500, "a failed transfer retains nothing");
    }
}
