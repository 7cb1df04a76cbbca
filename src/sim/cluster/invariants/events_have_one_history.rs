//! INV-C18: events, which are not in the log, have revisions that can be relied on.

use super::Invariant;
use crate::cluster::history::History;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-C18 events-have-one-history",
    meaning: "A revision of events names one change on every replica, and a watch of them is exact until it is ended.",
    check,
};

fn check(history: &History) -> Result<(), String> {
    history.wrong_events.first().map_or(Ok(()), |what| Err(what.clone()))
}
