//! The roster's record of a resize that waits for resources.

use std::sync::Arc;

use shoal_kube::object::Object;
use shoal_model::Revision;
use shoal_plan::pod::resize::allocation::PodAllocation;

/// A resize that is not granted.
pub struct WaitingResize {
    /// The resources that the pod keeps meanwhile.
    pub allocation: Arc<PodAllocation>,
    /// The pod with those resources in its spec.
    pub allocated: Arc<Object>,
    /// The revision at which the wait began.
    pub since: Revision,
}
