//! Tracks the webhook calls of one request, so that it holds up no other request while a webhook is slow.
//!
//! A webhook may call back into the API, also for the object under admission. That request would wait for the seat and
//! the turn in the write queue that the first one holds, so the first one gives both up.

use std::any::Any;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A call that takes longer than this is slow. It is well below the shortest timeout of a webhook, which is 1 s.
const SLOW_CALL: Duration = Duration::from_millis(250);

/// The calls of one request. A clone starts with none.
#[derive(Debug, Default)]
pub struct WebhookCalls {
    has_called: AtomicBool,
    slow: Notify,
    held: Mutex<Option<Box<dyn Any + Send>>>,
}

impl WebhookCalls {
    /// Keeps `capacity` until a call is slow or the request ends.
    pub fn hold_until_slow(&self, capacity: impl Any + Send) {
        *self.held.lock() = Some(Box::new(capacity));
    }

    /// Runs a call to a webhook.
    pub(crate) async fn track<T>(&self, call: impl Future<Output = T>) -> T {
        self.has_called.store(true, Ordering::Relaxed);
        let mut call = pin!(call);
        if let Ok(result) = tokio::time::timeout(SLOW_CALL, &mut call).await {
            return result;
        }
        let held = self.held.lock().take();
        drop(held);
        self.slow.notify_waiters();
        call.await
    }

    /// Whether the request has called a webhook.
    pub(crate) fn has_called(&self) -> bool {
        self.has_called.load(Ordering::Relaxed)
    }

    /// Runs `work`, and drops `turn` if one of its calls is slow.
    pub(crate) async fn releasing<T>(
        &self,
        turn: &mut Option<impl Send>,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        if turn.is_some() {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = self.slow.notified() => *turn = None,
            }
        }
        work.await
    }
}

impl Clone for WebhookCalls {
    fn clone(&self) -> Self {
        Self::default()
    }
}
