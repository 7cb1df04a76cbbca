//! INV-C20: a live, reachable node is not declared dead, and its pods are not evicted.

use super::Invariant;
use crate::cluster::history::History;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-C20 live-nodes-keep-their-pods",
    meaning: "A node that is live and reachable from a working quorum is not declared dead, and none of its pods is evicted.",
    check,
};

fn check(history: &History) -> Result<(), String> {
    history.wrong_evictions.first().map_or(Ok(()), |what| Err(what.clone()))
}
