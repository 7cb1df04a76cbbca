//! Reads certificates back, and says why one will not do.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::issue::{API_ONLY, Leaf, VOTER_UNIT, issue_time};
use super::{ADMIN, CLOCK_SKEW, Credential, Fingerprint, NODE_PREFIX, NODES_GROUP};
use shoal_model::{NodeId, Timestamp};

/// What a certificate says. Nothing here says that anybody trusts it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    pub(super) leaf: Leaf,
    /// Start, [`CLOCK_SKEW`] before it was made; whole seconds.
    pub not_before: Timestamp,
    /// End; whole seconds.
    pub not_after: Timestamp,
    /// When it was made, to the microsecond: from its serial number, or `not_before` plus [`CLOCK_SKEW`] where the
    /// serial number does not tell. By the clock of whoever signed it.
    pub issued: Timestamp,
    /// Whether it is an authority's.
    pub is_authority: bool,
    /// Its key.
    pub key: Fingerprint,
}

impl Certificate {
    /// Whether it becomes valid only in over an hour, as when it was issued while the clock was ahead.
    pub(super) fn is_postdated(&self, now: Timestamp) -> bool {
        self.not_before.since(now) > std::time::Duration::from_hours(1)
    }

    /// The member of the mesh that it names; `None` where it is not a member's.
    pub fn node(&self) -> Option<NodeId> {
        self.node_at_api().filter(|_| !self.leaf.api_only)
    }

    /// The node that its holder is at the API.
    pub fn node_at_api(&self) -> Option<NodeId> {
        if self.leaf.organization != NODES_GROUP {
            return None;
        }
        let name = self.leaf.common_name.strip_prefix(NODE_PREFIX)?;
        (!name.is_empty()).then(|| NodeId(name.into()))
    }

    /// The user name: the subject's common name.
    pub fn user(&self) -> &str {
        &self.leaf.common_name
    }

    /// The groups: the subject's organizations.
    pub fn groups(&self) -> Vec<String> {
        let all = std::iter::once(&self.leaf.organization).chain(&self.leaf.more_groups);
        all.filter(|group| !group.is_empty()).cloned().collect()
    }

    /// Whether it says that its node votes.
    pub fn votes(&self) -> bool {
        self.leaf.votes && self.node().is_some()
    }

    /// Whether it is an administrator's that an earlier release gave to a node with its join: no node has one any more.
    pub fn came_with_a_join(&self) -> bool {
        self.leaf.common_name.strip_prefix(ADMIN).is_some_and(|rest| rest.starts_with(':'))
    }
}

/// Reads a certificate in DER; the reason where it is none.
pub fn certificate_of(der: &[u8]) -> Result<Certificate, String> {
    let parsed = parse(der)?;
    let validity = parsed.validity();
    let not_before = seconds(validity.not_before.timestamp());
    let not_after = seconds(validity.not_after.timestamp());
    let told = issue_time(parsed.raw_serial()).filter(|at| (not_before..=not_after).contains(at));
    Ok(Certificate {
        leaf: read(&parsed)?,
        not_before,
        not_after,
        issued: told.unwrap_or(not_before + CLOCK_SKEW),
        is_authority: parsed.is_ca(),
        key: fingerprint(parsed.public_key().raw),
    })
}

/// Reads the first certificate of a PEM text; the reason where there is none.
pub fn first_certificate(pem: &str) -> Result<Certificate, String> {
    certificate_of(&first_der(pem)?)
}

/// The first certificate of a PEM text.
pub fn first_der(pem: &str) -> Result<CertificateDer<'static>, String> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| format!("it is not a PEM certificate ({error})"))
}

/// SHA-256 of a `SubjectPublicKeyInfo` in DER.
pub fn fingerprint(key_der: &[u8]) -> Fingerprint {
    let digest = ring::digest::digest(&ring::digest::SHA256, key_der);
    Fingerprint(digest.as_ref().try_into().unwrap_or_default())
}

/// Whether `authority_der` has signed `der`. Says nothing of time or purpose.
pub fn signed_by(der: &[u8], authority_der: &[u8]) -> bool {
    let (Ok(certificate), Ok(authority)) = (parse(der), parse(authority_der)) else { return false };
    certificate.verify_signature(Some(authority.public_key())).is_ok()
}

