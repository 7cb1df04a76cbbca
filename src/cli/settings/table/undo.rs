//! The rows for the undo history and the volume trash.

use std::time::Duration;

use crate::settings::parse;
use crate::settings::row::{Setting, one};

const MAX_KEEP: Duration = Duration::from_hours(365 * 24);

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "undo.keep",
        "duration",
        "How long changes, deleted objects and the data of deleted local volumes are kept for `shoal undo`, 0s to 365d. 0s: nothing is kept, and the existing history is deleted.",
        |s, v| parse::within(v, Duration::ZERO, MAX_KEEP).map(|keep| s.node.undo.keep = keep),
    )
    .live(),
    one(
        "undo.max_bytes",
        "size",
        "Maximum size of the undo history on a replica, from 1Mi to 4Gi. Deletions have one half and other changes the other; an entry counts as at least 4Ki.",
        |s, v| {
            let bytes = parse::size(v)?;
            if !(1 << 20..=4 << 30).contains(&bytes) {
                return Err("expected a size from 1Mi to 4Gi".to_owned());
            }
            s.node.undo.max_bytes = bytes;
            Ok(())
        },
    )
    .live(),
    one(
        "undo.max_volume_bytes",
        "size",
        "Maximum disk space for the data of deleted local volumes on each node. It is released earlier if the disk runs low. Empty: no limit. 0: the data is deleted with its claim.",
        |s, v| if v.is_empty() { Ok(u64::MAX) } else { parse::size(v) }.map(|bytes| s.node.undo.max_volume_bytes = bytes),
    )
    .live(),
    one(
        "undo.require_purge_verb",
        "true or false",
        "If true, purging the history of an object needs the RBAC verb `purge`, in addition to `delete`.",
        |s, v| parse::truth(v).map(|is_required| s.node.undo.require_purge_verb = is_required),
    )
    .live(),
];
