//! The user of a container, for its status.

use std::time::Duration;

use tokio::time::timeout;

use super::context::PodContext;
use shoal_runtime::{ContainerId, ProcessUser};

/// How long the runtime may take to report a container's user. Only the status needs it, and the container's start waits.
const USER_DEADLINE: Duration = Duration::from_secs(10);

/// Reads a container's user for its status; `None` if the runtime does not report it in time.
pub async fn read(site: &PodContext, id: &ContainerId) -> Option<ProcessUser> {
    timeout(USER_DEADLINE, site.parts.runtime.user(id)).await.unwrap_or_else(|_| {
        tracing::warn!(container = id.container, "failed to read a container's user: no response from the runtime");
        None
    })
}
