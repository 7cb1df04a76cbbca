//! In-place resize (KEP-1287). A container has three sets of resources:
//!
//! - *Desired*: those in the pod's spec.
//! - *Allocated*: those that the node has granted. `allocation` holds them. The rest of `pod` sees the pod with its
//!   allocated resources in the spec, so new containers start with them.
//! - *Actual*: those in the cgroup of a running container. `actuation` changes them to the allocated ones, and `state`
//!   is its memory.
//!
//! The pod's status is the checkpoint from which a restarted node recovers all three. `accounting` tells quotas and
//! the scheduler how much a pod holds during a resize.

pub mod accounting;
pub mod actuation;
pub mod allocation;
pub mod state;

/// The entry of a Node's `status.declaredFeatures` that marks support for resizing. Kubernetes declares it for the resize
/// of init containers. Nodes of releases without in-place resize declare no feature.
pub const NODE_FEATURE: &str = "InPlacePodVerticalScalingInitContainers";
/// The entry that marks support for resizing `spec.resources`.
pub const POD_LEVEL_FEATURE: &str = "InPlacePodLevelResourcesVerticalScaling";
