//! Makes certificates: an authority signs itself, everything else is a leaf that it signs, for a key of its own making
//! or for one that a request proves.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};

use super::bundle::labelled_pem;
use super::groups::{self, GroupSigner};
use super::request::{parsed_request, read_request};
use super::{
    ADMINS_GROUP, AUTHORITY_LIFETIME, ApiNames, CLOCK_SKEW, Credential, Error, Fingerprint, NODE_PREFIX, NODES_GROUP,
    inspect,
};
use shoal_fault::fault;
use shoal_model::{NodeId, Timestamp};

/// What the common name of an authority begins with; the first digits of its fingerprint follow, so that nobody who
/// builds a chain mistakes one for its successor.
const AUTHORITY_NAME: &str = "shoal-ca";
const AUTHORITY_DIGITS: usize = 12;
/// `CN` of the API's certificate; no user's and no node's.
const API_NAME: &str = "kube-apiserver";
/// Longest name of a node in bytes (a DNS subdomain, RFC 1123).
const MAX_NODE_NAME: usize = 253;
/// What the names of the cluster's own parts begin with; no client is given one.
const RESERVED: &str = "system:";
/// First byte of a serial number that tells when the certificate was made; the time in microseconds (8 bytes, big
/// endian) and 8 bytes of the key's fingerprint follow.
const SERIAL_FORM: u8 = 1;
const SERIAL_BYTES: usize = 17;
/// Organizational unit in the certificates of nodes that vote. Only those nodes have the authority's key, and each signs
/// this for itself alone: whoever shows it has, or had, that key.
pub const VOTER_UNIT: &str = "voters";
/// URI in a certificate that names a node and does not admit to the mesh. Releases that do not know it refuse the certificate
/// everywhere, since they read no certificate with a URI.
pub const API_ONLY: &str = "urn:shoal:api-only";

/// Why nothing was signed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// Over a bound.
    #[error("the request has too {0}")]
    TooMuch(&'static str),
    /// It cannot be read, or whoever made it does not have its key.
    #[error("invalid certificate signing request: {0}")]
    Request(String),
    /// The key is of a kind that the cluster does not use (ECDSA P-256).
    #[error("the request's key is not an ECDSA P-256 key")]
    Key,
    /// The expected name is none.
    #[error("{0:?} is not a valid node name")]
    Name(String),
    /// It asks for a name or an address, and a node's certificate has none.
    #[error("the request includes {0}, which is not allowed in a node certificate")]
    Stray(String),
    /// The user's name is one that only the cluster's own parts have.
    #[error("{0:?} is not a valid user name")]
    User(String),
    /// It breaks a rule of its signer.
    #[error("{0}")]
    Rule(String),
    /// The signature could not be made.
    #[error("failed to sign the certificate: {0}")]
    Failed(String),
}

impl From<rcgen::Error> for SignError {
    fn from(error: rcgen::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// What a leaf says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    /// `CN`: the user's name, as the API's authentication reads it.
    pub common_name: String,
    /// `O`: the user's group.
    pub organization: String,
    /// Further `O`: the user's other groups.
    pub more_groups: Vec<String>,
    /// `OU` is [`VOTER_UNIT`]: its node votes.
    pub votes: bool,
    /// It has the URI [`API_ONLY`].
    pub api_only: bool,
    /// DNS names; only servers have any.
    pub names: BTreeSet<String>,
    /// Addresses; only servers have any.
    pub addresses: BTreeSet<IpAddr>,
}

impl Leaf {
    /// What a node shows to other nodes, whichever side dials, and to the API as its client. Without a name or an address,
    /// and not good for servers: no client of the API takes whoever shows it for the API.
    pub fn node(node: &NodeId) -> Self {
        Self::client(&format!("{NODE_PREFIX}{node}"), NODES_GROUP)
    }

    /// What the API shows to its clients; good for nothing else.
    pub fn api(names: &ApiNames) -> Self {
        Self { names: names.names(), addresses: names.addresses.clone(), ..Self::client(API_NAME, "") }
    }

    /// What a node that votes shows.
    pub fn voter(node: &NodeId) -> Self {
        Self { votes: true, ..Self::node(node) }
    }

    /// What a client shows.
    pub fn client(user: &str, group: &str) -> Self {
        Self {
            common_name: user.into(),
            organization: group.into(),
            more_groups: Vec::new(),
            votes: false,
            api_only: false,
            names: BTreeSet::new(),
            addresses: BTreeSet::new(),
        }
    }

    fn is_server(&self) -> bool {
        !self.names.is_empty() || !self.addresses.is_empty()
    }
}

/// A cluster's authority with its key: it signs.
#[derive(Clone)]
pub struct SigningAuthority {
    credential: Credential,
    key: Fingerprint,
}

impl SigningAuthority {
    /// A new one.
    pub fn generate(now: Timestamp) -> Result<Self, Error> {
        Self::sign_itself(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, now)
    }

