//! INV-Q1 in a cluster of whole nodes.

use super::Invariant;
use crate::cluster::history::History;

pub const INVARIANT: Invariant = Invariant {
    id: crate::quiet::NOTHING_TO_DO,
    meaning: "A full pass of every controller over a quiet cluster plans no write.",
    check,
};

fn check(history: &History) -> Result<(), String> {
    if history.end.pending_writes.is_empty() { Ok(()) } else { Err(history.end.pending_writes.join("; ")) }
}
