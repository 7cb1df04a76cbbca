//! Postpones statuses that report only progress while a node starts many pods at once.
//!
//! A single pod usually runs before its first status is due. In a burst, each pod waits for the others between its
//! steps. It would write a status after each step, and those writes would slow all starts.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use tokio::time::{Instant, sleep_until, timeout};

use shoal_kube::resource::id;
use shoal_model::Scope;
use shoal_view::Objects;
use shoal_world::tick;

/// More starting pods than this are a burst. It is the number of containers that a node starts at once.
const BURST_PODS: usize = 8;
/// The longest time from the start of a pod's supervisor until a status is no longer postponed.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// How long a postponed status may take to notice the cluster's first NetworkPolicy. Any status may wait this long.
const POLICY_INTERVAL: Duration = Duration::from_millis(100);

/// Counts the node's [`StartingPod`]s.
#[derive(Clone, Default)]
pub struct StartingPods(Arc<()>);

/// A pod that counts as starting until this value is dropped.
pub(super) struct StartingPod {
    count: std::sync::Weak<()>,
    deadline: Instant,
}

impl StartingPods {
    pub(super) fn add(&self) -> StartingPod {
        StartingPod { count: Arc::downgrade(&self.0), deadline: Instant::now() + MAX_DELAY }
    }
}

impl StartingPod {
    /// How much longer `status` may be postponed. `None` after the deadline, and if it reports more than progress.
    pub(super) fn time_left(&self, status: &PodStatus) -> Option<Duration> {
        let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let is_progress =
            status.phase.as_deref() == Some("Pending") && status.reason.is_none() && containers.all(is_being_created);
        let left = self.deadline.saturating_duration_since(Instant::now());
        (is_progress && !left.is_zero()).then_some(left)
    }

    pub(super) fn is_in_burst(&self) -> bool {
        self.count.weak_count() > BURST_PODS
    }
}

/// Nodes enforce NetworkPolicies with the addresses in the pods' statuses, so no status is postponed if one may exist.
pub(super) fn has_policies(objects: &dyn Objects) -> bool {
    !objects.list(&Scope::resource(id::NETWORK_POLICIES, None)).is_ok_and(|(policies, _)| policies.is_empty())
}

/// Returns after `limit`, or when the cluster has a NetworkPolicy.
pub(super) async fn wait(objects: &dyn Objects, limit: Duration) {
    let first_policy = async {
        while !has_policies(objects) {
            sleep_until(tick::deadline(POLICY_INTERVAL, POLICY_INTERVAL)).await;
        }
    };
    let _ = timeout(limit, first_policy).await;
}

fn is_being_created(container: &ContainerStatus) -> bool {
    let reason = container.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
    matches!(reason, Some("ContainerCreating" | "PodInitializing"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(phase: &str, state: &Value) -> PodStatus {
        let container =
            ContainerStatus { state: serde_json::from_value(state.clone()).unwrap(), ..ContainerStatus::default() };
        PodStatus { phase: Some(phase.into()), container_statuses: Some(vec![container]), ..PodStatus::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn burst_postpones_only_progress_until_the_deadline() {
        let pod = StartingPods::default().add();
        let creating = json!({ "waiting": { "reason": "ContainerCreating" } });
        for (phase, state, expected) in [
            ("Pending", &creating, Some(MAX_DELAY)),
            ("Pending", &json!({ "waiting": { "reason": "ErrImagePull" } }), None),
            ("Pending", &json!({ "running": {} }), None),
            ("Running", &creating, None),
            ("Failed", &creating, None),
        ] {
            assert_eq!(pod.time_left(&status(phase, state)), expected, "{phase} {state}");
        }
        tokio::time::advance(MAX_DELAY).await;
        assert_eq!(pod.time_left(&status("Pending", &creating)), None);
    }

    #[test]
    fn burst_ends_when_few_pods_are_left() {
        let node = StartingPods::default();
        let mut pods: Vec<_> = (0..=BURST_PODS).map(|_| node.add()).collect();
        assert!(pods[0].is_in_burst());
        pods.pop();
        assert!(!pods[0].is_in_burst());
    }
}
