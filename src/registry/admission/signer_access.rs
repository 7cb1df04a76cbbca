//! `ClusterTrustBundleAttest`, and the permission to sign a PodCertificateRequest. Both are verbs on a signer's name.

use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;

use super::approval::CertificateApproval;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::Timestamp;

/// How far the `notBefore` of a new certificate may be from the server's time.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(5);

/// Requires the verb `attest` on the signer of a ClusterTrustBundle.
pub struct ClusterTrustBundleAttest(pub CertificateApproval);

#[async_trait]
impl Admission for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::CLUSTER_TRUST_BUNDLES) || request.updates(id::CLUSTER_TRUST_BUNDLES)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, bundle: &Value) -> Result<(), Status> {
        let signer = text(bundle, "/spec/signerName");
        // Labels select the bundles that pods trust. Finalizers and owner references need no permission.
        let is_unchanged = |old: &Value| {
            ["/spec", "/metadata/labels", "/metadata/annotations"].iter().all(|part| at(old, part) == at(bundle, part))
        };
        let is_exempt = signer.is_empty() || request.old.is_some_and(is_unchanged);
        if is_exempt || self.0.allows(request.identity, "attest", signer).await {
            return Ok(());
        }
        Err(request.forbidden(bundle, &format!("user not permitted to attest for signerName {signer:?}")))
    }
}

/// Requires the verb `sign` to change the status of a PodCertificateRequest, and a certificate that starts now.
/// Kubernetes checks both in its strategy, so the response is 422.
pub struct PodCertificateSigning(pub CertificateApproval);

#[async_trait]
impl Admission for PodCertificateSigning {
    fn name(&self) -> &'static str {
        "PodCertificateSigning"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == id::POD_CERTIFICATE_REQUESTS
            && request.operation == Operation::Update
            && request.subresource == Some("status")
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if request.old.is_some_and(|old| at(old, "/status") == at(object, "/status")) {
            return Ok(());
        }
        let now = request.clock.now();
        let is_skewed = |time: Timestamp| time.since(now).max(now.since(time)) >= MAX_CLOCK_SKEW;
        let signer = text(object, "/spec/signerName");
        let cause = if Timestamp::parse(text(object, "/status/notBefore")).is_some_and(is_skewed) {
            let detail = "must be set to within 5 minutes of kube-apiserver's current time";
            Cause::invalid("status.notBefore", at(object, "/status/notBefore"), detail)
        } else if self.0.allows(request.identity, "sign", signer).await {
            return Ok(());
        } else {
            let detail = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", request.identity.user);
            Cause::forbidden("spec.signerName", &detail)
        };
        Err(Status::invalid(request.resource.id.group, request.resource.kind, request.name, vec![cause]))
    }
}
