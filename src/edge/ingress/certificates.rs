//! The certificates that the proxy presents.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use shoal_model::Timestamp;

/// Why a Secret is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// There is no chain, or no key.
    #[error("no PEM certificate or private key found: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    /// The key is of no known kind, or another certificate's.
    #[error("the private key is invalid or does not match the certificate: {0}")]
    Key(#[from] rustls::Error),
    /// The key needs a passphrase.
    #[error("the private key is encrypted; decrypt it with `openssl pkey`")]
    Encrypted,
    /// The TLS library cannot sign with this type of key.
    #[error(
        "{0} keys are not supported; use RSA with 2048, 3072 or 4096 bits, ECDSA with P-256, P-384 or P-521, or Ed25519"
    )]
    Unsupported(String),
}

/// Presents the first certificate for which the client accepts a signature.
#[derive(Debug)]
pub struct FirstFitting(pub Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for FirstFitting {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let can_sign = |one: &&Arc<CertifiedKey>| one.key.choose_scheme(hello.signature_schemes()).is_some();
        let has_name = |one: &&Arc<CertifiedKey>| hello.server_name().is_some_and(|name| is_valid_for(one, name));
        let named = (self.0.len() > 1).then(|| self.0.iter().filter(can_sign).find(has_name)).flatten();
        named.or_else(|| self.0.iter().find(can_sign)).cloned()
    }
}

/// A certificate chain with its key, both in PEM.
pub fn certified(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, CertificateError> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>()?;
    let leaf = chain.first().ok_or(rustls::pki_types::pem::Error::NoItemsFound)?;
    let unsupported = shoal_tls::unsupported_signing_key(leaf);
    if [&b"BEGIN ENCRYPTED"[..], b"4,ENCRYPTED"].iter().any(|mark| key.windows(mark.len()).any(|part| part == *mark)) {
        return Err(CertificateError::Encrypted);
    }
    PrivateKeyDer::from_pem_slice(key)
        .map_err(CertificateError::from)
        .and_then(|key| Ok(shoal_tls::certified_key(chain, key)?))
        .map_err(|error| unsupported.map_or(error, CertificateError::Unsupported))
}

/// One that only says that there is none.
pub fn fallback() -> Option<Arc<CertifiedKey>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let cert = rcgen::CertificateParams::new(["ingress.invalid".to_owned()]).ok()?.self_signed(&key).ok()?;
    certified(cert.pem().as_bytes(), key.serialize_pem().as_bytes()).map(Arc::new).ok()
}

/// The response to a TLS-ALPN-01 challenge (RFC 8737).
pub fn for_challenge(host: &str, key_authorization: &str) -> Option<Arc<CertifiedKey>> {
    let digest = ring::digest::digest(&ring::digest::SHA256, key_authorization.as_bytes());
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).ok()?;
    parameters.custom_extensions.push(rcgen::CustomExtension::new_acme_identifier(digest.as_ref()));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    certified(parameters.self_signed(&key).ok()?.pem().as_bytes(), key.serialize_pem().as_bytes()).map(Arc::new).ok()
}

/// Whether `now` is within the validity period of the certificate.
pub fn is_current(certificate: &CertifiedKey, now: Timestamp) -> bool {
    let leaf = certificate.cert.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
    leaf.is_some_and(|(_, leaf)| {
        let validity = leaf.validity();
        (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now.jiff().as_second())
    })
}

/// Whether the certificate has `name` among its subject alternative names.
pub fn is_valid_for(certificate: &CertifiedKey, name: &str) -> bool {
    let leaf = certificate.cert.first().and_then(|leaf| rustls::server::ParsedCertificate::try_from(leaf).ok());
    leaf.zip(name.try_into().ok()).is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
}
