//! The limits on the work of allocation. They count steps and CEL cost instead of time, so that results are reproducible.

use std::cell::Cell;

/// Devices that one search may try.
const NODE_STEPS: u64 = 200_000;
/// Devices that a search may still try after the pod's limit, so that hard nodes do not hide an easy one.
const MIN_NODE_STEPS: u64 = 1_000;
/// Steps of all searches for one pod.
const POD_STEPS: u64 = 4_000_000;
/// CEL cost of the selector results that one pod adds to the cache.
const POD_COST: u64 = 10_000_000;
/// Steps and cost after which the remaining pods with claims wait for the next round.
const ROUND_WORK: u64 = 20_000_000;

/// The work that a round and its current pod have used.
#[derive(Default)]
pub(super) struct Work {
    pod_steps: Cell<u64>,
    pod_cost: Cell<u64>,
    round: Cell<u64>,
}

impl Work {
    pub fn begin_pod(&self) {
        self.pod_steps.set(0);
        self.pod_cost.set(0);
    }

    /// The limit of the next search.
    pub fn node_steps(&self) -> u64 {
        POD_STEPS.saturating_sub(self.pod_steps.get()).clamp(MIN_NODE_STEPS, NODE_STEPS)
    }

    pub fn may_evaluate(&self) -> bool {
        self.pod_cost.get() < POD_COST
    }

    pub fn is_round_exhausted(&self) -> bool {
        self.round.get() >= ROUND_WORK
    }

    pub fn add_steps(&self, steps: u64) {
        self.pod_steps.set(self.pod_steps.get() + steps);
        self.round.set(self.round.get() + steps);
    }

    pub fn add_cost(&self, cost: u64) {
        self.pod_cost.set(self.pod_cost.get() + cost);
        self.round.set(self.round.get() + cost);
    }
}
