//! The certificates that the proxy presents.

use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey;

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
    #[error("{0} keys are not supported; use RSA with 2048, 3072 or 4096 bits, ECDSA with P-256 or P-384, or Ed25519")]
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
    // The parser of rustls rejects X.509 version 1 and unknown critical extensions, which only concern the client.
    let (_, leaf) =
        X509Certificate::from_der(leaf).map_err(|_| rustls::Error::from(rustls::CertificateError::BadEncoding))?;
    if [&b"BEGIN ENCRYPTED"[..], b"4,ENCRYPTED"].iter().any(|mark| key.windows(mark.len()).any(|part| part == *mark)) {
        return Err(CertificateError::Encrypted);
    }
    let signer = PrivateKeyDer::from_pem_slice(key)
        .map_err(CertificateError::from)
        .and_then(|key| Ok(default_provider().key_provider.load_private_key(key)?))
        .map_err(|error| unsupported_type(leaf.public_key()).map_or(error, CertificateError::Unsupported))?;
    let own = signer.public_key();
    let own = own.as_ref().and_then(|own| SubjectPublicKeyInfo::from_der(own).ok());
    if own.is_some_and(|(_, own)| own.subject_public_key.data != leaf.public_key().subject_public_key.data) {
        return Err(rustls::Error::from(rustls::InconsistentKeys::KeyMismatch).into());
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// One that only says that there is none.
pub fn fallback() -> Option<Arc<CertifiedKey>> {
    let made = rcgen::generate_simple_self_signed(["ingress.invalid".to_owned()]).ok()?;
    certified(made.cert.pem().as_bytes(), made.signing_key.serialize_pem().as_bytes()).map(Arc::new).ok()
}

/// The response to a TLS-ALPN-01 challenge (RFC 8737).
pub fn for_challenge(host: &str, key_authorization: &str) -> Option<Arc<CertifiedKey>> {
    let digest = ring::digest::digest(&ring::digest::SHA256, key_authorization.as_bytes());
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).ok()?;
    parameters.custom_extensions.push(rcgen::CustomExtension::new_acme_identifier(digest.as_ref()));
    let key = rcgen::KeyPair::generate().ok()?;
    certified(parameters.self_signed(&key).ok()?.pem().as_bytes(), key.serialize_pem().as_bytes()).map(Arc::new).ok()
}

fn is_valid_for(certificate: &CertifiedKey, name: &str) -> bool {
    let leaf = certificate.cert.first().and_then(|leaf| rustls::server::ParsedCertificate::try_from(leaf).ok());
    leaf.zip(name.try_into().ok()).is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
}

/// The name of a key's type, if `ring` cannot sign with it.
fn unsupported_type(key: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok()).map(|oid| oid.to_id_string());
    let name = match (key.algorithm.algorithm.to_id_string().as_str(), curve.as_deref()) {
        ("1.2.840.113549.1.1.1", _) => {
            let Ok(PublicKey::RSA(rsa)) = key.parsed() else {
                return None;
            };
            if rsa.try_exponent().is_ok_and(|exponent| exponent < 65_537) {
                return Some("small-exponent RSA".to_owned());
            }
            let bits = rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
            return (![2048, 3072, 4096].contains(&bits)).then(|| format!("{bits}-bit RSA"));
        }
        ("1.2.840.10045.2.1", Some("1.2.840.10045.3.1.7" | "1.3.132.0.34")) | ("1.3.101.112", _) => return None,
        ("1.2.840.10045.2.1", Some("1.3.132.0.35")) => "ECDSA P-521",
        ("1.2.840.10045.2.1", Some("1.3.132.0.10")) => "ECDSA secp256k1",
        ("1.2.840.10045.2.1", Some(curve)) => return Some(format!("ECDSA (curve {curve})")),
        ("1.2.840.10045.2.1", None) => "explicit-curve ECDSA",
        ("1.2.840.113549.1.1.10", _) => "RSA-PSS",
        ("1.2.840.10040.4.1", _) => "DSA",
        ("1.3.101.113", _) => "Ed448",
        (algorithm, _) => return Some(format!("algorithm {algorithm}")),
    };
    Some(name.to_owned())
}
