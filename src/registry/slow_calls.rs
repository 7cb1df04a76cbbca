//! Detects that a future waits for a slow webhook, so that its callers can release what other work needs.
//!
//! A request releases its seat and its turn in the write queue, and a controller continues with other objects. The layers
//! in between, such as conversion and admission, pass nothing along: a call that becomes slow increments a counter of the
//! thread that polls it, and [`until_slow`] compares that counter before and after each poll. This covers every call that
//! is awaited within the same task, and costs nothing else if no webhook is called.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;

/// A call that takes longer than this is slow. It is well below the shortest timeout of an admission webhook, which is 1 s.
pub const SLOW_CALL: Duration = Duration::from_millis(250);
/// Maximum number of slow calls to one webhook in a [`SlowCallLimit`]. They hold no seat, but they do hold memory and their
/// users' shares of the requests in flight.
pub const MAX_SLOW_CALLS: usize = 512;

thread_local! {
    /// The number of calls that have become slow while this thread polled them.
    static BECAME_SLOW: Cell<u64> = const { Cell::new(0) };
}

/// Limits the slow calls to each webhook. A call that ends within [`SLOW_CALL`] is never rejected.
#[derive(Debug, Default)]
pub struct SlowCallLimit {
    /// Has no entry for a webhook without slow calls.
    counts: Mutex<BTreeMap<String, usize>>,
}

/// The call was cancelled. The webhook may have received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the webhook is slow, and {MAX_SLOW_CALLS} other calls are already waiting for it")]
pub struct TooManySlowCalls;

/// Counts one slow call until it is dropped.
struct SlowCallSlot<'a> {
    limit: &'a SlowCallLimit,
    webhook: &'a str,
}

/// Polls `work` until it ends. Returns `None` as soon as one of its calls becomes slow; the caller must then keep polling it.
pub async fn until_slow<F: Future + Unpin>(work: &mut F) -> Option<F::Output> {
    poll_fn(|context| {
        let before = BECAME_SLOW.get();
        match Pin::new(&mut *work).poll(context) {
            Poll::Pending if BECAME_SLOW.get() != before => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

/// Runs `work` to its end, and calls `action` when the first of its calls becomes slow.
pub async fn on_slow<F: Future + Unpin>(mut work: F, action: impl FnOnce()) -> F::Output {
    if let Some(output) = until_slow(&mut work).await {
        return output;
    }
    action();
    work.await
}

/// Runs a call to a webhook, and notifies every enclosing [`until_slow`] if it becomes slow.
pub async fn track<F: Future>(call: F) -> F::Output {
    let mut call = pin!(call);
    if let Ok(output) = tokio::time::timeout(SLOW_CALL, &mut call).await {
        return output;
    }
    BECAME_SLOW.set(BECAME_SLOW.get().wrapping_add(1));
    call.await
}

impl SlowCallLimit {
    /// Like [`track`], for a call to `webhook`.
    ///
    /// # Errors
    /// If the call becomes slow while [`MAX_SLOW_CALLS`] others to `webhook` are slow.
    pub async fn track<F: Future>(&self, webhook: &str, call: F) -> Result<F::Output, TooManySlowCalls> {
        let mut call = pin!(track(call));
        if let Some(output) = until_slow(&mut call).await {
            return Ok(output);
        }
        let _slot = self.take(webhook)?;
        Ok(call.await)
    }

    fn take<'a>(&'a self, webhook: &'a str) -> Result<SlowCallSlot<'a>, TooManySlowCalls> {
        let mut counts = self.counts.lock();
        let count = counts.entry(webhook.to_owned()).or_default();
        if *count >= MAX_SLOW_CALLS {
            return Err(TooManySlowCalls);
        }
        *count += 1;
        Ok(SlowCallSlot { limit: self, webhook })
    }
}

impl Drop for SlowCallSlot<'_> {
    fn drop(&mut self) {
        let mut counts = self.limit.counts.lock();
        let Some(count) = counts.get_mut(self.webhook) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(self.webhook);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn slow_call_notifies_its_callers_and_no_other_future_of_the_task() {
        let (mut outer, mut inner, mut fast, mut no_webhook) = (false, false, false, false);
        let nested = Box::pin(on_slow(Box::pin(track(sleep(LONG))), || inner = true));
        let fast_call = pin!(track(sleep(SLOW_CALL / 2)));
        let other_wait = pin!(sleep(LONG));
        tokio::join!(
            on_slow(nested, || outer = true),
            on_slow(fast_call, || fast = true),
            on_slow(other_wait, || no_webhook = true),
        );
        assert_eq!([outer, inner, fast, no_webhook], [true, true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_call_limit_rejects_only_slow_calls_to_the_same_webhook() {
        let limit = SlowCallLimit::default();
        let waiting = join_all((0..MAX_SLOW_CALLS).map(|_| limit.track("a", sleep(LONG))));
        let later = async {
            sleep(LONG / 2).await;
            let calls = [("a", LONG), ("a", SLOW_CALL / 2), ("b", LONG)];
            join_all(calls.map(|(webhook, duration)| limit.track(webhook, sleep(duration)))).await
        };
        let (waiting, later) = tokio::join!(waiting, later);
        assert!(waiting.iter().all(Result::is_ok));
        assert_eq!(later, [Err(TooManySlowCalls), Ok(()), Ok(())]);
        assert!(limit.counts.lock().is_empty());
    }
}
