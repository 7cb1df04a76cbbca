//! Verifies the certificates of clients and of backends.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::certificates::FirstFitting;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Trusted CAs, and their revocation lists.
#[derive(Debug, Clone, Default)]
pub(super) struct CaBundle {
    certificates: Vec<CertificateDer<'static>>,
    revocations: Vec<CertificateRevocationListDer<'static>>,
}

/// Requests and verifies client certificates.
pub(super) struct ClientCheck {
    /// For the handshake.
    pub config: ServerConfig,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// Accepts any certificate whose key the client has, so that a filter can send a response.
#[derive(Debug)]
struct DeferredVerifier(Arc<dyn ClientCertVerifier>);

#[derive(Debug)]
struct BackendVerifier {
    /// `None` accepts every backend.
    roots: Option<RootCertStore>,
    subject_alt_names: Vec<String>,
}

impl CaBundle {
    /// Parses PEM. `revocations` may be empty.
    pub fn parse(certificates: &[u8], revocations: &[u8]) -> Result<Self, String> {
        let certificates: Result<_, _> = CertificateDer::pem_slice_iter(certificates).collect();
        let lists: Result<_, _> = CertificateRevocationListDer::pem_slice_iter(revocations).collect();
        let bundle = Self {
            certificates: certificates.map_err(|error| format!("ca.crt is invalid: {error}"))?,
            revocations: lists.map_err(|error| format!("ca.crl is invalid: {error}"))?,
        };
        if bundle.roots().is_empty() {
            return Err("ca.crt has no PEM certificate".to_owned());
        }
        if bundle.revocations.is_empty() && !revocations.trim_ascii().is_empty() {
            return Err("ca.crl has no PEM revocation list".to_owned());
        }
        bundle.client_verifier().map_err(|error| format!("ca.crl is invalid: {error}"))?;
        Ok(bundle)
    }

    /// The node's trust store, as it was at the first call.
    pub fn system() -> Self {
        static SYSTEM: LazyLock<Vec<CertificateDer<'static>>> =
            LazyLock::new(|| rustls_native_certs::load_native_certs().certs);
        Self { certificates: SYSTEM.clone(), revocations: Vec::new() }
    }

    /// The union of both bundles.
    pub fn with(mut self, other: &Self) -> Self {
        self.certificates.extend_from_slice(&other.certificates);
        self.revocations.extend_from_slice(&other.revocations);
        self
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates.iter().cloned());
        roots
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, rustls::server::VerifierBuilderError> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()), Arc::clone(&PROVIDER));
        builder.with_crls(self.revocations.iter().cloned()).build()
    }
}

impl ClientCheck {
    /// If `is_enforced`, the handshake fails without a valid certificate.
    pub fn new(bundle: CaBundle, is_enforced: bool) -> Option<Self> {
        let verifier = bundle.client_verifier().ok()?;
        let in_handshake =
            if is_enforced { Arc::clone(&verifier) } else { Arc::new(DeferredVerifier(Arc::clone(&verifier))) };
        Some(Self { config: server_config(in_handshake)?, verifier })
    }

    /// Verifies the chain after the handshake. A resumed session has skipped the verifier.
    pub fn verify(&self, leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).map(drop)
    }
}

/// A server configuration without certificates and protocols; each handshake sets them in a copy.
pub(super) fn server_config(verifier: Arc<dyn ClientCertVerifier>) -> Option<ServerConfig> {
    let builder =
        ServerConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_safe_default_protocol_versions().ok()?;
    Some(builder.with_client_cert_verifier(verifier).with_cert_resolver(Arc::new(FirstFitting(Vec::new()))))
}

/// A client configuration. Without a bundle, the backend is not verified.
pub(super) fn backend_config(
    bundle: Option<CaBundle>,
    subject_alt_names: Vec<String>,
    own: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, Error> {
    let verifier = BackendVerifier { roots: bundle.map(|bundle| bundle.roots()), subject_alt_names };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    })
}

impl ClientCertVerifier for DeferredVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

impl ServerCertVerifier for BackendVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        let has_name = |name: &String| match ServerName::try_from(name.as_str()) {
            Ok(name) => verify_server_name(&parsed, &name).is_ok(),
            Err(_) => has_literal_name(leaf, name),
        };
        if self.subject_alt_names.is_empty() {
            verify_server_name(&parsed, server_name)?;
        } else if !self.subject_alt_names.iter().any(has_name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    // An unverified certificate proves nothing, so its signature is not checked either. That admits every type of key.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.roots.as_ref().map_or(Ok(HandshakeSignatureValid::assertion()), |_| {
            verify_tls12_signature(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.roots.as_ref().map_or(Ok(HandshakeSignatureValid::assertion()), |_| {
            verify_tls13_signature(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = PROVIDER.signature_verification_algorithms.supported_schemes();
        schemes.extend(self.roots.is_none().then_some(SignatureScheme::ECDSA_NISTP521_SHA512));
        schemes
    }
}

/// Whether the certificate has this URI or wildcard name.
fn has_literal_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return false;
    };
    let Ok(Some(names)) = certificate.subject_alternative_name() else {
        return false;
    };
    let is_named =
        |one: &GeneralName<'_>| matches!(one, GeneralName::URI(own) | GeneralName::DNSName(own) if *own == name);
    names.value.general_names.iter().any(is_named)
}
