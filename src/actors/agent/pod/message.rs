//! The messages of a pod's supervisor.

use std::sync::Arc;
use std::time::Duration;

use ractor::RpcReplyPort;

use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::cluster::fencing::PodPermission;
use shoal_plan::cluster::pressure::Candidate;
use shoal_plan::pod::resize::allocation::PodAllocation;
use shoal_plan::pod::start_permission::StartWait;
use shoal_plan::pod::{ActionOutcome, PodAction, Terminated};
use shoal_runtime::PodAddresses;

/// A message to a pod's supervisor.
pub enum PodMessage {
    /// A newer version of the pod.
    Changed(Arc<Object>),
    /// The node has evaluated a resize in this version of the pod. Without an allocation, it has granted the spec.
    Allocated(Arc<Object>, Option<Arc<PodAllocation>>),
    /// The pod object is gone.
    Gone,
    /// A config map or secret of the pod's namespace has changed; `None`: any may have.
    Refresh(Option<ObjectKey>),
    /// Devices of the node have appeared, changed their health or become free.
    DevicesChanged,
    /// The health of the devices of the pod's ResourceClaims.
    ClaimHealth(shoal_plan::pod::dynamic_resources::ClaimHealth),
    /// An action has ended.
    Finished(Box<(PodAction, ActionOutcome)>),
    /// A repeated probe is about to finish; its last run began at this time.
    Repeated(Box<PodAction>, Timestamp),
    /// The network is attached.
    Attached(PodAddresses),
    /// A container was lost with the pod's sandbox.
    Lost {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
    },
    /// A container has ended.
    Exited {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// How.
        end: Terminated,
    },
    /// What the node may do with the pod has changed.
    Fence(PodPermission),
    /// The pod waits for something else now, or may start.
    StartWait(Option<StartWait>),
    /// Asks how much of the node's disk the pod takes; unanswered where it cannot be measured, or is leaving already.
    Measure(RpcReplyPort<Candidate>),
    /// The pod has to leave the node, and why.
    Evict(String),
    /// The machine shuts down: the pod has to end within this time.
    ShutDown(Duration),
    /// One of the supervisor's tasks panicked, with this message.
    Panicked(String),
    /// It is time to look again.
    Wake,
    /// The status may be written now.
    Flush,
    /// A status write has ended: the revision it made, or whether the pod is gone.
    Written(Result<Option<Revision>, WriteFailure>),
}

/// Why a status could not be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteFailure {
    /// The pod object is gone, or is another one of the same name.
    Gone,
    /// It has a newer version.
    Conflict,
    /// Anything else; tried again.
    Other(String),
}
