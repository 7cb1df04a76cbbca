//! The endpoint for nodes that want to join: any member passes their requests on to the cluster's authority.

use std::net::SocketAddr;
use std::sync::OnceLock;

use async_trait::async_trait;
use bytes::Bytes;

use super::authority_client::{AuthorityClient, AuthorityRequest, AuthorityResponse};
use shoal_mesh::address::{CallError, Rejection};
use shoal_mesh::join::{JoinAnswer, JoinDoor, JoinRefusal, JoinRequest, decode, encode};
use shoal_registry::audit::AuditLog;
use shoal_registry::identity::Identity;

/// The endpoint; it refuses everybody until the node has a client of the authority.
#[derive(Default)]
pub struct JoinEndpoint {
    authority_client: OnceLock<AuthorityClient>,
    audit: OnceLock<AuditLog>,
}

impl JoinEndpoint {
    /// Opens it.
    pub fn open(&self, authority_client: AuthorityClient, audit: AuditLog) {
        let _ = self.audit.set(audit);
        let _ = self.authority_client.set(authority_client);
    }

    async fn forward(&self, from: SocketAddr, request: Bytes) -> Bytes {
        let refused = |reason| encode(&JoinAnswer::Refused { reason }).unwrap_or_default().into();
        let Some(authority_client) = self.authority_client.get() else { return refused(JoinRefusal::Busy) };
        match authority_client.ask(AuthorityRequest::Join(with_source(request, from))).await {
            Ok(AuthorityResponse::Joined(answer)) => answer,
            Ok(_) => refused(JoinRefusal::Unknown),
            Err(CallError::Refused(Rejection::Busy)) => refused(JoinRefusal::Busy),
            Err(failure) => {
                tracing::warn!(%from, %failure, "failed to forward a join request to the leader");
                refused(JoinRefusal::NoQuorum)
            }
        }
    }
}

#[async_trait]
impl JoinDoor for JoinEndpoint {
    async fn join(&self, from: SocketAddr, request: Bytes) -> Bytes {
        let begin =
            |log: &AuditLog| log.begin_operation(&Identity::anonymous(), "post", "/shoal/v1/join", &[from.ip()]);
        let record = self.audit.get().map(begin).unwrap_or_default();
        if let Some(Ok(joining)) = record.is_enabled().then(|| decode::<JoinRequest>(&request)) {
            record.annotations().add("audit.shoal.dev/node", &*joining.name.0);
            record.annotations().add("audit.shoal.dev/token-id", joining.token.id.as_str());
        }
        let answer = self.forward(from, request).await;
        match record.is_enabled().then(|| decode::<JoinAnswer>(&answer)) {
            Some(Ok(JoinAnswer::Admitted(_))) => record.set_outcome(200, None),
            Some(Ok(JoinAnswer::CheckTunnel { .. })) => record.set_outcome(202, None),
            Some(Ok(JoinAnswer::Refused { reason })) => {
                record.annotations().add("audit.shoal.dev/refusal", reason.to_string());
                record.set_outcome(403, None);
            }
            Some(Err(_)) | None => record.set_outcome(500, None),
        }
        answer
    }
}

/// Adds the source address to a request for a WireGuard check. Other requests stay as they are, because they may have fields
/// that only the leader knows.
fn with_source(bytes: Bytes, from: SocketAddr) -> Bytes {
    let Ok(mut request) = decode::<JoinRequest>(&bytes) else { return bytes };
    let Some(check) = &mut request.tunnel_check else { return bytes };
    check.observed = Some(from.ip().to_canonical());
    encode(&request).map_or(bytes, Bytes::from)
}
