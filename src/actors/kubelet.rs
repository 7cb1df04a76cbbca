//! A node's kubelet port, with `shoal_api::kubelet` as its request path.
//!
//! - `certificate`: obtains and renews the serving certificate.
//! - `issuer`: signs it, on a voter.

pub mod certificate;
pub mod issuer;

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;

use crate::cluster::commands::kubelet::KubeletReviewCalls;
use crate::settings::NodeSettings;
use shoal_api::kubelet::access::{ClientCredential, KubeletAccess, KubeletReviewer, KubeletVerdict, NodeSubresource};
use shoal_api::server::listen::kubelet::KubeletListener;
use shoal_kube::status::Status;
use shoal_mesh::address::Rejection;
use shoal_mesh::router::Handler;
use shoal_model::NodeId;

/// Binds the port on the API's address. `None` if the port is disabled or cannot be bound; the node runs without it.
pub async fn bind(settings: &NodeSettings) -> Option<Arc<KubeletListener>> {
    if settings.agent.kubelet_port == 0 {
        return None;
    }
    let address = SocketAddr::new(settings.listen.ip(), settings.agent.kubelet_port);
    match KubeletListener::bind(address).await {
        Ok(listener) => Some(Arc::new(listener)),
        Err(error) => {
            tracing::warn!(
                %address,
                %error,
                "failed to listen on the kubelet port, so this node cannot be scraped directly; set agent.kubelet_port \
                 to a free port, or to 0"
            );
            None
        }
    }
}

/// Reviews requests on a node with a replica: its own, and those that workers send.
#[derive(Clone)]
pub struct ReplicaReviews {
    pub node: String,
    pub reviewer: Arc<KubeletReviewer>,
}

#[async_trait]
impl KubeletAccess for ReplicaReviews {
    async fn review(&self, credential: &ClientCredential, page: NodeSubresource) -> Result<KubeletVerdict, Status> {
        Ok(self.reviewer.review(&self.node, credential, page).await)
    }
}

#[async_trait]
impl Handler<KubeletReviewCalls> for ReplicaReviews {
    async fn handle(
        &self,
        from: &NodeId,
        (credential, page): (ClientCredential, NodeSubresource),
    ) -> Result<KubeletVerdict, Rejection> {
        Ok(self.reviewer.review(&from.0, &credential, page).await)
    }
}
