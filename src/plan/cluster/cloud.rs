//! Cloud provider interface: what the cluster leaves to the service, node and route controllers of a cloud controller manager.
//!
//! As in Kubernetes since 1.31, a cloud's controllers run outside of the control plane and act through the API.

/// Keeps pods off a new node until the cloud's node controller has initialised it.
pub const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// Annotation by which a node tells that controller which addresses it uses.
pub const PROVIDED_ADDRESSES: &str = "alpha.kubernetes.io/provided-node-ip";

/// Who provides load balancers, node addresses and routes to pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CloudProvider {
    /// The cluster itself, on bare metal.
    #[default]
    BuiltIn,
    /// A cloud controller manager initialises nodes, owns their addresses and serves load balancers without a class.
    External,
    /// It also routes each node's pod range in the cloud's network, so that nodes make no routes and no tunnel.
    ExternalWithRoutes,
}

impl CloudProvider {
    /// Whether there is a cloud controller manager.
    pub fn is_external(self) -> bool {
        self != Self::BuiltIn
    }
}
