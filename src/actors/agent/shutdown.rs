//! Graceful shutdown of the machine: the node becomes not ready, then its pods end stage by stage (`plan::pod::shutdown`).

pub(super) mod stages;

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// How long a write of a status is waited for: the quorum may be shutting down, too.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);

/// The request to end all pods, shared between a node and its agent; an agent that restarts carries on with it.
#[derive(Default)]
pub struct MachineShutdown {
    deadline: watch::Sender<Option<Instant>>,
    done: CancellationToken,
}

impl MachineShutdown {
    /// Ends all pods within `grace`, and waits until that is reported, or a few seconds longer than `grace`.
    pub async fn end_pods(&self, grace: Duration) {
        self.deadline.send_replace(Some(Instant::now() + grace));
        if timeout(grace + REPORTED_WITHIN, self.done.cancelled()).await.is_err() {
            tracing::warn!("some pods' final statuses were not reported before the shutdown");
        }
    }

    /// Whether it was requested.
    pub fn has_begun(&self) -> bool {
        self.deadline.borrow().is_some()
    }
}
