//! The span of `metadata.managedFields` in stored JSON, found without parsing.
//!
//! The API writes a tab before and after it. Compact JSON has no other tab, since those inside strings are escaped: no content of an
//! object can imitate the span. Records of earlier releases have no tabs, and are read whole.

use std::borrow::Cow;

/// What the span begins with; the list follows.
pub const BEGIN: &[u8] = b"\t\"managedFields\":";
/// What it ends with; another field of the metadata follows.
pub const END: &[u8] = b",\t";

/// The same JSON without its managed fields.
pub fn strip(json: &[u8]) -> Cow<'_, [u8]> {
    around(json).map_or(Cow::Borrowed(json), |parts| parts.concat().into())
}

fn around(json: &[u8]) -> Option<[&[u8]; 2]> {
    let (before, span) = json.split_at_checked(memchr::memchr(b'\t', json)?)?;
    let rest = span.strip_prefix(BEGIN)?;
    let (list, after) = rest.split_at_checked(memchr::memchr(b'\t', rest)? + 1)?;
    list.ends_with(END).then_some([before, after])
}
