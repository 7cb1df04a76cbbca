//! Certificates of Kubernetes' signers for kubelets: a client certificate that is good at the API alone, and a serving certificate
//! from an authority that nobody in the cluster believes.

use std::time::Duration;

use rcgen::{CertificateSigningRequestParams, KeyUsagePurpose, SanType};

use super::issue::{Leaf, SignError, SigningAuthority, is_node_name};
use super::request::parsed_request;
use super::{Credential, DAY, Error, NODE_PREFIX, NODES_GROUP, inspect};
use shoal_model::Timestamp;

/// A usage that a request may have besides those that it must have.
const ENCIPHERS: &str = "key encipherment";
/// Every release retains the revocation of a removed node for at least this long.
const MAX_CLIENT_LIFETIME: Duration = DAY.saturating_mul(90);

/// The spec of a CertificateSigningRequest.
#[derive(Debug, Clone)]
pub struct KubeletRequest<'a> {
    /// `request`, PEM.
    pub csr_pem: &'a str,
    /// `usages`.
    pub usages: Vec<&'a str>,
    /// How long the certificate is to be good for.
    pub lifetime: Duration,
}

/// The authority of `kubernetes.io/kubelet-serving`. It is in no bundle of the cluster: whatever names its certificates have, no
/// client takes one for the API, and no node for another node.
pub struct ServingAuthority(SigningAuthority);

impl ServingAuthority {
    /// A new one.
    pub fn generate(now: Timestamp) -> Result<Self, Error> {
        SigningAuthority::generate(now).map(Self)
    }

    /// One that was kept; the reason where it cannot sign.
    pub fn kept(credential: Credential, now: Timestamp) -> Result<Self, String> {
        SigningAuthority::kept(credential, now).map(Self)
    }

    /// Its certificate and key.
    pub fn credential(&self) -> &Credential {
        self.0.credential()
    }

    /// Signs a certificate for the names and addresses that the request asks for.
    pub fn sign(&self, request: &KubeletRequest<'_>, now: Timestamp) -> Result<String, SignError> {
        let (parsed, leaf) = request.read("server auth")?;
        if leaf.names.is_empty() && leaf.addresses.is_empty() {
            return Err(refused("DNS or IP subjectAltName is required"));
        }
        self.0.sign_for(&leaf, &parsed.public_key, request.key_usages(), request.lifetime, now)
    }
}

impl SigningAuthority {
    /// Signs for `kubernetes.io/kube-apiserver-client-kubelet`: the holder is the node at the API, and no member of the mesh. The
    /// certificate ends before the removal of its node is forgotten.
    pub fn sign_kubelet_client(&self, request: &KubeletRequest<'_>, now: Timestamp) -> Result<String, SignError> {
        let (parsed, leaf) = request.read("client auth")?;
        if !leaf.names.is_empty() {
            return Err(refused("DNS subjectAltNames are not allowed"));
        }
        if !leaf.addresses.is_empty() {
            return Err(refused("IP subjectAltNames are not allowed"));
        }
        let (leaf, lifetime) = (Leaf { api_only: true, ..leaf }, request.lifetime.min(MAX_CLIENT_LIFETIME));
        self.sign_for(&leaf, &parsed.public_key, request.key_usages(), lifetime, now)
    }
}

impl KubeletRequest<'_> {
    /// What it asks for, after the checks that both signers make.
    fn read(&self, purpose: &str) -> Result<(CertificateSigningRequestParams, Leaf), SignError> {
        let parsed = parsed_request(self.csr_pem)?;
        let (user, groups) = inspect::requested_subject(self.csr_pem).unwrap_or_default();
        if groups != [NODES_GROUP] {
            return Err(refused("subject organization is not system:nodes"));
        }
        let node = user.strip_prefix(NODE_PREFIX);
        let node = node.ok_or_else(|| refused("subject common name does not begin with system:node:"))?;
        if !is_node_name(node) {
            return Err(SignError::Name(node.to_owned()));
        }
        let needed = [purpose, "digital signature"];
        let is_allowed = |usage: &&str| needed.contains(usage) || *usage == ENCIPHERS;
        if !needed.iter().all(|usage| self.usages.contains(usage)) || !self.usages.iter().all(is_allowed) {
            return Err(refused(&format!("usages did not match [{purpose} digital signature {ENCIPHERS}]")));
        }
        let mut leaf = Leaf::client(&user, NODES_GROUP);
        for name in &parsed.params.subject_alt_names {
            match name {
                SanType::DnsName(name) => drop(leaf.names.insert(name.as_str().to_owned())),
                SanType::IpAddress(address) => drop(leaf.addresses.insert(*address)),
                SanType::Rfc822Name(_) => return Err(refused("email subjectAltNames are not allowed")),
                SanType::URI(_) => return Err(refused("URI subjectAltNames are not allowed")),
                other => return Err(SignError::Stray(format!("{other:?}"))),
            }
        }
        Ok((parsed, leaf))
    }

    fn key_usages(&self) -> Vec<KeyUsagePurpose> {
        let enciphers = self.usages.contains(&ENCIPHERS).then_some(KeyUsagePurpose::KeyEncipherment);
        [KeyUsagePurpose::DigitalSignature].into_iter().chain(enciphers).collect()
    }
}

fn refused(why: &str) -> SignError {
    SignError::Rule(why.to_owned())
}
