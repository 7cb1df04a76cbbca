//! INV-C21: patches through the API of any replica are linearizable, even if their values repeat.
//!
//! The `resourceVersion` of each response gives the order, so no search is needed. Patches with the same version are one
//! write followed by no-ops, and must agree on the value.

use std::collections::BTreeMap;

use super::Invariant;
use crate::cluster::history::History;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-C21 api-writes-are-linearizable",
    meaning: "An acknowledged patch returns the requested value, at a version no older than any acknowledged before it was sent.",
    check,
};

fn check(history: &History) -> Result<(), String> {
    let mut by_revision = BTreeMap::new();
    for patch in &history.api_patches {
        if patch.returned != patch.requested {
            return Err(format!("{patch:?} did not return the requested value"));
        }
        let first = by_revision.entry(patch.revision).or_insert(patch);
        if first.returned != patch.returned {
            return Err(format!("{first:?} and {patch:?} have the same version"));
        }
        let mut earlier = history.api_patches.iter().filter(|other| other.answered < patch.sent);
        if let Some(newer) = earlier.find(|other| other.revision > patch.revision) {
            return Err(format!("{patch:?} is lost: it was sent after {newer:?}"));
        }
    }
    Ok(())
}
