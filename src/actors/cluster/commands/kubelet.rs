//! The mesh calls that a node makes for its kubelet port: reviews of requests, and its serving certificate.
//!
//! Both concern the sender, as its certificate names it.

use std::net::IpAddr;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::{Repeat, ask_voter};
use shoal_api::kubelet::access::{ClientCredential, KubeletAccess, KubeletVerdict, NodeSubresource};
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::Class;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;
use shoal_store::Store;

/// Reviews a request to the sender's kubelet port.
pub struct KubeletReviewCalls;

impl Protocol for KubeletReviewCalls {
    const ACTOR: &'static str = "kubelet-reviews";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = (ClientCredential, NodeSubresource);
    type Answer = KubeletVerdict;

    fn senders(_: &Self::Request) -> Senders {
        Senders::Members
    }
}

/// Signs the sender's kubelet serving certificate. The answer is the certificate in PEM, or the reason for none.
pub struct KubeletCertificateCalls;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServingRequest {
    pub csr_pem: String,
    /// The signer leaves out those that the sender may not have.
    pub addresses: Vec<IpAddr>,
}

impl Protocol for KubeletCertificateCalls {
    const ACTOR: &'static str = "kubelet-certificates";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ServingRequest;
    type Answer = Result<String, String>;

    fn senders(_: &ServingRequest) -> Senders {
        Senders::Members
    }
}

/// Makes the calls. A voter of a release without them rejects them, and the next voter is tried.
#[derive(Clone)]
pub struct KubeletClient {
    pub store: Store,
    pub mesh: Mesh,
}

impl KubeletClient {
    /// Returns the certificate in PEM, or the reason for none.
    pub async fn request_certificate(&self, request: ServingRequest) -> Result<String, String> {
        let signed = ask_voter::<KubeletCertificateCalls>(&self.store, &self.mesh, request, Repeat::Freely).await;
        signed.map_err(|status| status.message)?
    }
}

#[async_trait]
impl KubeletAccess for KubeletClient {
    async fn review(&self, credential: &ClientCredential, page: NodeSubresource) -> Result<KubeletVerdict, Status> {
        let request = (credential.clone(), page);
        let verdict = ask_voter::<KubeletReviewCalls>(&self.store, &self.mesh, request, Repeat::Freely).await;
        verdict.map_err(|_| Status::new(Reason::ServiceUnavailable, "failed to review the request: no voter responded"))
    }
}
