//! The paths for user certificates and CA rotation: `/shoal/v1/users` and `/shoal/v1/authority`.

use std::ops::RangeInclusive;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use shoal_kube::status::Status;
use shoal_model::Timestamp;

/// How long an administrator's kubeconfig may be good for: revocations are kept for as long.
pub const ADMIN_TTL: RangeInclusive<Duration> = Duration::from_mins(1)..=Duration::from_hours(365 * 24);
/// The prefix of user names that belong to system components.
pub const RESERVED_PREFIX: &str = "system:";

/// Manages user certificates and the cluster CA.
#[async_trait]
pub trait AccessAdmin: Send + Sync {
    /// Lists the unexpired user certificates and the revoked names.
    async fn users(&self) -> Result<Vec<UserEntry>, Status>;

    /// Revokes every certificate issued so far for `name`. Returns whether any of them had a record.
    async fn revoke_user(&self, name: &str) -> Result<bool, Status>;

    /// Returns the state of the CA.
    async fn authority(&self) -> Result<AuthorityStatus, Status>;

    /// Starts a rotation, or shortens the overlap of the running one. Signs `admin` with the new CA.
    async fn start_rotation(&self, overlap: Duration, admin: Option<AdminRequest>) -> Result<RotationStarted, Status>;

    /// Ends the overlap. 409 if no rotation is running.
    async fn finish_rotation(&self) -> Result<Value, Status>;

    /// Issues an administrator kubeconfig for `name`. Only the local control socket leads here.
    async fn named_kubeconfig(&self, name: &str, lifetime: Duration) -> Result<String, Status>;
}

/// One row of `shoal user list`. Times are RFC 3339.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserEntry {
    /// The user name.
    pub name: String,
    /// The groups in the certificates.
    pub groups: Vec<String>,
    /// When the latest certificate was issued. `None` for a revoked name without a record.
    pub issued: Option<String>,
    /// When the last certificate expires. `None` for a revoked name without a record.
    pub expires: Option<String>,
    /// Whether the certificates are revoked.
    pub revoked: bool,
    /// Whether the running rotation replaces their CA.
    pub old_ca: bool,
}

/// The phase of a CA rotation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthorityPhase {
    /// No rotation is running.
    #[default]
    Steady,
    /// Both CAs are trusted and the old one signs the API certificate.
    Overlap,
    /// The new CA signs, and nodes are renewing their certificates.
    Retiring,
}

/// The state of the cluster CA. Times are RFC 3339.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuthorityStatus {
    /// The phase of the rotation.
    pub phase: AuthorityPhase,
    /// The trusted CAs, the signing one first.
    pub authorities: Vec<AuthorityEntry>,
    /// The scheduled end of the overlap.
    pub overlap_ends: Option<String>,
    /// The nodes that hold up the phase.
    pub waiting_for: Vec<String>,
    /// The trusted CA certificates in PEM.
    pub bundle: String,
    /// The URL of the floating API address, if there is one.
    pub server: Option<String>,
}

/// A trusted CA.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthorityEntry {
    /// SHA-256 of its public key.
    pub fingerprint: String,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub expires: String,
}

/// A request for an administrator certificate that replaces the caller's.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AdminRequest {
    /// The user name.
    pub name: String,
    /// The certificate signing request in PEM.
    pub csr_pem: String,
    /// When the caller's certificate expires. `None` if the caller has none.
    pub expires: Option<Timestamp>,
}

impl AdminRequest {
    /// The lifetime of the new certificate. A rotation does not prolong the caller's access.
    pub fn lifetime(&self, now: Timestamp) -> Duration {
        let left = self.expires.map_or(Duration::from_hours(8), |expires| expires.since(now));
        left.min(*ADMIN_TTL.end())
    }
}

/// The response to a rotation request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RotationStarted {
    /// The fingerprints of the trusted CAs, as a line of text.
    pub message: String,
    /// The trusted CA certificates in PEM.
    pub bundle: String,
    /// The new administrator certificate in PEM. `None` if none was requested or the leader runs an older release.
    pub certificate: Option<String>,
    /// The scheduled end of the overlap, in RFC 3339.
    pub overlap_ends: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AccessRoute {
    Users,
    RevokeUser,
    Authority,
    Rotate,
    Finish,
}

impl AccessRoute {
    pub(super) fn parse(method: &str, parts: &[&str]) -> Option<Self> {
        match (method, parts) {
            ("GET" | "HEAD", ["users"]) => Some(Self::Users),
            ("POST", ["users", "revoke"]) => Some(Self::RevokeUser),
            ("GET" | "HEAD", ["authority"]) => Some(Self::Authority),
            ("POST", ["authority", "rotate"]) => Some(Self::Rotate),
            ("POST", ["authority", "finish"]) => Some(Self::Finish),
            _ => None,
        }
    }
}

/// Checks that a user certificate can have `name`. A CertificateSigningRequest can name `system:kube-scheduler`, for example.
///
/// # Errors
/// A message for the user.
pub fn check_revocable_name(name: &str) -> Result<(), String> {
    let is_component = name.starts_with(RESERVED_PREFIX) && !shoal_mesh::identity::is_cluster_identity(name);
    if is_component { Ok(()) } else { check_user_name(name) }
}

/// Checks that Shoal's own commands can issue a certificate under `name`.
///
/// # Errors
/// A message for the user.
pub fn check_user_name(name: &str) -> Result<(), String> {
    if name.is_empty() {
        return Err("the user name must not be empty".into());
    }
    if name.starts_with(RESERVED_PREFIX) {
        return Err(format!(
            "names that begin with `{RESERVED_PREFIX}` are reserved for nodes, ServiceAccounts and controllers"
        ));
    }
    Ok(())
}
