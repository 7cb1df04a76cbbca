//! The scheduler's bindings in flight.
//!
//! The scheduler normally waits for the bindings of a round, which keeps the next round large and its snapshot exact. An
//! admission webhook can delay a binding for 30 s, so after [`ROUND_WAIT`] the pod is assumed to be on its node and scheduling
//! continues. The assumption ends when the cache shows the binding, or when the binding fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use shoal_model::ObjectKey;
use shoal_plan::assumed_pods::{AssumedPod, AssumedPods};
use shoal_plan::{Command, Plan, Snapshot};

/// How long the next round waits for the bindings of the last one.
pub const ROUND_WAIT: Duration = Duration::from_millis(250);
/// Maximum number of assumed pods. At the limit, scheduling waits for a binding to end.
const MAX_ASSUMED: usize = 4096;

/// The bindings of one control actor.
#[derive(Default)]
pub struct Bindings {
    /// Those of the last round, until they are overdue.
    recent: BTreeMap<ObjectKey, AssumedPod>,
    /// When `recent` becomes overdue.
    deadline: Option<Instant>,
    assumed: AssumedPods,
    /// Whether a binding has failed since the last [`Bindings::take_released`].
    has_released: bool,
}

impl Bindings {
    /// Notes the plan of `key` if it only binds that pod. Returns true for the first binding of a round.
    pub fn begin(&mut self, key: &ObjectKey, plan: &Plan) -> bool {
        let [Command::Bind { uid, node, .. }, rest @ ..] = plan.commands.as_slice() else { return false };
        if !rest.iter().all(|command| matches!(command, Command::Event { .. })) {
            return false;
        }
        let is_first = self.recent.is_empty();
        if is_first {
            self.deadline = Some(Instant::now() + ROUND_WAIT);
        }
        self.recent.insert(key.clone(), AssumedPod { uid: uid.clone(), node: node.clone() });
        is_first
    }

    /// Forgets the binding of `key`, if it has one.
    pub fn end(&mut self, key: &ObjectKey, is_bound: bool) {
        let binding = self.recent.remove(key).or_else(|| self.assumed.0.remove(key));
        self.has_released |= binding.is_some() && !is_bound;
    }

    /// Assumes the pods of the last round if their bindings are overdue.
    pub fn assume_overdue(&mut self) {
        if self.deadline.take_if(|deadline| *deadline <= Instant::now()).is_some() {
            self.assumed.0.append(&mut self.recent);
        }
    }

    /// How many keys can be planned while `in_flight` plans are running, assumed ones included.
    pub fn capacity(&self, in_flight: usize) -> usize {
        let assumed = self.assumed.0.len();
        if in_flight > assumed { 0 } else { MAX_ASSUMED.saturating_sub(assumed) }
    }

    /// Whether a failed binding has released resources since the last call. No object changes when that happens.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Returns `snapshot` with the assumed pods as an input.
    pub fn apply(&self, mut snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
        if !self.assumed.0.is_empty() {
            Arc::make_mut(&mut snapshot).set_input(self.assumed.clone());
        }
        snapshot
    }
}
