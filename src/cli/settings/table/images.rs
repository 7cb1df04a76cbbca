//! The row for pushed images.

use crate::settings::parse;
use crate::settings::row::{Setting, one};

pub(super) const SETTINGS: &[Setting] = &[one(
    "images.pushed_limit",
    "size",
    "Maximum size of the pushed images of each namespace. 0: no new image is accepted.",
    |s, v| parse::size(v).map(|bytes| s.node.pushed_limit_bytes = bytes),
)
.live()];
