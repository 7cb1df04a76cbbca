//! INV-C19: no failure of Shoal stops a container.

use super::Invariant;
use crate::cluster::history::History;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-C19 containers-keep-running",
    meaning: "No container stops while its machine has power and its pod exists, is not being deleted and did not opt into fencing.",
    check,
};

fn check(history: &History) -> Result<(), String> {
    history.stopped_containers.first().map_or(Ok(()), |what| Err(what.clone()))
}
