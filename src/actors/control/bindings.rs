//! The plans in flight of a controller whose plans depend on each other: the scheduler and the load balancer controller.
//!
//! The scheduler normally waits for the bindings of a round, which keeps the next round large and its snapshot exact. An
//! admission webhook can delay a binding for 30 s, so after [`ROUND_WAIT`] the pod is assumed to be on its node and scheduling
//! continues. The assumption ends when the cache shows the binding, or when the binding fails.
//!
//! Any other plan, such as a preemption, is awaited unless it waits for a slow webhook. Later rounds then see the status
//! that it writes as pending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::allocations::Allocations;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::assumed_pods::{AssumedPod, AssumedPods};
use shoal_plan::pending_status::{PendingStatuses, nominated_node, own_status};
use shoal_plan::{Command, Plan, Snapshot};

/// How long the next round waits for the bindings of the last one.
pub const ROUND_WAIT: Duration = Duration::from_millis(250);
/// Maximum number of plans that are not awaited. At the limit, the next round waits for one to end.
const MAX_UNAWAITED: usize = 4096;

/// The bindings and the other running plans of one control actor.
#[derive(Default)]
pub struct Bindings {
    /// Those of the last round, until they are overdue.
    recent: BTreeMap<ObjectKey, AssumedPod>,
    /// When `recent` becomes overdue.
    deadline: Option<Instant>,
    assumed: AssumedPods,
    /// The other plans that the next round waits for, with the status that each applies to its own object.
    awaited: BTreeMap<ObjectKey, Option<Arc<Value>>>,
    /// Like `awaited`, for the plans that have waited for a slow webhook.
    detached: BTreeMap<ObjectKey, Option<Arc<Value>>>,
    pub allocations: Allocations,
    /// Whether a binding, an allocation or a pending nomination has failed since the last [`Bindings::take_released`].
    has_released: bool,
}

impl Bindings {
    /// Notes the plan of `key`. Returns true for the first binding of a round.
    pub fn begin(&mut self, key: &ObjectKey, plan: &Plan) -> bool {
        self.allocations.begin(key, plan);
        // The writes of a pod's ResourceClaims are a part of its binding.
        let mut writes = plan.commands.iter().filter(|command| match command {
            Command::Apply { key, .. } => !key.is(id::RESOURCE_CLAIMS),
            other => !matches!(other, Command::Event { .. }),
        });
        let (Some(Command::Bind { uid, node, .. }), None) = (writes.next(), writes.next()) else {
            self.awaited.insert(key.clone(), own_status(key, plan));
            return false;
        };
        let is_first = self.recent.is_empty();
        if is_first {
            self.deadline = Some(Instant::now() + ROUND_WAIT);
        }
        self.recent.insert(key.clone(), AssumedPod { uid: uid.clone(), node: node.clone() });
        is_first
    }

    /// Stops waiting for the plan of `key`. A binding is left to [`Bindings::assume_overdue`].
    pub fn detach(&mut self, key: &ObjectKey) {
        self.detached.extend(self.awaited.remove_entry(key));
    }

    /// Forgets the plan of `key`.
    pub fn end(&mut self, key: &ObjectKey, is_done: bool) {
        self.awaited.remove(key);
        let is_nomination = self.detached.remove(key).flatten().is_some_and(|status| nominated_node(&status).is_some());
        let binding = self.recent.remove(key).or_else(|| self.assumed.0.remove(key));
        let has_allocations = self.allocations.end(key);
        self.has_released |= (binding.is_some() || is_nomination || has_allocations) && !is_done;
    }

    /// Assumes the pods of the last round if their bindings are overdue.
    pub fn assume_overdue(&mut self) {
        self.has_released |= self.allocations.expire();
        if self.deadline.take_if(|deadline| *deadline <= Instant::now()).is_some() {
            self.assumed.0.append(&mut self.recent);
        }
    }

    /// How many keys can be planned while `in_flight` plans are running, those that are not awaited included.
    pub fn capacity(&self, in_flight: usize) -> usize {
        let unawaited = self.assumed.0.len() + self.detached.len();
        if in_flight > unawaited { 0 } else { MAX_UNAWAITED.saturating_sub(unawaited) }
    }

    /// Whether a failed plan has released resources since the last call. No object changes when that happens.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Returns `snapshot` with the assumed pods, the pending statuses and the pending allocations as inputs.
    pub fn apply(&self, mut snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
        if !self.assumed.0.is_empty() {
            Arc::make_mut(&mut snapshot).set_input(self.assumed.clone());
        }
        if !self.detached.is_empty() {
            let pending = self.detached.iter().filter_map(|(key, status)| Some((key.clone(), status.clone()?)));
            Arc::make_mut(&mut snapshot).set_input(PendingStatuses(pending.collect_tree()));
        }
        if let Some(pending) = self.allocations.pending() {
            Arc::make_mut(&mut snapshot).set_input(pending);
        }
        snapshot
    }
}
