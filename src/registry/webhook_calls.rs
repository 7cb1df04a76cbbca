//! Records whether a request has called an admission webhook.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::slow_calls;

/// The calls of one request. A clone starts with none.
#[derive(Debug, Default)]
pub struct WebhookCalls {
    has_called: AtomicBool,
}

impl WebhookCalls {
    /// Runs a call to a webhook, see [`slow_calls::track`].
    pub(crate) fn track<F: Future>(&self, call: F) -> impl Future<Output = F::Output> {
        self.has_called.store(true, Ordering::Relaxed);
        slow_calls::track(call)
    }

    /// Whether the request has called a webhook.
    pub(crate) fn has_called(&self) -> bool {
        self.has_called.load(Ordering::Relaxed)
    }
}

impl Clone for WebhookCalls {
    fn clone(&self) -> Self {
        Self::default()
    }
}
