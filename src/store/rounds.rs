//! Shared read-index requests: concurrent callers share the response to a request that was sent after they arrived.
//!
//! Any caller of a round advances it, and its end wakes all of them at once. No caller therefore waits until a busy
//! runtime has polled another caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Error;
use shoal_fault::fault;
use shoal_model::Revision;

/// How long a round waits for the previous round, whose request may be lost.
const OVERLAP_AFTER: Duration = Duration::from_millis(250);

type IndexRequest = BoxFuture<'static, Result<Revision, Error>>;

/// The newest round.
#[derive(Default)]
pub struct Rounds(Mutex<Round>);

#[derive(Default)]
struct Round {
    is_sent: Arc<AtomicBool>,
    /// A round is cancelled when its last caller is.
    response: Option<WeakShared<IndexRequest>>,
}

impl Rounds {
    /// Returns the response of a round that is sent after this call. A new round uses the future of `request`.
    #[fault("join-a-question-under-way", newest.is_sent.load(Ordering::SeqCst) => false)]
    pub fn join(&self, request: impl FnOnce() -> IndexRequest) -> Shared<IndexRequest> {
        let mut newest = self.0.lock();
        let is_too_late = newest.is_sent.load(Ordering::SeqCst);
        let previous = match newest.response.as_ref().and_then(WeakShared::upgrade) {
            Some(unsent) if !is_too_late => return unsent,
            previous => previous,
        };
        let request = request();
        newest.is_sent = Arc::default();
        let is_sent = Arc::clone(&newest.is_sent);
        let round = async move {
            if let Some(previous) = previous {
                let _ = timeout(OVERLAP_AFTER, previous).await;
            }
            is_sent.store(true, Ordering::SeqCst);
            request.await
        };
        let round = round.boxed().shared();
        newest.response = round.downgrade();
        round
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(10);

    /// Joins a round and polls it once. A new round returns `revision` after `delay`.
    fn join(rounds: &Rounds, revision: u64, delay: Duration) -> Shared<IndexRequest> {
        let request = async move {
            sleep(delay).await;
            Ok(Revision(revision))
        };
        let round = rounds.join(|| request.boxed());
        assert!(round.clone().now_or_never().is_none());
        round
    }

    #[tokio::test(start_paused = true)]
    async fn read_index_is_shared_without_waiting_for_other_callers() {
        let rounds = Rounds::default();
        let started = Instant::now();
        let [first, cancelled, unpolled, last] = [1, 2, 3, 4].map(|revision| join(&rounds, revision, ROUND_TRIP));
        drop(cancelled);
        assert_eq!(last.await, Ok(Revision(2)));
        assert_eq!(started.elapsed(), ROUND_TRIP * 2);
        assert_eq!(join(&rounds, 5, ROUND_TRIP).await, Ok(Revision(5)));
        assert_eq!([first.await, unpolled.await], [Ok(Revision(1)), Ok(Revision(2))]);
    }

    #[tokio::test(start_paused = true)]
    async fn read_index_overtakes_a_lost_request() {
        let rounds = Rounds::default();
        let started = Instant::now();
        let _lost = join(&rounds, 1, Duration::from_secs(60));
        assert_eq!(join(&rounds, 2, ROUND_TRIP).await, Ok(Revision(2)));
        assert_eq!(started.elapsed(), OVERLAP_AFTER + ROUND_TRIP);
    }
}
