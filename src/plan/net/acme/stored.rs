//! The objects that the ACME client stores: managed TLS Secrets, and one state Secret for each certificate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Command, select, write};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};

/// The namespace of the account key, the states and the published challenges.
pub const NAMESPACE: &str = "kube-system";
/// The prefix of their names.
pub const NAME_PREFIX: &str = "shoal-acme-";
/// The label of all Secrets of the client: `account`, `state` or `certificate`.
pub const LABEL: &str = "shoal.dev/acme";

/// On a state Secret: the namespace and name of the TLS Secret.
const SECRET: &str = "shoal.dev/acme-secret";
/// On a TLS Secret: proof that the client wrote this certificate to this Secret.
const DIGEST: &str = "shoal.dev/acme-digest";
const DIRECTORY: &str = "shoal.dev/acme-directory";
const HOSTS: &str = "shoal.dev/acme-hosts";
const NOT_BEFORE: &str = "shoal.dev/certificate-not-before";
const NOT_AFTER: &str = "shoal.dev/certificate-not-after";

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// A certificate that the client stored and that has not been replaced since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagedCertificate {
    /// Identifies the chain and its Secret.
    pub digest: String,
    pub directory: String,
    pub hosts: BTreeSet<String>,
    pub validity: Validity,
}

/// The progress of one certificate. Timestamps that were never set are the epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CertificateState {
    /// A digest of the hosts and the settings. If they change, the state is discarded.
    pub inputs: String,
    pub order: Option<Order>,
    /// Consecutive failed orders for all hosts.
    pub failed_orders: u32,
    /// The earliest time of the next order for all hosts.
    pub retry_at: Timestamp,
    /// The hosts that the server rejected or failed to validate. Until `retry_at`, an order may omit them.
    pub failed_hosts: BTreeSet<String>,
    /// Consecutive failures that do not end an order, such as timeouts and rate limits.
    pub failed_requests: u32,
    /// The earliest time of the next request about an order.
    pub resume_at: Timestamp,
    pub last_error: Option<String>,
    /// The challenge type of the last order.
    pub last_challenge: ChallengeKind,
    pub issued_at: Timestamp,
    /// Consecutive certificates that replaced a deleted Secret within a week of the previous one.
    pub quick_reissues: u32,
    pub renewal: Option<RenewalAdvice>,
}

/// An open order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Order {
    pub hosts: BTreeSet<String>,
    pub kind: ChallengeKind,
    /// `None` until the server has created the order.
    pub url: Option<String>,
    /// The key of the future certificate; empty without a URL.
    pub key: PrivateKeyPem,
    /// The time of the last step.
    pub advanced_at: Timestamp,
    pub challenges: Vec<Challenge>,
    /// Whether the server was asked to validate the challenges.
    pub is_accepted: bool,
}

/// A private key that stays out of logs.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKeyPem(pub String);

/// How the server validates a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChallengeKind {
    #[default]
    #[serde(rename = "http-01")]
    Http01,
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
}

/// The challenge for one host (RFC 8555, section 8).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Challenge {
    pub host: String,
    pub token: String,
    pub key_authorization: String,
}

/// The last result of ACME Renewal Information (ARI, RFC 9773).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RenewalAdvice {
    /// The [`ManagedCertificate::digest`] that it applies to.
    pub certificate: String,
    /// The start and end of the suggested window; `None` if the server has suggested none.
    pub window: Option<(Timestamp, Timestamp)>,
    pub check_at: Timestamp,
}

impl Validity {
    pub fn lifetime(self) -> Duration {
        self.not_after.since(self.not_before)
    }

    /// The time at which `numerator / denominator` of the lifetime has passed.
    pub fn at_fraction(self, numerator: u32, denominator: u32) -> Timestamp {
        self.not_before + self.lifetime() / denominator * numerator
    }
}

impl ManagedCertificate {
    /// `None` if the client must not write this Secret: a user created it, copied it or replaced its certificate.
    pub fn read(secret: &Object) -> Option<Arc<Self>> {
        let digest = select::annotation(secret, DIGEST)?;
        let read = |secret: &Object| {
            let chain = secret.typed::<Secret>()?.data.unwrap_or_default().remove("tls.crt").unwrap_or_default();
            let text = |name| select::annotation(secret, name).unwrap_or_default();
            // A damaged annotation makes the certificate due, and the renewal repairs it.
            let time = |name| Timestamp::parse(text(name)).unwrap_or_default();
            Ok(Self {
                digest: chain_digest(&secret.key, &chain.0),
                directory: text(DIRECTORY).to_owned(),
                hosts: text(HOSTS).split(',').map(str::to_owned).collect_tree(),
                validity: Validity { not_before: time(NOT_BEFORE), not_after: time(NOT_AFTER) },
            })
        };
        secret.derive(read).ok().filter(|managed| managed.digest == digest)
    }

