//! The cryptographic provider: `ring`, and RustCrypto for the ECDSA variants that `ring` lacks.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::{self, hazmat::PrehashVerifier as _};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, alg_id,
};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys, SignatureScheme};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use crate::secp521r1;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static P521_SHA256: Algorithm = &Ecdsa(Curve::P521, alg_id::ECDSA_SHA256, &SHA256);
static P521_SHA384: Algorithm = &Ecdsa(Curve::P521, alg_id::ECDSA_SHA384, &SHA384);
/// TLS 1.3 uses only the first. In TLS 1.2, a peer may use an announced hash with any curve.
static WITH_SHA512: [Algorithm; 3] = [
    &Ecdsa(Curve::P521, alg_id::ECDSA_SHA512, &SHA512),
    &Ecdsa(Curve::P384, alg_id::ECDSA_SHA512, &SHA512),
    &Ecdsa(Curve::P256, alg_id::ECDSA_SHA512, &SHA512),
];

/// The additions come last, because they are slower.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let mut provider = rustls::crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = provider.signature_verification_algorithms;
    let mut mapping = mapping.to_vec();
    for (scheme, algorithms) in &mut mapping {
        let added = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => P521_SHA384,
            _ => continue,
        };
        *algorithms = [*algorithms, &[added]].concat().leak();
    }
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &WITH_SHA512));
    let all = [all, &[P521_SHA256, P521_SHA384], &WITH_SHA512].concat().leak();
    provider.signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping: mapping.leak() };
    provider.kx_groups.push(&secp521r1::Group);
    provider.key_provider = &secp521r1::KeyLoader;
    Arc::new(provider)
});

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
struct Ecdsa(Curve, AlgorithmIdentifier, &'static digest::Algorithm);

/// The provider for all TLS outside the mesh.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// Pairs a chain with its key. The certificate's version and extensions concern only the peer.
pub fn certified_key(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey, Error> {
    let leaf = chain.first().ok_or(Error::NoCertificatesPresented)?;
    let (_, leaf) = X509Certificate::from_der(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let signer = PROVIDER.key_provider.load_private_key(key)?;
    let own = signer.public_key();
    let own = own.as_ref().and_then(|own| SubjectPublicKeyInfo::from_der(own).ok());
    if own.is_some_and(|(_, own)| own.subject_public_key.data != leaf.public_key().subject_public_key.data) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, signer))
}

pub fn supported() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

impl Curve {
    fn verify(&self, key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), signature::Error> {
        match self {
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(signature)?),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(signature)?),
            Self::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p521::ecdsa::Signature::from_der(signature)?),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify(key, digest::digest(self.2, message).as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}