    /// One for a key that is there already (PEM).
    pub fn with_key(key_pem: &str, now: Timestamp) -> Result<Self, Error> {
        Self::sign_itself(&KeyPair::from_pem(key_pem)?, now)
    }

    /// One that was kept; the reason where it cannot sign.
    pub(super) fn kept(credential: Credential, now: Timestamp) -> Result<Self, String> {
        inspect::authority(&credential, now)?;
        let key = inspect::first_certificate(&credential.certificate_pem)?.key;
        Ok(Self { credential, key })
    }

    /// Its certificate, PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.credential.certificate_pem
    }

    /// Its key's fingerprint.
    pub fn fingerprint(&self) -> Fingerprint {
        self.key
    }

    pub(super) fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Signs the certificate of `node` for the key of `csr_pem`, good for `lifetime` from `now`. Of the request only the key
    /// is used, and one that asks for a name is refused. Gives the chain that the node shows: its certificate, then the
    /// authority's. It never says that the node votes.
    pub fn sign_node(
        &self,
        csr_pem: &str,
        node: &NodeId,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        self.sign_request(&node_leaf(node)?, csr_pem, lifetime, now)
    }

    /// The same for the node that has this authority's key itself: the certificate says that it votes.
    pub fn sign_voter(
        &self,
        csr_pem: &str,
        itself: &NodeId,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        self.sign_request(&voter_leaf(itself)?, csr_pem, lifetime, now)
    }

    #[fault("sign-any-name", request.params.subject_alt_names.first() => None)]
    fn sign_request(
        &self,
        leaf: &Leaf,
        csr_pem: &str,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        let request = read_request(csr_pem)?;
        if let Some(stray) = request.params.subject_alt_names.first() {
            return Err(SignError::Stray(format!("{stray:?}")));
        }
        let certificate = self.sign(leaf, &request.public_key, lifetime, now)?;
        Ok(format!("{certificate}{}", self.certificate_pem()))
    }

    /// Signs a certificate of the API for the key of `csr_pem`. Gives the certificate alone: clients have the authority.
    pub fn sign_api(
        &self,
        csr_pem: &str,
        names: &ApiNames,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        self.sign(&Leaf::api(names), &read_request(csr_pem)?.public_key, lifetime, now)
    }

    /// Signs the certificate that a client's request asks for: of a user, in any groups. The key may be of any
    /// kind; the user's name must not be one of the cluster's parts.
    pub fn sign_client(&self, csr_pem: &str, lifetime: Duration, now: Timestamp) -> Result<String, SignError> {
        let request = parsed_request(csr_pem)?;
        let (user, groups) = inspect::requested_subject(csr_pem).map_err(SignError::Request)?;
        if groups.iter().any(|group| group == ADMINS_GROUP) {
            return Err(SignError::User(format!("{user} in {ADMINS_GROUP}")));
        }
        self.sign(&Leaf::user(&user, &groups)?, &request.public_key, lifetime, now)
    }

    /// Signs an administrator certificate for the key of `csr_pem`. The subject of the request is ignored.
    pub fn sign_admin(
        &self,
        csr_pem: &str,
        user: &str,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        self.sign(&client_leaf(user, ADMINS_GROUP)?, &read_request(csr_pem)?.public_key, lifetime, now)
    }

