//! The reasons for which a node delays a pod, as its status and the log show them.

/// Why a node neither starts a pod nor mounts its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartWait {
    /// The cluster has not confirmed that the pod still belongs to this node.
    Confirmation,
    /// The taint tells the cluster that the machine is off, so the pod can be replaced at any moment.
    OutOfService,
    /// The node keeps the containers of a lost store, which may use the same data.
    Restore,
    /// A pod that is terminating or deleted may still write to the same data.
    Predecessor,
}

impl StartWait {
    /// The reason in the status of a waiting container.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Confirmation => "AwaitingConfirmation",
            Self::OutOfService => "NodeOutOfService",
            Self::Restore => "AwaitingRestore",
            Self::Predecessor => "AwaitingPredecessor",
        }
    }

    /// The message beside [`Self::reason`].
    pub fn message(self) -> &'static str {
        match self {
            Self::Confirmation => "the cluster has not yet confirmed that the pod still belongs to this node",
            Self::OutOfService => "the node has the taint node.kubernetes.io/out-of-service",
            Self::Predecessor => "a pod that is terminating or deleted may still write to the same volume",
            Self::Restore => {
                "the node keeps the containers of its former store for up to an hour and starts no other pod; run \
                 `shoal restore FILE`, or discard them and their emptyDir volumes with `sudo shoal down` and start \
                 the node again"
            }
        }
    }
}
