//! The allocations of devices that the scheduler has planned and that its cache may not show yet.
//!
//! A later round must not allocate those devices again. That includes a write that ended with a server error, because
//! it may still be committed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use shoal_model::ObjectKey;
use shoal_plan::Plan;
use shoal_plan::pending_allocations::{PendingAllocation, PendingAllocations};

/// How long devices are held for a write with an unknown result. It is far longer than the store's write timeout.
const UNKNOWN_RESULT_HOLD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Allocations {
    /// By the pod whose plan is running.
    running: BTreeMap<ObjectKey, Vec<PendingAllocation>>,
    /// By claim, with the end of the hold.
    unknown: BTreeMap<ObjectKey, (Instant, PendingAllocation)>,
}

impl Allocations {
    pub fn begin(&mut self, pod: &ObjectKey, plan: &Plan) {
        let allocations = PendingAllocation::all_of(plan);
        if !allocations.is_empty() {
            self.running.insert(pod.clone(), allocations);
        }
    }

    /// Continues to hold the devices of the running plan of `pod` after it has ended.
    pub fn hold(&mut self, pod: &ObjectKey) {
        let until = Instant::now() + UNKNOWN_RESULT_HOLD;
        let held = self.running.get(pod).into_iter().flatten();
        self.unknown.extend(held.map(|allocation| (allocation.claim.clone(), (until, allocation.clone()))));
    }

    /// Forgets the plan of `pod`. Returns whether it had allocations.
    pub fn end(&mut self, pod: &ObjectKey) -> bool {
        self.running.remove(pod).is_some()
    }

    /// Ends the holds that have expired. Returns whether there were any.
    pub fn expire(&mut self) -> bool {
        let before = self.unknown.len();
        self.unknown.retain(|_, (until, _)| *until > Instant::now());
        self.unknown.len() < before
    }

    /// Returns `None` if there are none.
    pub fn pending(&self) -> Option<PendingAllocations> {
        let unknown = self.unknown.values().map(|(_, allocation)| allocation);
        let all: Vec<_> = self.running.values().flatten().chain(unknown).cloned().collect();
        (!all.is_empty()).then_some(PendingAllocations(all))
    }
}