    /// A client's certificate with a new key. The user's name must not be one of the cluster's parts.
    pub fn issue_client(
        &self,
        user: &str,
        group: &str,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<Credential, SignError> {
        self.issue(&client_leaf(user, group)?, lifetime, now)
    }

    /// A certificate of the API with a new key.
    pub fn issue_api(&self, names: &ApiNames, lifetime: Duration, now: Timestamp) -> Result<Credential, SignError> {
        self.issue(&Leaf::api(names), lifetime, now)
    }

    /// A node's certificate with a new key.
    pub fn issue_node(&self, node: &NodeId, lifetime: Duration, now: Timestamp) -> Result<Credential, SignError> {
        self.issue_chain(&node_leaf(node)?, lifetime, now)
    }

    /// The same for the node that has this authority's key itself: the certificate says that it votes.
    pub fn issue_voter(&self, itself: &NodeId, lifetime: Duration, now: Timestamp) -> Result<Credential, SignError> {
        self.issue_chain(&voter_leaf(itself)?, lifetime, now)
    }

    fn issue_chain(&self, leaf: &Leaf, lifetime: Duration, now: Timestamp) -> Result<Credential, SignError> {
        let mut made = self.issue(leaf, lifetime, now)?;
        made.certificate_pem.push_str(self.certificate_pem());
        Ok(made)
    }

    fn issue(&self, leaf: &Leaf, lifetime: Duration, now: Timestamp) -> Result<Credential, SignError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Credential { certificate_pem: self.sign(leaf, &key, lifetime, now)?, key_pem: key.serialize_pem() })
    }

    fn sign(
        &self,
        leaf: &Leaf,
        key: &impl PublicKeyData,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        self.sign_for(leaf, key, vec![KeyUsagePurpose::DigitalSignature], lifetime, now)
    }

    pub(super) fn sign_for(
        &self,
        leaf: &Leaf,
        key: &impl PublicKeyData,
        usages: Vec<KeyUsagePurpose>,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<String, SignError> {
        let ca_key = KeyPair::from_pem(&self.credential.key_pem)?;
        let signer = || GroupSigner { key: &ca_key, placeholders: leaf.more_groups.len() };
        let issuer = Issuer::from_ca_cert_pem(&self.credential.certificate_pem, signer())?;
        let mut params = template(lifetime, now);
        params.distinguished_name = distinguished(leaf);
        params.serial_number = Some(serial(key, now));
        params.key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let purpose =
            if leaf.is_server() { ExtendedKeyUsagePurpose::ServerAuth } else { ExtendedKeyUsagePurpose::ClientAuth };
        params.extended_key_usages.push(purpose);
        params.subject_alt_names = alternatives(leaf)?;
        let signed = params.signed_by(key, &issuer)?;
        Ok(labelled_pem("CERTIFICATE", &signer().resolve(signed.der())))
    }

    fn sign_itself(key: &KeyPair, now: Timestamp) -> Result<Self, Error> {
        let mut params = template(AUTHORITY_LIFETIME, now);
        let fingerprint = inspect::fingerprint(&key.subject_public_key_info());
        let digits: String = fingerprint.to_string().chars().take(AUTHORITY_DIGITS).collect();
        params.distinguished_name = distinguished(&Leaf::client(&format!("{AUTHORITY_NAME}-{digits}"), ""));
        params.serial_number = Some(serial(key, now));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages =
            vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
        let credential = Credential { certificate_pem: params.self_signed(key)?.pem(), key_pem: key.serialize_pem() };
        Ok(Self { credential, key: fingerprint })
    }
}

/// When a certificate with this serial number was made; `None` where it does not tell.
pub fn issue_time(serial: &[u8]) -> Option<Timestamp> {
    let (form, rest) = serial.split_first()?;
    let micros = rest.first_chunk::<8>()?;
    if serial.len() != SERIAL_BYTES || *form != SERIAL_FORM {
        return None;
    }
    Some(Timestamp(i64::from_be_bytes(*micros)))
}

/// Whether `text` can name a node: a DNS subdomain as Kubernetes has it (RFC 1123).
pub fn is_node_name(text: &str) -> bool {
    let label = |label: &str| {
        let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !label.is_empty() && !label.starts_with('-') && !label.ends_with('-') && label.bytes().all(inner)
    };
    text.len() <= MAX_NODE_NAME && text.split('.').all(label)
}

fn serial(key: &impl PublicKeyData, now: Timestamp) -> SerialNumber {
    let mut bytes = vec![SERIAL_FORM];
    bytes.extend(now.0.to_be_bytes());
    bytes.extend(inspect::fingerprint(&key.subject_public_key_info()).0.iter().take(SERIAL_BYTES - bytes.len()));
    SerialNumber::from_slice(&bytes)
}

fn voter_leaf(node: &NodeId) -> Result<Leaf, SignError> {
    node_leaf(node).map(|_| Leaf::voter(node))
}

fn node_leaf(node: &NodeId) -> Result<Leaf, SignError> {
    if is_node_name(&node.0) { Ok(Leaf::node(node)) } else { Err(SignError::Name(node.to_string())) }
}

fn client_leaf(user: &str, group: &str) -> Result<Leaf, SignError> {
    if user.is_empty() || user.starts_with(RESERVED) || group == NODES_GROUP {
        return Err(SignError::User(user.to_owned()));
    }
    Ok(Leaf::client(user, group))
}

fn alternatives(leaf: &Leaf) -> Result<Vec<SanType>, rcgen::Error> {
    let names = leaf.names.iter().map(|name| Ok(SanType::DnsName(name.as_str().try_into()?)));
    let mark = leaf.api_only.then(|| API_ONLY.try_into().map(SanType::URI));
    names.chain(leaf.addresses.iter().map(|address| Ok(SanType::IpAddress(*address)))).chain(mark).collect()
}

pub(super) fn distinguished(leaf: &Leaf) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, leaf.common_name.as_str());
    if !leaf.organization.is_empty() {
        subject.push(DnType::OrganizationName, leaf.organization.as_str());
    }
    groups::push(&mut subject, &leaf.more_groups);
    if leaf.votes {
        subject.push(DnType::OrganizationalUnitName, VOTER_UNIT);
    }
    subject
}

fn template(lifetime: Duration, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let since_epoch = now.since(Timestamp::default());
    params.not_before = epoch + since_epoch.saturating_sub(CLOCK_SKEW);
    params.not_after = epoch + since_epoch.saturating_add(lifetime.min(AUTHORITY_LIFETIME));
    params
}
