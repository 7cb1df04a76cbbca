//! The log beyond the last checkpoint. What it changed is in memory, and a start has to apply it again; so writers wait where
//! they outrun the checkpoints.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// How long a commit waits for a checkpoint before it is refused as busy.
pub const COMMIT_WAITS: Duration = Duration::from_secs(2);
/// How long a follower lets a leader's entries wait; heartbeats are behind them, so less than an election takes.
pub const APPEND_WAITS: Duration = Duration::from_millis(200);

/// Counts bytes of log.
pub struct Backlog {
    limit: u64,
    counted: watch::Sender<Counted>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Counted {
    /// What the start found, and what was appended since.
    appended: u64,
    /// Of that, what the table has.
    written: u64,
    /// The last checkpoint has failed.
    stuck: bool,
}

impl Counted {
    fn bytes(self) -> u64 {
        self.appended - self.written
    }
}

impl Backlog {
    /// Of a log of `found` bytes. Writers wait above `limit`.
    pub fn new(found: u64, limit: u64) -> Self {
        Self { limit, counted: watch::Sender::new(Counted { appended: found, ..Counted::default() }) }
    }

    /// Bytes beyond the last checkpoint.
    pub fn bytes(&self) -> u64 {
        self.counted.borrow().bytes()
    }

    /// Counts what was appended.
    pub fn add(&self, bytes: u64) {
        self.counted.send_if_modified(|counted| {
            counted.appended += bytes;
            self.is_urgent(*counted)
        });
    }

    fn is_urgent(&self, counted: Counted) -> bool {
        counted.bytes() > self.limit / 2 && !counted.stuck
    }

    /// Waits until half of the limit is used: the next checkpoint should not wait for its time.
    pub async fn urgent(&self) {
        let _ = self.counted.subscribe().wait_for(|counted| self.is_urgent(*counted)).await;
    }

    /// Runs a checkpoint, which takes in what was appended before it began. Where it fails nobody is held back: on a full disk
    /// deletes must go on.
    ///
    /// # Errors
    /// Those of the checkpoint.
    pub async fn shorten<E>(&self, checkpoint: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let before = self.counted.borrow().appended;
        let outcome = checkpoint.await;
        self.counted.send_modify(|counted| {
            counted.stuck = outcome.is_err();
            counted.written = if counted.stuck { counted.written } else { before };
        });
        outcome
    }

    /// Waits until there is room, at most for `within`; says whether there is.
    pub async fn room(&self, within: Duration) -> bool {
        let has_room = |counted: &Counted| counted.bytes() <= self.limit || counted.stuck;
        if has_room(&self.counted.borrow()) {
            return true;
        }
        let mut counted = self.counted.subscribe();
        timeout(within, counted.wait_for(has_room)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_wait_for_a_checkpoint_unless_that_fails() {
        let backlog = Backlog::new(60, 100);
        backlog.urgent().await;
        assert!(backlog.room(COMMIT_WAITS).await);
        backlog.add(41);
        assert!(!backlog.room(COMMIT_WAITS).await);
        assert_eq!(backlog.shorten(async { Err(()) }).await, Err(()));
        assert!(backlog.room(COMMIT_WAITS).await && backlog.bytes() == 101);
        let meanwhile = async {
            backlog.add(150);
            Ok::<(), ()>(())
        };
        backlog.shorten(meanwhile).await.unwrap();
        assert_eq!(backlog.bytes(), 150);
        let (has_room, _) = tokio::join!(backlog.room(COMMIT_WAITS), backlog.shorten(async { Ok::<(), ()>(()) }));
        assert!(has_room);
    }
}
