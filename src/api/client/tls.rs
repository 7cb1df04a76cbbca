//! TLS configuration for outgoing connections.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The system trust store, read at its first use.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// How a client verifies the server and identifies itself.
#[derive(Clone, Copy)]
pub struct TlsSettings<'a> {
    pub trust: ServerTrust<'a>,
    /// `None` sends no client certificate.
    pub key_pair: Option<ClientKeyPair<'a>>,
}

/// The server certificates that a client accepts.
#[derive(Clone, Copy)]
pub enum ServerTrust<'a> {
    /// Certificates for the server's name that chain to this PEM bundle, or to the system trust store if it is empty.
    CaBundle(&'a [u8]),
    /// Any certificate.
    Insecure,
}

/// A client certificate chain and its private key, in PEM.
#[derive(Clone, Copy)]
pub struct ClientKeyPair<'a> {
    pub chain: &'a [u8],
    pub key: &'a [u8],
}

/// Why [`TlsSettings`] are unusable.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the CA bundle contains no valid PEM certificate")]
    CaBundle,
    #[error("the client certificate or its key is not valid PEM")]
    KeyPair,
    #[error("failed to configure TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

impl TlsSettings<'_> {
    /// Builds the rustls configuration.
    pub fn to_config(self) -> Result<ClientConfig, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let anchors = match self.trust {
            ServerTrust::CaBundle(pem) => Some(TrustAnchors::from_pem(pem)?),
            ServerTrust::Insecure => None,
        };
        let verifier = Verifier { anchors, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let Some(pair) = self.key_pair else { return Ok(builder.with_no_client_auth()) };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pair.chain).collect();
        let key = PrivateKeyDer::from_pem_slice(pair.key).map_err(|_| TlsError::KeyPair)?;
        Ok(builder.with_client_auth_cert(chain.map_err(|_| TlsError::KeyPair)?, key)?)
    }
}

#[derive(Debug)]
struct TrustAnchors {
    roots: Arc<RootCertStore>,
    bundle: Vec<CertificateDer<'static>>,
}

impl TrustAnchors {
    /// Skips invalid certificates, as Go does.
    fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        if pem.is_empty() {
            return Ok(Self { roots: Arc::clone(&SYSTEM_ROOTS), bundle: Vec::new() });
        }
        let bundle: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle.iter().cloned());
        if roots.is_empty() { Err(TlsError::CaBundle) } else { Ok(Self { roots: Arc::new(roots), bundle }) }
    }
}

#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    anchors: Option<TrustAnchors>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(anchors) = &self.anchors else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        // Many webhooks serve the self-signed CA certificate of their bundle. Go accepts that; webpki does not.
        if anchors.bundle.iter().any(|trusted| trusted.as_ref() == end_entity.as_ref()) {
            check_validity(end_entity, now)?;
        } else {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &anchors.roots, intermediates, now, algorithms)?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // Without anchors the signature proves nothing, and checking it would reject X.509 v1 certificates.
        if self.anchors.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.anchors.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_validity(der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}
