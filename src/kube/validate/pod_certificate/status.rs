//! Validation of a signer's response in the status of a PodCertificateRequest.
//!
//! The rule that needs the clock, that `notBefore` is close to the present, is in `registry::admission::signer_access`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::pem::CERTIFICATE;
use crate::validate::amounts;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use shoal_model::Timestamp;

const OUTCOMES: &[&str] = &["Issued", "Denied", "Failed"];
const MAX_CHAIN_BYTES: usize = 100 * 1024;
const MIN_LIFETIME_SECONDS: i64 = 3600;
/// The minimum distance of `beginRefreshAt` from both ends of the certificate's validity.
const REFRESH_MARGIN_SECONDS: i64 = 600;
const OMITTED: &str = "<value omitted>";

pub(crate) fn change(old: &Field, new: &Field, found: &mut Causes) {
    let before = old.get("status");
    let status = new.get("status");
    let known = found.len();
    conditions(&status.get("conditions"), found);
    if found.len() > known || before.value() == status.value() {
        return;
    }
    if outcome(&before).is_some() {
        return found.invalid_unshown(&status, "immutable after PodCertificateRequest is issued, denied, or failed");
    }
    match outcome(&status) {
        Some("Issued") => issued(&old.get("spec"), &status, found),
        Some(_) if status.entries().any(|(name, _)| name != "conditions") => found.invalid_unshown(
            &status,
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        ),
        None if !status.is_empty() => found
            .invalid_unshown(&status, r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#),
        _ => {}
    }
}

fn conditions(conditions: &Field, found: &mut Causes) {
    for (index, condition) in conditions.items().enumerate() {
        let name = condition.get("type");
        found.limit(&name, Limit::MustBe(OUTCOMES));
        found.limit(&condition.get("status"), Limit::MustBe(&["True"]));
        if index > 0 {
            found.invalid(&name, r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#);
        }
    }
    amounts::conditions(conditions, found);
}

fn outcome<'v>(status: &Field<'v, '_>) -> Option<&'v str> {
    status.value().pointer("/conditions/0/type")?.as_str()
}

fn issued(spec: &Field, status: &Field, found: &mut Causes) {
    let chain = status.get("certificateChain");
    if chain.text().len() > MAX_CHAIN_BYTES {
        return found.too_long(&chain, MAX_CHAIN_BYTES);
    }
    match validity(chain.text(), spec.get("stubPKCS10Request").text()) {
        Ok((not_before, not_after)) => times(spec, status, not_before, not_after, found),
        Err(error) => found.invalid_as(&chain, OMITTED, error),
    }
}

/// Checks the chain, and returns the leaf's `NotBefore` and `NotAfter` in Unix seconds.
fn validity(chain: &str, request: &str) -> Result<(i64, i64), &'static str> {
    const NOT_CERTIFICATES: &str = "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";
    let blocks: Vec<Pem> =
        Pem::iter_from_buffer(chain.as_bytes()).collect::<Result<_, _>>().map_err(|_| NOT_CERTIFICATES)?;
    let (leaf, intermediates) =
        blocks.split_first().ok_or("issued certificate chain must contain at least one certificate")?;
    if blocks.iter().any(|block| block.label != CERTIFICATE) {
        return Err(NOT_CERTIFICATES);
    }
    let leaf = leaf.parse_x509().map_err(|_| "leaf certificate does not parse as valid X.509")?;
    if intermediates.iter().any(|block| block.parse_x509().is_err()) {
        return Err("intermediate certificate does not parse as valid X.509");
    }
    check_alternative_names(&leaf)?;
    let request = STANDARD.decode(request).unwrap_or_default();
    let is_for_key = X509CertificationRequest::from_der(&request).is_ok_and(|(_, request)| {
        let requested = &request.certification_request_info.subject_pki;
        requested.algorithm.algorithm == leaf.public_key().algorithm.algorithm
            && requested.subject_public_key.data == leaf.public_key().subject_public_key.data
    });
    if !is_for_key {
        return Err("leaf certificate was not issued to the requested public key");
    }
    Ok((leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp()))
}

fn check_alternative_names(leaf: &X509Certificate<'_>) -> Result<(), &'static str> {
    let extension = leaf.subject_alternative_name().map_err(|_| "leaf certificate does not parse as valid X.509")?;
    extension.iter().flat_map(|extension| &extension.value.general_names).try_for_each(|name| match name {
        GeneralName::DNSName("") => Err("leaf certificate should not contain empty DNSName"),
        GeneralName::DNSName(name) if name.contains("..") => Err("leaf certificate's DNSName should not contain '..'"),
        GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
            Err("leaf certificate's DNSName should not start or end with '.'")
        }
        GeneralName::RFC822Name(address) if !address.trim_matches('@').contains('@') => {
            Err("leaf certificate should not contain invalid EmailAddress")
        }
        _ => Ok(()),
    })
}

fn times(spec: &Field, status: &Field, not_before: i64, not_after: i64, found: &mut Causes) {
    let seconds = |field: &Field| Timestamp::parse(field.text()).map(|time| time.jiff().as_second());
    for (name, expected, encoded) in [("notBefore", not_before, "NotBefore"), ("notAfter", not_after, "NotAfter")] {
        let field = status.get(name);
        if !field.is_set() {
            found.required(&field, "must be present and consistent with the issued certificate");
        } else if seconds(&field) != Some(expected) {
            found.invalid(&field, &format!("must be set to the {encoded} time encoded in the leaf certificate"));
        }
    }
    let chain = status.get("certificateChain");
    let lifetime = not_after.saturating_sub(not_before);
    let max = spec.get("maxExpirationSeconds").int().unwrap_or_default();
    if lifetime < MIN_LIFETIME_SECONDS {
        return found.invalid_as(&chain, lifetime, "leaf certificate lifetime must be >= 1 hour");
    }
    if lifetime > max {
        let detail = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max})");
        return found.invalid_as(&chain, lifetime, &detail);
    }
    let refresh = status.get("beginRefreshAt");
    match seconds(&refresh) {
        None => found.required(&refresh, "must be present and in the range [notbefore+10min, notafter-10min]"),
        Some(at) if at < not_before + REFRESH_MARGIN_SECONDS => {
            found.invalid(&refresh, "must be at least 10 minutes after status.notBefore");
        }
        Some(at) if at > not_after - REFRESH_MARGIN_SECONDS => {
            found.invalid(&refresh, "must be at least 10 minutes before status.notAfter");
        }
        Some(_) => {}
    }
}
