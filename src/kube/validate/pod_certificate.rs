//! Validation of the spec of a PodCertificateRequest and of the `podCertificate` source of a projected volume.

pub(crate) mod status;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_SIG_ED25519};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{names, syntax};

/// The fields of a `podCertificate` source that name a file.
pub(crate) const PATHS: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];
/// Kubernetes also has `ECDSAP521`, which `ring` can neither generate nor verify.
const KEY_TYPES: &[&str] = &["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ED25519"];
const MIN_LIFETIME_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * 3600;
const MAX_REQUEST_BYTES: usize = 10 * 1024;
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;
const MAX_UID_BYTES: usize = 128;

pub(crate) fn request(object: &Field, found: &mut Causes) {
    let spec = object.get("spec");
    let signer = spec.get("signerName");
    names::signer(&signer, found);
    user_annotations(&spec.get("unverifiedUserAnnotations"), found);
    for (name, uid) in [("podName", "podUID"), ("serviceAccountName", "serviceAccountUID"), ("nodeName", "nodeUID")] {
        found.syntax(&spec.get(name), syntax::subdomain_name);
        let uid = spec.get(uid);
        if uid.is_empty() {
            found.invalid(&uid, "must not be empty");
        }
        found.limit(&uid, Limit::Bytes(MAX_UID_BYTES));
    }
    let lifetime = spec.get("maxExpirationSeconds");
    let max = max_lifetime_seconds(signer.text());
    if lifetime.int().is_none_or(|seconds| !(MIN_LIFETIME_SECONDS..=max).contains(&seconds)) {
        found.invalid(&lifetime, &format!("must be in the range [{MIN_LIFETIME_SECONDS}, {max}]"));
    }
    stub_request(&spec.get("stubPKCS10Request"), found);
}

pub(crate) fn projection(source: &Field, found: &mut Causes) {
    let signer = source.get("signerName");
    names::signer(&signer, found);
    user_annotations(&source.get("userAnnotations"), found);
    found.limit(&source.get("keyType"), Limit::MustBe(KEY_TYPES));
    let lifetime = source.get("maxExpirationSeconds");
    let max = max_lifetime_seconds(signer.text());
    if lifetime.int().is_some_and(|seconds| seconds < MIN_LIFETIME_SECONDS) {
        found.invalid(&lifetime, &format!("if provided, maxExpirationSeconds must be >= {MIN_LIFETIME_SECONDS}"));
    } else if lifetime.int().is_some_and(|seconds| seconds > max) {
        found.invalid(&lifetime, &format!("if provided, maxExpirationSeconds must be <= {max}"));
    }
    for name in PATHS {
        found.limit(&source.get(name), Limit::Text(syntax::volume_path));
    }
    if PATHS.iter().all(|name| source.get(name).is_empty()) {
        found.required(source, "specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
}

fn max_lifetime_seconds(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();
    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { DAY_SECONDS } else { 91 * DAY_SECONDS }
}

fn user_annotations(annotations: &Field, found: &mut Causes) {
    let mut bytes = 0;
    for (key, value) in annotations.entries() {
        bytes += key.len() + value.text().len();
        found.syntax_of(annotations, &key.to_lowercase(), syntax::qualified_name);
        if !key.contains('/') {
            found.invalid_as(annotations, key, "must be a domain-prefixed key (such as \"acme.io/foo\")");
        }
    }
    if bytes > MAX_ANNOTATION_BYTES {
        found.too_long(annotations, MAX_ANNOTATION_BYTES);
    }
}

/// The signature of the request proves that the node has the private key.
fn stub_request(field: &Field, found: &mut Causes) {
    if field.is_empty() {
        return found.required(field, "");
    }
    let der = STANDARD.decode(field.text()).unwrap_or_default();
    if der.len() > MAX_REQUEST_BYTES {
        return found.too_long(field, MAX_REQUEST_BYTES);
    }
    let Ok((_, request)) = X509CertificationRequest::from_der(&der) else {
        return found.invalid_unshown(field, "must be a valid PKCS#10 CSR");
    };
    if let Some(error) = key_error(&request.certification_request_info.subject_pki) {
        found.invalid_unshown(field, error);
    } else if request.verify_signature().is_err() {
        found.invalid_unshown(field, "invalid signature");
    }
}

fn key_error(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static str> {
    match key.parsed() {
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => None,
        Ok(PublicKey::RSA(rsa)) => {
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            (bits != 3072 && bits != 4096).then_some("RSA keys must have modulus size 3072 or 4096")
        }
        Ok(PublicKey::EC(_)) => {
            let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
            let is_supported = curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384);
            (!is_supported).then_some("elliptic public keys must use curve P256 or P384")
        }
        _ => Some("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    }
}
