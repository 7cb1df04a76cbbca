//! Wakes a thread once per poll of a task, instead of once per message.
//!
//! openraft appends one entry at a time. If the first entry of a group woke the log's writer, it would be synced alone.
//! A task that waits for the writer ends its poll, so the delay cannot cause a deadlock.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Wake, Waker};

thread_local! {
    static IS_DEFERRING: Cell<bool> = const { Cell::new(false) };
    static DEFERRED: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

struct Deferrable(Waker);

/// Delivers the deferred wake-ups when it is dropped, also after a panic.
struct Deferring;

/// A waker that waits for the end of the poll if it is called within [`scope`].
pub fn deferrable(waker: Waker) -> Waker {
    Arc::new(Deferrable(waker)).into()
}

/// Runs `future`, and defers the wakers of [`deferrable`] until the end of each poll.
pub fn scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    std::future::poll_fn(move |context| {
        IS_DEFERRING.set(true);
        let _deferring = Deferring;
        future.as_mut().poll(context)
    })
}

impl Wake for Deferrable {
    fn wake(self: Arc<Self>) {
        if IS_DEFERRING.get() {
            DEFERRED.with_borrow_mut(|deferred| deferred.push(self.0.clone()));
        } else {
            self.0.wake_by_ref();
        }
    }
}

impl Drop for Deferring {
    fn drop(&mut self) {
        IS_DEFERRING.set(false);
        DEFERRED.take().into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;

    use super::*;

    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_wake_up_is_deferred_only_until_the_task_waits() {
        let counter = Arc::new(Counter(AtomicUsize::new(0)));
        let waker = deferrable(counter.clone().into());
        let count = || counter.0.load(Ordering::Relaxed);
        let mut task = Box::pin(scope(async {
            waker.wake_by_ref();
            assert_eq!(count(), 0);
            std::future::pending::<()>().await;
        }));
        assert!(task.as_mut().now_or_never().is_none());
        assert_eq!(count(), 1);
        waker.wake_by_ref();
        assert_eq!(count(), 2);
    }
}
