//! A FIFO queue per key, so that concurrent writes on this node do not lose races to each other.
//!
//! The queue only saves attempts. Correctness rests on the commit's compare-and-swap, so a write may always run without
//! a turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;

/// The next write starts after this time even if the current one is still running.
const MAX_TURN: Duration = Duration::from_secs(5);
/// Maximum number of writes in the queue of one key.
const MAX_WRITES_PER_KEY: usize = 1024;
/// Maximum number of keys with a queue. Writes to further keys run without one.
const MAX_KEYS: usize = 8192;

/// The queues of all keys that have a write in progress.
#[derive(Default)]
pub(crate) struct WriteQueues(Mutex<BTreeMap<ObjectKey, KeyQueue>>);

#[derive(Default)]
struct KeyQueue {
    /// Writes that are running or waiting.
    writes: usize,
    /// The write that started last. The first waiter holds the lock; tokio grants it in FIFO order.
    latest: Arc<tokio::sync::Mutex<Option<Running>>>,
}

struct Running {
    finished: oneshot::Receiver<()>,
    expires: Instant,
}

/// A position in the queue of a key. Dropping it lets the next write start.
pub(crate) struct Turn<'a> {
    queues: &'a WriteQueues,
    key: &'a ObjectKey,
    finished: Option<oneshot::Sender<()>>,
}

impl WriteQueues {
    /// Waits for the earlier writes to `key`. Returns `None` if too many keys have a queue. Cancel-safe.
    ///
    /// # Errors
    /// 429 if the queue of `key` is full.
    pub async fn wait<'a>(&'a self, key: &'a ObjectKey) -> Result<Option<Turn<'a>>, Status> {
        let latest = {
            let mut queues = self.0.lock();
            if queues.len() >= MAX_KEYS && !queues.contains_key(key) {
                return Ok(None);
            }
            let queue = queues.entry(key.clone()).or_default();
            if queue.writes >= MAX_WRITES_PER_KEY {
                return Err(queue_full(key));
            }
            queue.writes += 1;
            Arc::clone(&queue.latest)
        };
        let mut turn = Turn { queues: self, key, finished: None };
        let mut latest = latest.lock().await;
        if let Some(previous) = latest.as_mut() {
            let _ = timeout_at(previous.expires, &mut previous.finished).await;
        }
        let (sender, finished) = oneshot::channel();
        *latest = Some(Running { finished, expires: Instant::now() + MAX_TURN });
        turn.finished = Some(sender);
        Ok(Some(turn))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        match queues.get_mut(self.key) {
            Some(queue) if queue.writes > 1 => queue.writes -= 1,
            _ => drop(queues.remove(self.key)),
        }
    }
}

fn queue_full(key: &ObjectKey) -> Status {
    let mut status = Status::new(Reason::TooManyRequests, format!("too many concurrent writes to {key}"));
    status.retry_after_seconds = Some(1);
    status
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;
    use shoal_kube::resource::id;

    use super::*;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(id::CONFIG_MAPS, "default", name)
    }

    #[tokio::test(start_paused = true)]
    async fn writes_to_one_key_run_one_at_a_time_in_arrival_order() {
        let (queues, hot, start) = (WriteQueues::default(), key("hot"), Instant::now());
        let write = async |_| {
            let _turn = queues.wait(&hot).await.unwrap().unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            start.elapsed().as_secs()
        };
        assert_eq!(join_all((0..8).map(write)).await, [1, 2, 3, 4, 5, 6, 7, 8]);
        assert!(queues.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_write_loses_its_turn_and_a_cancelled_one_leaves_the_queue() {
        let (queues, hot, start) = (WriteQueues::default(), key("hot"), Instant::now());
        let stuck = queues.wait(&hot).await.unwrap();
        assert!(queues.wait(&hot).now_or_never().is_none());
        assert!(queues.wait(&key("other")).now_or_never().is_some());
        let next = queues.wait(&hot).await.unwrap();
        assert_eq!(start.elapsed(), MAX_TURN);

        drop(stuck);
        assert!(queues.wait(&hot).now_or_never().is_none(), "an expired turn releases nobody");
        drop(next);
        assert!(queues.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_queue_and_the_number_of_queues_are_bounded() {
        let (queues, hot) = (WriteQueues::default(), key("hot"));
        let mut turns = Vec::new();
        for _ in 0..MAX_WRITES_PER_KEY {
            turns.push(queues.wait(&hot).await.unwrap());
        }
        assert_eq!(queues.wait(&hot).await.err().unwrap().code, 429);

        let keys: Vec<ObjectKey> = (0..MAX_KEYS).map(|number| key(&number.to_string())).collect();
        let mut others = Vec::new();
        for key in &keys {
            others.push(queues.wait(key).await.unwrap());
        }
        assert_eq!(others.iter().flatten().count(), MAX_KEYS - 1);
    }
}
