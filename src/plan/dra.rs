//! Dynamic resource allocation: the rules that the scheduler, the controllers, authorization and the node share.
//!
//! - `claims`: the ResourceClaims of a pod, and their allocations and reservations.
//! - `prepared`: the claims that a node has prepared, and the devices of each container.
//! - `taints`: device taints, tolerations and DeviceTaintRules.

pub mod claims;
pub mod prepared;
pub mod taints;

/// Protects an allocated ResourceClaim from deletion. The scheduler adds it and the claim controller removes it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// On a generated ResourceClaim: the name of its entry in the pod's `spec.resourceClaims`.
pub const POD_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// Marks the ResourceClaim that the scheduler generates for the extended resources of a pod.
pub const EXTENDED_RESOURCE_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// Followed by the name of a DeviceClass, this is the implicit extended resource of that class.
pub const CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