/// Whether the authority can sign; the reason where it cannot.
pub fn authority(found: &Credential, now: Timestamp) -> Result<(), String> {
    let der = first_der(&found.certificate_pem)?;
    let certificate = certificate_of(&der)?;
    matches_key(&certificate, found)?;
    if !certificate.is_authority {
        return Err("it is not a CA certificate".into());
    }
    if !signed_by(&der, &der) {
        return Err("its signature is invalid".into());
    }
    if certificate.not_after <= now {
        return Err("it has expired".into());
    }
    Ok(())
}

/// Whether a leaf has its key, its authority's signature and the wanted names; the reason where not.
pub fn leaf(found: &Credential, want: &Leaf, authority_pem: &str) -> Result<Certificate, String> {
    let der = first_der(&found.certificate_pem)?;
    let certificate = certificate_of(&der)?;
    matches_key(&certificate, found)?;
    if !signed_by(&der, &first_der(authority_pem)?) {
        return Err("it was signed by a different CA".into());
    }
    if certificate.leaf != *want {
        return Err("its subject or alternative names have changed".into());
    }
    Ok(certificate)
}

/// Whether the certificate belongs to the credential's key.
pub fn matches_key(certificate: &Certificate, credential: &Credential) -> Result<(), String> {
    let key = KeyPair::from_pem(&credential.key_pem).map_err(|error| format!("its key cannot be read ({error})"))?;
    if certificate.key == fingerprint(&key.subject_public_key_info()) {
        return Ok(());
    }
    Err("it does not match the private key".into())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) => Err("unexpected data after the certificate".into()),
        Err(error) => Err(error.to_string()),
    }
}

fn seconds(since_epoch: i64) -> Timestamp {
    Timestamp::default() + Duration::from_secs(u64::try_from(since_epoch).unwrap_or(0))
}

fn read(certificate: &X509Certificate<'_>) -> Result<Leaf, String> {
    let subject = certificate.subject();
    let text = |found: Option<&x509_parser::prelude::AttributeTypeAndValue<'_>>| {
        found.and_then(|value| value.as_str().ok()).unwrap_or_default().to_string()
    };
    let mut leaf = Leaf::client(&text(subject.iter_common_name().next()), &text(subject.iter_organization().next()));
    leaf.more_groups = subject.iter_organization().skip(1).map(|group| text(Some(group))).collect();
    leaf.votes = text(subject.iter_organizational_unit().next()) == VOTER_UNIT;
    let alternatives = certificate.subject_alternative_name().map_err(|error| error.to_string())?;
    for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) => drop(leaf.names.insert((*name).to_string())),
            GeneralName::IPAddress(octets) => drop(leaf.addresses.insert(address(octets)?)),
            GeneralName::URI(uri) if *uri == API_ONLY => leaf.api_only = true,
            _ => return Err("it has a subject alternative name of an unknown type".into()),
        }
    }
    Ok(leaf)
}

fn address(octets: &[u8]) -> Result<IpAddr, String> {
    let four = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    let sixteen = <[u8; 16]>::try_from(octets).map(IpAddr::from);
    four.or(sixteen).map_err(|_| "it has a malformed address".to_string())
}

/// User and groups of a client's signing request.
///
/// # Errors
/// If it does not name exactly one user.
pub fn requested_subject(csr_pem: &str) -> Result<(String, Vec<String>), String> {
    let (_, block) = x509_parser::pem::parse_x509_pem(csr_pem.as_bytes()).map_err(|error| error.to_string())?;
    let parsed = X509CertificationRequest::from_der(&block.contents);
    let (_, request) = parsed.map_err(|error| error.to_string())?;
    let subject = &request.certification_request_info.subject;
    let users: Vec<&str> = subject.iter_common_name().filter_map(|name| name.as_str().ok()).collect();
    let groups: Vec<&str> = subject.iter_organization().filter_map(|name| name.as_str().ok()).collect();
    match users.as_slice() {
        [user] => Ok(((*user).to_owned(), groups.into_iter().map(str::to_owned).collect())),
        _ => Err("its subject must have exactly one common name (CN)".to_owned()),
    }
}
