//! Graceful shutdown of a machine: pods end in the order of their priorities, lowest first, within one grace for all.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use super::observed::Observed;
use super::status;
use shoal_model::Timestamp;

/// Reason of a pod that has ended with its machine, as kubelet reports it.
pub const TERMINATED: &str = "Terminated";
/// Its message.
pub const TERMINATED_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// Groups pods by their priority, in the order in which the groups end.
pub fn stages<T>(pods: impl IntoIterator<Item = (i32, T)>) -> Vec<Vec<T>> {
    let mut stages: BTreeMap<i32, Vec<T>> = BTreeMap::new();
    for (priority, pod) in pods {
        stages.entry(priority).or_default().push(pod);
    }
    stages.into_values().collect()
}

/// The grace of the next of `stages_left` stages: an equal share, so that what one does not use goes to the later ones.
pub fn share(time_left: Duration, stages_left: usize) -> Duration {
    time_left / u32::try_from(stages_left.max(1)).unwrap_or(u32::MAX)
}

impl Observed {
    /// Whether the pod runs on until its stage even where it is deleted: a node that is not ready has all its pods evicted at once.
    pub(super) fn awaits_its_stage(&self) -> bool {
        self.shutting_down && self.shutdown_by.is_none() && self.ending_since.is_none() && self.any_running()
    }

    /// The pod was taken after the shutdown had begun, and belongs to no stage.
    pub fn arrived_during_shutdown(&mut self, pod: &Pod, now: Timestamp) {
        if self.any_running() {
            self.shutdown_by = Some(now + super::containers::grace(pod));
        } else if !status::is_terminal(pod, self) {
            self.refused =
                Some(("NodeShutdown".to_owned(), "Pod was rejected as the node is shutting down.".to_owned()));
        }
    }
}
