//! The bounded pool for CPU-heavy work, such as decoding, merging and validating a large object.
//!
//! A future that computes for a long time between two awaits blocks a thread of the runtime, and
//! with it every task that is queued there. [`offload`] polls such a future on a thread that has
//! left the runtime. At most [`slots`] threads do so at a time, so one core stays free for
//! everything else. A slot is held only during a poll: a future that waits for the store or for
//! another server holds none.
//!
//! The future stays on its own task. It may therefore borrow, and whatever its caller holds, such
//! as a fairness seat, is held until the computation has really ended.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::JoinSet;

/// Work on more bytes than this runs on the pool. Less takes about a millisecond.
pub const INLINE_BYTES: usize = 32 << 10;

/// How long a slot is reserved for a waiting future whose turn has come.
const RESERVATION: Duration = Duration::from_millis(250);

/// The cores belong to the process, so all nodes in a process share the slots.
static SLOTS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(slots()));

thread_local! {
    /// Whether this thread holds a slot. A nested call must not wait for a second one.
    static HOLDS_SLOT: Cell<bool> = const { Cell::new(false) };
}

/// How many heavy computations run at a time: one less than the number of cores, and at least one.
pub fn slots() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get).saturating_sub(1).max(1)
}

/// Runs `work` on the pool if it processes more than [`INLINE_BYTES`], and in place otherwise.
pub async fn run<F: Future>(bytes: usize, work: F) -> F::Output {
    let work = pin!(work);
    if bytes > INLINE_BYTES { offload(work).await } else { work.await }
}

/// Runs `work` on the pool. On a single-threaded runtime, such as the simulator's, it runs in place.
pub async fn offload<F: Future>(work: F) -> F::Output {
    let mut work = pin!(work);
    let is_threaded = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if !is_threaded || HOLDS_SLOT.get() {
        return work.await;
    }
    loop {
        let slot = acquire(&SLOTS).await;
        let polled = poll_fn(|context| Poll::Ready(holding_slot(|| work.as_mut().poll(context)))).await;
        drop(slot);
        if let Poll::Ready(output) = polled {
            return output;
        }
        next_wake().await;
    }
}

/// Waits for a slot. Returns `None` if the runtime is shutting down.
///
/// A semaphore assigns a permit to the first waiter even if that future is no longer polled, as happens to a response
/// body whose client has stopped reading. A separate task therefore waits, and releases a slot that is not claimed.
async fn acquire(slots: &'static Semaphore) -> Option<SemaphorePermit<'static>> {
    loop {
        if let Ok(slot) = slots.try_acquire() {
            return Some(slot);
        }
        let reserved = Arc::new(Mutex::new(None));
        let (announce, announced) = oneshot::channel();
        let (mut waiter, shared) = (JoinSet::new(), Arc::clone(&reserved));
        waiter.spawn(async move {
            let Ok(slot) = slots.acquire().await else { return };
            *shared.lock() = Some(slot);
            let _ = announce.send(());
            tokio::time::sleep(RESERVATION).await;
            *shared.lock() = None;
        });
        announced.await.ok()?;
        let slot = reserved.lock().take();
        if slot.is_some() {
            return slot;
        }
    }
}

/// Hands this thread's other tasks to another thread, and then calls `compute`.
fn holding_slot<T>(compute: impl FnOnce() -> T) -> T {
    /// Clears the mark, also after a panic.
    struct Mark;
    impl Drop for Mark {
        fn drop(&mut self) {
            HOLDS_SLOT.set(false);
        }
    }
    tokio::task::block_in_place(|| {
        HOLDS_SLOT.set(true);
        let _mark = Mark;
        compute()
    })
}

/// Returns when the task is polled again. The pending work has already registered the task's waker.
async fn next_wake() {
    let mut has_waited = false;
    poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_heavy_work_blocks() {
        let (started, has_started) = oneshot::channel();
        let (release, released) = mpsc::channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(run(INLINE_BYTES + 1, async move {
            started.send(()).unwrap();
            // Only a task on the runtime's single worker can end this wait.
            released.recv_timeout(PATIENCE).is_ok()
        }));
        tasks.spawn(async move { has_started.await.is_ok() && release.send(()).is_ok() });
        assert_eq!(tasks.join_all().await, [true, true]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_more_computations_run_than_there_are_slots() {
        let running = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..slots() * 4 {
            let running = Arc::clone(&running);
            tasks.spawn(offload(async move {
                let at_once = running.fetch_add(1, Ordering::SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(5));
                running.fetch_sub(1, Ordering::SeqCst);
                at_once
            }));
        }
        assert!(tasks.join_all().await.into_iter().all(|at_once| at_once <= slots()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn waiting_work_holds_no_slot_and_calls_can_be_nested() {
        let barrier = Arc::new(tokio::sync::Barrier::new(slots() + 1));
        let mut tasks = JoinSet::new();
        for _ in 0..=slots() {
            let barrier = Arc::clone(&barrier);
            tasks.spawn(offload(offload(async move { barrier.wait().await.is_leader() })));
        }
        let leaders = tokio::time::timeout(PATIENCE, tasks.join_all()).await.unwrap();
        assert_eq!(leaders.into_iter().filter(|is_leader| *is_leader).count(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_panic_returns_its_slot() {
        let mut tasks = JoinSet::new();
        for _ in 0..=slots() {
            tasks.spawn(offload(async { panic!("planted") }));
            let ended = tokio::time::timeout(PATIENCE, tasks.join_next()).await.unwrap();
            assert!(ended.unwrap().unwrap_err().is_panic());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_that_is_no_longer_polled_does_not_keep_its_slot() {
        static ONE: Semaphore = Semaphore::const_new(1);
        let held = acquire(&ONE).await;
        let mut suspended = pin!(acquire(&ONE));
        assert!(tokio::time::timeout(PATIENCE, &mut suspended).await.is_err());
        drop(held);
        assert!(tokio::time::timeout(PATIENCE, acquire(&ONE)).await.unwrap().is_some());
        assert!(tokio::time::timeout(PATIENCE, suspended).await.unwrap().is_some());
        assert_eq!(ONE.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_single_threaded_runtime_runs_the_work_in_place() {
        assert!(!offload(async { HOLDS_SLOT.get() }).await);
    }
}
