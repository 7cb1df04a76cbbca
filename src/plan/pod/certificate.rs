//! The state of one `podCertificate` source of a projected volume, from its first request through each refresh.
//!
//! The node saves a new key before it creates the PodCertificateRequest, whose name follows from the key. Creating the
//! request can therefore be repeated after a timeout, a restart or a deletion. A certificate stays in the volume until
//! its successor is issued, even if it expires.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Command;
use shoal_kube::json::{at, text};
use shoal_kube::pem;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};

/// Spreads the refreshes of certificates that were issued together, as the kubelet does.
const MAX_JITTER_SECONDS: u32 = 300;
/// A refresh that takes longer is reported as overdue.
const OVERDUE_AFTER: Duration = Duration::from_mins(10);
/// The interval of attempts while a refresh is incomplete.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// The state of a source. It contains private keys, so it must not be logged or written to disk.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateState {
    issued: Option<IssuedCertificate>,
    pending: Option<PendingCertificate>,
    /// The reasons of the events since the last certificate was issued.
    reported: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct IssuedCertificate {
    key_pem: String,
    chain_pem: String,
    refresh_at: Timestamp,
    not_after: Timestamp,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PendingCertificate {
    name: String,
    key_pem: String,
    /// The PKCS#10 request, in base64.
    request: String,
    /// The message of a denial or failure.
    rejection: Option<String>,
}

/// The next step of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateStep {
    /// Nothing, until the request changes or [`CertificateState::next_check`].
    Wait,
    /// Generate a key, pass it to [`CertificateState::begin`], save the state, and create the request.
    GenerateKey,
    /// Create the request of the saved key.
    CreateRequest,
}

/// The reason and the message of a warning event.
pub type CertificateWarning = (&'static str, String);

/// The identities that a request names beside the pod.
#[derive(Debug, Clone, Copy)]
pub struct RequestIdentities<'a> {
    pub node_name: &'a str,
    pub node_uid: &'a str,
    pub account_uid: &'a str,
}

impl CertificateState {
    /// The key of the PodCertificateRequest that the source waits for.
    pub fn request_key(&self, namespace: &str) -> Option<ObjectKey> {
        self.pending.as_ref().map(|pending| ObjectKey::new(id::POD_CERTIFICATE_REQUESTS, namespace, &pending.name))
    }

    /// Takes in the object at [`Self::request_key`], if it exists. Returns the next step and the new warnings.
    pub fn observe(&mut self, request: Option<&Value>, now: Timestamp) -> (CertificateStep, Vec<CertificateWarning>) {
        let mut warnings: Vec<_> = request.and_then(|request| self.take_response(request)).into_iter().collect();
        if let Some(issued) = &self.issued {
            if now > issued.refresh_at + OVERDUE_AFTER {
                warnings.push(("CertificateOverdueForRefresh", "PodCertificate refresh overdue".to_owned()));
            }
            if now > issued.not_after {
                warnings.push(("CertificateExpired", "PodCertificate expired".to_owned()));
            }
        }
        warnings.retain(|(reason, _)| self.reported.insert((*reason).to_owned()));
        let is_fresh = self.issued.as_ref().is_some_and(|issued| now < issued.refresh_at);
        let step = match &self.pending {
            None if is_fresh => CertificateStep::Wait,
            Some(_) if request.is_some() => CertificateStep::Wait,
            Some(pending) if pending.rejection.is_none() => CertificateStep::CreateRequest,
            // Deleting a rejected request, which the cleaner does eventually, starts a new attempt.
            _ => CertificateStep::GenerateKey,
        };
        (step, warnings)
    }

    /// Starts an attempt with a new key and its PKCS#10 `request` in base64.
    pub fn begin(&mut self, pod_uid: &str, key_pem: String, request: String) {
        let name = format!("{pod_uid}-{:08x}", crc32fast::hash(request.as_bytes()));
        self.pending = Some(PendingCertificate { name, key_pem, request, rejection: None });
    }

