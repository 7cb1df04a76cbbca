//! What was persisted, and whether it fits to the log beside it.

use super::Applied;
use crate::writer::WriterState;
use crate::{Error, NO_COPIES};
use shoal_model::message_pack;

/// The consensus layer's part of a state.
pub(super) fn applied_of(consensus: &[u8]) -> Result<Applied, Error> {
    if consensus.is_empty() {
        return Ok(Applied::default());
    }
    let damaged = |_| Error::Damaged("cannot decode the Raft metadata of the persisted state".into());
    message_pack::decode(consensus).map_err(damaged)
}

/// A single voter persists only what its log held: a log that ends before is not the one that belongs to the state. Another
/// replica may have been given the state and have lost its power before it noted that in the log.
pub(super) fn check_log_reaches(applied: &Applied, shared: &WriterState, own: u64) -> Result<(), Error> {
    let index = shared.index.lock();
    let reached =
        index.last().into_iter().chain(index.purged.as_ref().map(|(place, _)| *place)).map(|place| place.index);
    if index.purged() > applied.last.map(|last| last.index) {
        return Err(Error::Damaged(format!(
            "{}: log entries after the persisted state are missing. {NO_COPIES}",
            shared.dir.display()
        )));
    }
    let behind = applied.last.map(|last| last.index) > reached.max();
    if behind && applied.membership.voter_ids().all(|voter| voter == own) {
        return Err(Error::Damaged(format!(
            "{}: the log ends before the persisted state; a segment is missing. Nothing was lost by this start. \
             {NO_COPIES}",
            shared.dir.display()
        )));
    }
    Ok(())
}
