//! Limits that apply to both TCP and QUIC connections.

use std::time::Duration;

/// Bound on a request's head, in bytes.
pub const MAX_HEAD_BYTES: u32 = 64 << 10;
/// How long open requests may take once the process stops.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to send a request's head, and an idle connection is kept.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(90);
