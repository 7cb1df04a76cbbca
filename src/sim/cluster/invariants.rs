//! What must hold of every run of the cluster. One file each, with an id and its meaning; compiled into `shoal sim`.

mod acknowledged_writes_survive;
mod api_writes_are_linearizable;
mod containers_keep_running;
mod events_have_one_history;
mod everything_converges;
mod final_phases_stay;
mod leaders_are_elected_once;
mod leaders_hold_what_is_committed;
mod lies_are_refused;
mod live_nodes_keep_their_pods;
mod logs_match;
mod no_replica_differs;
mod no_replica_ends_by_itself;
mod no_replica_is_damaged_by_itself;
mod nothing_stays_of_gone_pods;
mod one_writer_per_epoch;
mod operations_are_linearizable;
mod operations_happen_at_most_once;
mod pods_run_once;
mod quiet_cluster_plans_nothing;
mod revisions_are_unique_and_ordered;
mod sets_settle;
#[cfg(test)]
mod tests;
mod watches_are_exact;

use crate::cluster::history::History;

/// A property of a history.
pub struct Invariant {
    /// Short, stable name; printed by a failure.
    pub id: &'static str,
    /// What it says, in a sentence.
    pub meaning: &'static str,
    /// Finds a breach and says where.
    pub check: fn(&History) -> Result<(), String>,
}

/// What holds at any time, those that tell most about a cause first.
pub const ALWAYS: &[Invariant] = &[
    leaders_are_elected_once::INVARIANT,
    leaders_hold_what_is_committed::INVARIANT,
    logs_match::INVARIANT,
    no_replica_differs::INVARIANT,
    no_replica_is_damaged_by_itself::INVARIANT,
    acknowledged_writes_survive::INVARIANT,
    revisions_are_unique_and_ordered::INVARIANT,
    operations_happen_at_most_once::INVARIANT,
    one_writer_per_epoch::INVARIANT,
    watches_are_exact::INVARIANT,
    operations_are_linearizable::INVARIANT,
    events_have_one_history::INVARIANT,
    pods_run_once::INVARIANT,
    containers_keep_running::INVARIANT,
    live_nodes_keep_their_pods::INVARIANT,
    final_phases_stay::INVARIANT,
    api_writes_are_linearizable::INVARIANT,
    no_replica_ends_by_itself::INVARIANT,
    lies_are_refused::INVARIANT,
];

/// What holds at the end.
pub const AT_LAST: &[Invariant] = &[
    everything_converges::INVARIANT,
    sets_settle::INVARIANT,
    nothing_stays_of_gone_pods::INVARIANT,
    quiet_cluster_plans_nothing::INVARIANT,
];
