//! Signing requests: what is sent to an authority in place of a key.

use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256,
    PublicKeyData,
};

use super::bundle::labelled_pem;
use super::groups::GroupSigner;
use super::issue::{Leaf, SignError, distinguished};
use super::{Error, Fingerprint, inspect};

/// Most bytes of a signing request; one of ours has about 600.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// A new key and a signing request for it: key and request, both PEM. The key stays where it was made. What the
/// certificate says is for whoever signs to know; the request says nothing.
pub fn request() -> Result<(String, String), Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok((key.serialize_pem(), params.serialize_request(&key)?.pem()?))
}

/// The same for a client: the request says who it is, and in which group.
pub fn request_as(user: &str, group: &str) -> Result<(String, String), Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished(&Leaf::client(user, group));
    Ok((key.serialize_pem(), params.serialize_request(&key)?.pem()?))
}

/// The same for a user in any number of groups.
pub fn request_in_groups(user: &str, groups: &[String]) -> Result<(String, String), SignError> {
    let leaf = Leaf::user(user, groups)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let signer = GroupSigner { key: &key, placeholders: leaf.more_groups.len() };
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished(&leaf);
    let der = signer.resolve(params.serialize_request(&signer)?.der());
    Ok((key.serialize_pem(), labelled_pem("CERTIFICATE REQUEST", &der)))
}

/// The same for a key that is there already (PEM).
pub fn request_for(key_pem: &str) -> Result<String, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key_pem)?)?.pem()?)
}

/// The key of a signing request, which whoever made it has.
///
/// # Errors
/// Where the request will not do.
pub fn requested_key(csr_pem: &str) -> Result<Fingerprint, SignError> {
    Ok(inspect::fingerprint(&read_request(csr_pem)?.public_key.subject_public_key_info()))
}

/// Reads a request, whatever its key.
pub(super) fn parsed_request(csr_pem: &str) -> Result<CertificateSigningRequestParams, SignError> {
    if csr_pem.len() > MAX_REQUEST_BYTES {
        return Err(SignError::TooMuch("many bytes"));
    }
    CertificateSigningRequestParams::from_pem(csr_pem).map_err(|error| SignError::Request(error.to_string()))
}

/// The same where the key must be of the kind that the cluster uses.
pub(super) fn read_request(csr_pem: &str) -> Result<CertificateSigningRequestParams, SignError> {
    let request = parsed_request(csr_pem)?;
    if *request.public_key.algorithm() != PKCS_ECDSA_P256_SHA256 {
        return Err(SignError::Key);
    }
    Ok(request)
}
