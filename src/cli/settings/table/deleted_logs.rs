//! The rows for the logs of deleted pods.

use std::time::Duration;

use crate::settings::parse;
use crate::settings::row::{Setting, one};

const MAX_KEEP: Duration = Duration::from_hours(30 * 24);

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "agent.deleted_logs_keep",
        "duration",
        "How long the node retains the logs of a deleted pod for `shoal logs --deleted`, 0s to 30d. 0s: logs are deleted with their pod.",
        |s, v| parse::within(v, Duration::ZERO, MAX_KEEP).map(|keep| s.node.agent.deleted_logs.keep = keep),
    ),
    one(
        "agent.deleted_logs_max_bytes",
        "size",
        "Maximum disk space for the logs of deleted pods. The namespace that uses the most loses its oldest logs first. All are removed under disk pressure.",
        |s, v| parse::size(v).map(|bytes| s.node.agent.deleted_logs.max_bytes = bytes),
    ),
];