    /// Creates the Secret, or changes exactly the version `before`. Other keys, labels and annotations remain.
    pub fn write(&self, key: &ObjectKey, before: Option<&Object>, chain: &str, private_key: &PrivateKeyPem) -> Command {
        let annotations = json!({
            DIGEST: self.digest,
            DIRECTORY: self.directory,
            HOSTS: join_hosts(&self.hosts, ","),
            NOT_BEFORE: self.validity.not_before.rfc3339(),
            NOT_AFTER: self.validity.not_after.rfc3339(),
        });
        let body = json!({
            "metadata": { "name": &*key.name, "labels": { LABEL: "certificate" }, "annotations": annotations },
            "type": "kubernetes.io/tls",
            "data": { "tls.crt": base64(chain), "tls.key": base64(&private_key.0) },
        });
        create_or_patch(key, before, body)
    }
}

impl CertificateState {
    /// The key of the state of the TLS Secret `secret`.
    pub fn key(secret: &ObjectKey) -> ObjectKey {
        let mut name = format!("{NAME_PREFIX}{}", hex_digest(&secret.encode()));
        name.truncate(NAME_PREFIX.len() + 32);
        ObjectKey::new(id::SECRETS, NAMESPACE, &name)
    }

    /// Whether a Secret holds a state.
    pub fn is_state(secret: &Object) -> bool {
        select::label(secret, LABEL) == Some("state") && secret.key.name.starts_with(NAME_PREFIX)
    }

    /// `None` if the Secret cannot be decoded. Replacing such a state costs at most one order.
    pub fn read(secret: &Object) -> Option<Arc<Self>> {
        let read = |secret: &Object| {
            let json = secret.typed::<Secret>()?.data.unwrap_or_default().remove("state").unwrap_or_default();
            Ok(serde_json::from_slice::<Self>(&json.0).ok().map(Arc::new))
        };
        secret.derive(read).ok().and_then(|state| Option::clone(&state))
    }

    /// Creates the state of the TLS Secret `secret`, or changes exactly the version `before`.
    pub fn write(&self, secret: &ObjectKey, before: Option<&Object>) -> Command {
        let key = Self::key(secret);
        let annotations = json!({ SECRET: format!("{}/{}", secret.namespace, secret.name) });
        let body = json!({
            "metadata": { "name": &*key.name, "labels": { LABEL: "state" }, "annotations": annotations },
            "data": { "state": base64(&json!(self).to_string()) },
        });
        create_or_patch(&key, before, body)
    }
}

impl Challenge {
    /// The SHA-256 digest of the key authorization, which a TLS-ALPN-01 certificate contains (RFC 8737).
    pub fn digest(&self) -> impl AsRef<[u8]> + use<> {
        ring::digest::digest(&ring::digest::SHA256, self.key_authorization.as_bytes())
    }
}

impl std::fmt::Display for ChallengeKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Http01 => "HTTP-01",
            Self::TlsAlpn01 => "TLS-ALPN-01",
        })
    }
}

impl std::fmt::Debug for PrivateKeyPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKeyPem")
    }
}

/// The Secret with the account key, which is used with every directory.
pub fn account_secret() -> ObjectKey {
    ObjectKey::new(id::SECRETS, NAMESPACE, "shoal-acme-account")
}

/// Creates the Secret with the account key, unless it exists.
pub fn create_account_key(private_key: &PrivateKeyPem) -> Command {
    let key = account_secret();
    let metadata = json!({ "name": &*key.name, "labels": { LABEL: "account" } });
    create_or_patch(&key, None, json!({ "metadata": metadata, "data": { "tls.key": base64(&private_key.0) } }))
}

/// The value of [`ManagedCertificate::digest`].
pub fn chain_digest(secret: &ObjectKey, chain: &[u8]) -> String {
    hex_digest(&[&secret.encode(), b"\0".as_slice(), chain].concat())
}

pub(super) fn hex_digest(bytes: &[u8]) -> String {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn join_hosts(hosts: &BTreeSet<String>, separator: &str) -> String {
    hosts.iter().map(String::as_str).collect::<Vec<_>>().join(separator)
}

fn create_or_patch(key: &ObjectKey, before: Option<&Object>, body: Value) -> Command {
    match before {
        Some(before) => write::patch(before, body),
        None => Command::Create { resource: id::SECRETS, namespace: key.namespace.to_string(), body },
    }
}

fn base64(text: &str) -> ByteString {
    ByteString(text.into())
}
