//! `CertificateSubjectRestriction`: rejects requests for client certificates in the group `system:masters`.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use crate::identity::MASTERS;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// The admission plugin. The signer repeats the check, for requests that were stored without it.
pub struct CertificateSubjectRestriction;

#[async_trait]
impl Admission for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::CERTIFICATE_SIGNING_REQUESTS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if text(object, "/spec/signerName") != CLIENT_SIGNER {
            return Ok(());
        }
        let reason = match requests_masters(text(object, "/spec/request")) {
            Some(false) => return Ok(()),
            Some(true) => format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed"),
            None => "failed to parse CSR".to_owned(),
        };
        Err(request.forbidden(object, &reason))
    }
}

/// `None` if `encoded` is not a PEM certificate request in base64.
fn requests_masters(encoded: &str) -> Option<bool> {
    let pem = STANDARD.decode(encoded).ok()?;
    let (_, block) = x509_parser::pem::parse_x509_pem(&pem).ok()?;
    let (_, parsed) = X509CertificationRequest::from_der(&block.contents).ok()?;
    let mut groups = parsed.certification_request_info.subject.iter_organization();
    Some(groups.any(|group| group.as_str().is_ok_and(|group| group == MASTERS)))
}
