//! What a pod's supervisor remembers of a resize, and the cgroup values that it requests from the runtime.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodCondition, ResourceRequirements};

use crate::pod::backoff::Backoff;
pub use shoal_node::pod::{CgroupSize, ResizeTarget};

/// The condition of a pod whose desired resources are not allocated.
pub const PENDING: &str = "PodResizePending";
/// The condition of a pod whose containers do not have the allocated resources yet.
pub const IN_PROGRESS: &str = "PodResizeInProgress";
/// The reason of [`PENDING`] if other pods hold the resources.
pub const DEFERRED: &str = "Deferred";
/// The reason of [`PENDING`] if the node is too small.
pub const INFEASIBLE: &str = "Infeasible";

/// The resize of one pod. The default is a pod whose desired, allocated and actual resources are equal.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResizeState {
    /// Why the desired resources are not allocated.
    pub pending: Option<PendingResize>,
    /// The allocation that is being applied.
    pub progress: Option<ResizeProgress>,
    /// The attempt and the actual resources of the containers that were created before the current allocation.
    pub actual: BTreeMap<String, (u32, ResourceRequirements)>,
    /// For each entry of `actual`, the pod-level resources from which that container has inherited its limits.
    pub inherited_from: BTreeMap<String, Option<ResourceRequirements>>,
    /// Set if an earlier release started the pod without its pod-level resources. They are then never allocated.
    pub ignores_pod_level: bool,
}

/// A resize that the node has not granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingResize {
    /// [`DEFERRED`] or [`INFEASIBLE`].
    pub reason: &'static str,
    /// The resource that is short.
    pub message: String,
    /// The generation of the pod that was evaluated.
    pub generation: i64,
}

/// A granted resize.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResizeProgress {
    /// The generation of the pod that was granted.
    pub generation: i64,
    /// Set while a restarted node only verifies the cgroups. That causes no condition and no event unless it fails.
    pub is_silent: bool,
    /// The values that the runtime applied last.
    pub applied: Option<ResizeTarget>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// The delay before the next attempt.
    pub backoff: Backoff,
}

/// A condition in the pod's stored status.
pub fn stored_condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == name)
}

/// Whether a pod of this generation can have been resized. Every resize raises the generation.
pub fn may_be_resized(generation: Option<i64>) -> bool {
    generation > Some(1)
}
