//! INV-C10: when faults have stopped, the cluster serves again and all replicas become the same.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Invariant;
use crate::cluster::history::{Answer, History, Operation};
use crate::cluster::run::{CONVERGES_WITHIN, USED_FOR};
use crate::mesh::net::Slot;
use shoal_model::CollectTree as _;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-C10 everything-converges",
    meaning: "Soon after healing, every operation gets a response, and eventually all replicas, members and watches agree.",
    check,
};

/// How long after healing operations may still go unanswered.
const SERVES_AFTER: Duration = Duration::from_secs(15);
/// The last ones may be under way when the users stop.
const LAST: Duration = Duration::from_secs(1);

/// Whether it was carried out, or would have been but for what was there.
fn is_served(operation: &Operation) -> bool {
    matches!(operation.answer, Some((_, Answer::Value(_) | Answer::Done(_) | Answer::Conflict)))
}

fn check(history: &History) -> Result<(), String> {
    let (from, to) = (history.end.healed + SERVES_AFTER, history.end.healed + USED_FOR.saturating_sub(LAST));
    let late = |operation: &&Operation| operation.from > from && operation.from < to;
    let lost = |operation: &&Operation| operation.answer.is_none_or(|(_, answer)| answer == Answer::Unknown);
    if let Some(lost) = history.operations.iter().filter(late).find(lost) {
        return Err(format!("the result of {lost:?} is unknown long after healing"));
    }
    let served = |slot: &Slot| history.operations.iter().filter(late).any(|one| one.node == *slot && is_served(one));
    let users: BTreeSet<Slot> = history.operations.iter().map(|operation| operation.node).collect_tree();
    if let Some(slot) = users.difference(&history.end.workers).find(|slot| !served(slot)) {
        return Err(format!("n{slot} completes no request long after healing"));
    }
    if history.end.agreed.is_some() {
        Ok(())
    } else {
        let ends = history.end.replicas.iter().map(|(slot, replica)| {
            let newest = replica.objects.values().map(|(revision, _)| *revision).max();
            let event = replica.events.values().max();
            format!(
                "n{slot}: newest {newest:?} and event {event:?}, led by {:?}, members {:?}",
                replica.leader, replica.members
            )
        });
        Err(format!("not within {CONVERGES_WITHIN:?}: {}", ends.collect::<Vec<_>>().join("; ")))
    }
}
