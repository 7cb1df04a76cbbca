//! `CertificateApproval`: who approves a request for a certificate may do so for its signer.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::authorization_webhook::AuthorizationWebhook;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::authz::{ALL_FIELDS, Named, RequestAttributes};
use crate::identity::{Identity, MASTERS};
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::rights::Rights;
use shoal_view::ObjectCache;

const GROUP: &str = "certificates.k8s.io";

/// See the module.
#[derive(Clone)]
pub struct CertificateApproval {
    /// The roles and bindings as they are.
    pub objects: Arc<ObjectCache>,
    /// Consulted if RBAC does not allow the signer.
    pub webhook: AuthorizationWebhook,
}

#[async_trait]
impl Admission for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation == Operation::Update
            && request.resource.id == id::CERTIFICATE_SIGNING_REQUESTS
            && matches!(request.subresource, Some("approval" | "status"))
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let verb = if request.subresource == Some("approval") { "approve" } else { "sign" };
        let identity = request.identity;
        let signer = text(request.old.unwrap_or(object), "/spec/signerName");
        // `CertificateSigning` in Kubernetes ignores a status update that changes only metadata.
        let is_unchanged = |old: &Value| at(old, "/status") == at(object, "/status");
        let signs_nothing = verb == "sign" && request.old.is_some_and(is_unchanged);
        if signs_nothing || self.allows(identity, verb, signer).await {
            return Ok(());
        }
        let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
        Err(request.forbidden(object, &why))
    }
}

impl CertificateApproval {
    /// Whether `identity` may use `verb` on `signer`, or on all signers of its domain.
    pub(super) async fn allows(&self, identity: &Identity, verb: &str, signer: &str) -> bool {
        if identity.is_controller() || identity.is_in(MASTERS) {
            return true;
        }
        let rights = self.objects.snapshot().projection::<Rights>();
        let domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
        let actions = [signer, domain.as_str()].map(|name| {
            let plural = "signers";
            let named = Named { group: GROUP, plural, subresource: "", namespace: "", name, fields: &ALL_FIELDS };
            RequestAttributes { identity, verb, path: "", object: Some(named) }
        });
        if actions.iter().any(|action| rights.allow(&identity.user, identity.each_group(), action.access())) {
            return true;
        }
        for action in &actions {
            if self.webhook.allows(action).await {
                return true;
            }
        }
        false
    }
}
