//! The row for the usage history.

use crate::settings::parse;
use crate::settings::row::{Setting, one};
use shoal_actors::agent::history::MAX_HISTORY_BYTES;

/// Less would hold only a few series.
const MIN_HISTORY_BYTES: u64 = 256 << 10;

pub(super) const SETTINGS: &[Setting] = &[one(
    "history.max_bytes",
    "size",
    "Maximum size of the node's usage history, in memory and on disk: from 256Ki to 1Gi. 0: no history is recorded.",
    |s, v| {
        let bytes = parse::size(v)?;
        if bytes != 0 && !(MIN_HISTORY_BYTES..=MAX_HISTORY_BYTES).contains(&bytes) {
            return Err("expected 0, or a size from 256Ki to 1Gi".to_owned());
        }
        s.node.history_max_bytes = bytes;
        Ok(())
    },
)];
