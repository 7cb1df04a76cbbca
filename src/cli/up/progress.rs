//! Progress on standard error while a node joins a cluster.

use std::time::Duration;

use tokio::time::Instant;

use shoal_actors::settings::NodeSettings;
use shoal_model::Backoff;

/// The intervals between reminders grow, so that a long wait does not fill the log.
const REMINDERS: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(5));

/// The progress of a first join. It prints nothing for a node that creates a cluster or is already a member.
pub struct JoinProgress {
    seeds: Option<String>,
}

impl JoinProgress {
    /// Prints the first line.
    pub fn begin(settings: &NodeSettings) -> Self {
        // Only a node that has not joined yet is given its token.
        let seeds = settings.mesh.token.as_ref().map(|_| settings.mesh.join.join(", "));
        if let Some(seeds) = &seeds {
            eprintln!("joining the cluster through {seeds}");
        }
        Self { seeds }
    }

    /// Awaits the start of the node and prints reminders until it has finished.
    pub async fn show_during<T, E>(&self, start: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let Some(seeds) = &self.seeds else { return start.await };
        let mut start = std::pin::pin!(start);
        let began = Instant::now();
        let mut interval = REMINDERS.first;
        loop {
            if let Ok(result) = tokio::time::timeout(interval, &mut start).await {
                return result.inspect(|_| eprintln!("joined the cluster; waiting for the node to become ready"));
            }
            let seconds = began.elapsed().as_secs();
            eprintln!("still joining after {seconds}s; if this continues, check that {seeds} is reachable over UDP");
            interval = REMINDERS.after(interval);
        }
    }
}
