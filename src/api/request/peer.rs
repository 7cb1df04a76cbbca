//! The other end of a connection.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};

use shoal_model::{NodeId, Timestamp};
use shoal_registry::identity::Identity;

/// Where a connection comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionOrigin {
    /// The client's address. For logs and limits only: where another node passed the connection on, that node says so.
    pub address: SocketAddr,
    /// The node that passed it on.
    pub via: Option<NodeId>,
}

/// What is known of the other end of a connection.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// From a client certificate that the cluster's CA signed.
    pub certified: Option<Identity>,
    /// When that certificate expires.
    pub expires: Option<Timestamp>,
    /// Where it is; `None` inside the process.
    pub client: Option<ConnectionOrigin>,
    /// What ends its connection; `None` where only the end of the process does.
    pub until: Option<CancellationToken>,
    /// Set if `until` belongs to one request. It cancels `until` once the request and its session have dropped it.
    pub until_guard: Option<Arc<DropGuard>>,
    /// Cancelled when a graceful shutdown closes its connection; `None` inside the process.
    pub closing: Option<CancellationToken>,
}

impl Peer {
    /// A caller inside the process.
    pub fn local(identity: Identity) -> Self {
        Self { certified: Some(identity), ..Self::default() }
    }

    /// Whether no other node is between it and this one.
    pub fn is_direct(&self) -> bool {
        self.client.as_ref().is_none_or(|client| client.via.is_none())
    }

    /// Whether what is sent to it crosses no wire.
    pub fn is_near(&self) -> bool {
        self.is_direct() && self.client.as_ref().is_none_or(|client| client.address.ip().is_loopback())
    }
}
