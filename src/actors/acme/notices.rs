//! Limits the events about lasting conditions to one per hour.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::autoscaling::host::HostTerm;
use shoal_plan::Command;
use shoal_plan::net::acme::planner::NAME;

/// Events expire after an hour by default.
const REPEAT_AFTER: Duration = Duration::from_secs(3600);
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// When each current notice was recorded, by the UID of its object and its message.
#[derive(Default)]
pub struct NoticeLog(BTreeMap<(String, String), Instant>);

impl NoticeLog {
    /// Returns the notices that are new or due again, and forgets those that are not in `current`.
    pub fn take_due(&mut self, mut current: Vec<Command>) -> Vec<Command> {
        let before = std::mem::take(&mut self.0);
        current.retain(|notice| {
            let Command::Event { regarding, message, .. } = notice else { return false };
            let key = (regarding.uid.clone(), message.clone());
            let recent = before.get(&key).copied().filter(|at| at.elapsed() < REPEAT_AFTER);
            self.0.insert(key, recent.unwrap_or_else(Instant::now));
            recent.is_none()
        });
        current
    }
}

/// Records an event. A failure is only logged.
pub async fn record(term: &HostTerm, event: Command) {
    if let Ok(Err(status)) = timeout(RECORD_TIMEOUT, term.execute(NAME, event)).await {
        tracing::debug!(error = status.message, "failed to record an event about a certificate");
    }
}