    /// The command that creates the pending request.
    pub fn create_request(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        identities: RequestIdentities<'_>,
    ) -> Option<Command> {
        let pending = self.pending.as_ref()?;
        let metadata = &pod.metadata;
        let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid });
        let body = json!({
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "PodCertificateRequest",
            "metadata": { "name": pending.name, "ownerReferences": [owner] },
            "spec": {
                "signerName": source.signer_name,
                "podName": metadata.name,
                "podUID": metadata.uid,
                "serviceAccountName": pod.spec.as_ref()?.service_account_name,
                "serviceAccountUID": identities.account_uid,
                "nodeName": identities.node_name,
                "nodeUID": identities.node_uid,
                "maxExpirationSeconds": source.max_expiration_seconds,
                "stubPKCS10Request": pending.request,
                "unverifiedUserAnnotations": source.user_annotations,
            },
        });
        Some(Command::Create { resource: id::POD_CERTIFICATE_REQUESTS, namespace: metadata.namespace.clone()?, body })
    }

    /// The paths and contents of the source's files.
    ///
    /// # Errors
    /// Why there is no certificate yet.
    pub fn files(&self, source: &PodCertificateProjection) -> Result<Vec<(String, String)>, String> {
        let Some(IssuedCertificate { key_pem, chain_pem, .. }) = &self.issued else {
            let rejection = self.pending.as_ref().and_then(|pending| pending.rejection.clone());
            return Err(rejection.unwrap_or_else(|| {
                format!("credential bundle is not issued yet; waiting for the signer {}", source.signer_name)
            }));
        };
        let files = [
            (&source.credential_bundle_path, format!("{key_pem}{chain_pem}")),
            (&source.key_path, key_pem.clone()),
            (&source.certificate_chain_path, chain_pem.clone()),
        ];
        Ok(files.into_iter().filter_map(|(path, content)| Some((path.clone()?, content))).collect())
    }

    /// When to call [`Self::observe`] again if the request does not change.
    pub fn next_check(&self, now: Timestamp) -> Timestamp {
        let refresh_at = self.issued.as_ref().map(|issued| issued.refresh_at);
        refresh_at.filter(|at| *at > now).unwrap_or(now + RETRY_AFTER)
    }

    /// Adopts an issued certificate, or returns the warning about a rejection.
    fn take_response(&mut self, request: &Value) -> Option<CertificateWarning> {
        // A client may have deleted the request and created another one with its name.
        let mut pending =
            self.pending.take().filter(|pending| text(request, "/spec/stubPKCS10Request") == pending.request)?;
        let condition = at(request, "/status/conditions/0");
        let outcome = match text(condition, "/type") {
            "Issued" => {
                let time = |pointer| Timestamp::parse(text(request, pointer)).unwrap_or_default();
                let jitter = crc32fast::hash(pending.name.as_bytes()) % MAX_JITTER_SECONDS;
                self.issued = Some(IssuedCertificate {
                    key_pem: pending.key_pem,
                    chain_pem: pem::certificates(text(request, "/status/certificateChain")).concat(),
                    refresh_at: time("/status/beginRefreshAt") + Duration::from_secs(jitter.into()),
                    not_after: time("/status/notAfter"),
                });
                self.reported.clear();
                return None;
            }
            "Denied" => Some(("Denied", "was denied")),
            "Failed" => Some(("Failed", "failed")),
            _ => None,
        };
        let warning = outcome.map(|(reason, verb)| {
            let name = format!("{}/{}", text(request, "/metadata/namespace"), pending.name);
            let detail = format!("reason={:?}, message={:?}", text(condition, "/reason"), text(condition, "/message"));
            (reason, format!("PodCertificateRequest {name} {verb}, {detail}"))
        });
        pending.rejection = warning.as_ref().map(|(_, message)| message.clone());
        self.pending = Some(pending);
        warning
    }
}

/// Whether `key` is that of a PodCertificateRequest that the node did not create for this pod.
pub fn is_request_of_another_pod(key: &ObjectKey, pod_uid: &str) -> bool {
    key.is(id::POD_CERTIFICATE_REQUESTS) && !key.name.starts_with(pod_uid)
}
