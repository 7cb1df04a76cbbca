//! The certificate of a node's kubelet port, and the TLS configuration that presents it.
//!
//! It is valid only for servers and has no node's subject, so it authenticates nothing in the mesh or at the API.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rcgen::KeyUsagePurpose;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::inspect::Certificate;
use super::issue::{Leaf, SignError, SigningAuthority};
use super::live::{LiveIdentity, keys};
use super::request::read_request;
use super::{Credential, Error, Fingerprint, renewal_due};
use shoal_model::{CollectTree as _, Timestamp};

const COMMON_NAME: &str = "kubelet-serving";

/// The subject alternative names of a kubelet serving certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeletNames {
    /// The node's name, unless it is reserved.
    pub name: Option<String>,
    pub addresses: BTreeSet<IpAddr>,
}

impl SigningAuthority {
    /// Signs a kubelet serving certificate. Only the key of the request is used.
    pub fn sign_kubelet_serving(
        &self,
        csr_pem: &str,
        names: &KubeletNames,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        // A leaf without names would be a client certificate.
        if names.name.is_none() && names.addresses.is_empty() {
            return Err(SignError::Rule("neither the node's name nor any of its addresses can be certified".into()));
        }
        let leaf = Leaf {
            names: names.name.iter().cloned().collect_tree(),
            addresses: names.addresses.clone(),
            ..Leaf::client(COMMON_NAME, "")
        };
        let usages = vec![KeyUsagePurpose::DigitalSignature];
        self.sign_for(&leaf, &read_request(csr_pem)?.public_key, usages, lifetime, now)
    }
}

/// The certificate that the kubelet port presents. It is kept in memory only.
///
/// Until one is installed, the port presents the node's mesh certificate. No client can verify that as a server's, but
/// scrapers that skip verification keep working.
#[derive(Debug)]
pub struct KubeletCertificate {
    live: LiveIdentity,
    installed: RwLock<Option<(Arc<CertifiedKey>, Certificate)>>,
    /// A key whose certificate is known to be signed by this CA. It saves a signature check every few seconds.
    verified: RwLock<Option<(Arc<CertifiedKey>, Fingerprint)>>,
}

impl KubeletCertificate {
    pub fn new(live: LiveIdentity) -> Arc<Self> {
        Arc::new(Self { live, installed: RwLock::new(None), verified: RwLock::new(None) })
    }

    /// The port's TLS configuration. It accepts the client certificates that the API accepts.
    pub fn server_config(self: &Arc<Self>) -> Result<ServerConfig, Error> {
        let mut config = self.live.api_config(&[b"http/1.1"])?;
        config.cert_resolver = Arc::<Self>::clone(self);
        Ok(config)
    }

    /// Presents `credential` from the next handshake on.
    pub fn install(&self, credential: &Credential) -> Result<(), Error> {
        let (_, key, certificate) = keys(credential, &self.live.shared.provider)?;
        *self.installed.write() = Some((key, certificate));
        Ok(())
    }

    /// When the installed certificate expires.
    pub fn expiry(&self) -> Option<Timestamp> {
        self.installed.read().as_ref().map(|(_, certificate)| certificate.not_after)
    }

    /// The addresses in the installed certificate.
    pub fn addresses(&self) -> BTreeSet<IpAddr> {
        self.installed.read().as_ref().map_or_default(|(_, certificate)| certificate.leaf.addresses.clone())
    }

    /// Whether the installed certificate is from the signing CA, and less than `fraction` of its lifetime has passed.
    pub fn is_fresh(&self, fraction: f64, now: Timestamp) -> bool {
        let Some((key, certificate)) = self.installed.read().clone() else { return false };
        let bundle = self.live.bundle();
        let signing = bundle.signing();
        if !self.verified.read().as_ref().is_some_and(|(known, issuer)| Arc::ptr_eq(known, &key) && *issuer == signing)
        {
            if key.cert.first().and_then(|der| bundle.issuer_of(der)) != Some(signing) {
                return false;
            }
            *self.verified.write() = Some((key, signing));
        }
        renewal_due(certificate.not_before, certificate.not_after, fraction, now, 0.0) > now
    }
}

impl ResolvesServerCert for KubeletCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let installed = self.installed.read().as_ref().map(|(key, _)| Arc::clone(key));
        installed.or_else(|| Some(Arc::clone(&self.live.shared.state().as_client)))
    }
}
