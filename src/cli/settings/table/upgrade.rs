//! The rows for `shoal upgrade` and the feature level.

use std::time::Duration;

use crate::settings::parse;
use crate::settings::row::{Setting, many, one};
use shoal_actors::upgrade::settings::parse_public_key;

const MAX_DELAY: Duration = Duration::from_hours(365 * 24);

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "upgrade.enabled",
        "true or false",
        "If false, the node accepts no binary from `shoal upgrade`, which then changes no node.",
        |s, v| parse::truth(v).map(|enabled| s.node.upgrade.enabled = enabled),
    ),
    many(
        "upgrade.public_keys",
        "list of keys",
        "Minisign public keys. If there are any, the node accepts only a binary that one of them has signed.",
        |s, v| parse::each(v, parse_public_key).map(|keys| s.node.upgrade.public_keys = keys),
    ),
    one(
        "upgrade.finalize_after",
        "duration",
        "Delay between the last node's upgrade by hand or by package and the rise of the feature level, 0s to 365d.",
        |s, v| parse::within(v, Duration::ZERO, MAX_DELAY).map(|delay| s.node.upgrade.finalize_after = delay),
    )
    .live(),
];
