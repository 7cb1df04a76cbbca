//! The expiry of the certificates that the proxy serves, from ACME or not, as events and as a status.

use std::time::Duration;

use super::stored::Validity;
use super::wanted::SecretUsers;
use crate::Command;
use crate::cluster::status::certificates::{CertificateStatus, CertificateSummary, ExpiryState};
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};

/// A certificate expires soon in the last sixth of its lifetime, but not for longer than this.
const MAX_WARNING_PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);
/// Maximum number of certificates in a status.
const MAX_LISTED: usize = 20;

/// A TLS Secret that the proxy needs.
#[derive(Clone)]
pub struct ServedCertificate {
    pub secret: ObjectKey,
    pub users: SecretUsers,
    /// `None` if the Secret is missing or has no certificate.
    pub validity: Option<Validity>,
    /// Whether the ACME client stored the certificate.
    pub is_managed: bool,
}

impl ServedCertificate {
    /// The start of the period in which the certificate expires soon.
    pub fn warn_at(&self) -> Option<Timestamp> {
        let validity = self.validity?;
        let lifetime = validity.lifetime();
        Some(validity.not_before + lifetime.saturating_sub((lifetime / 6).min(MAX_WARNING_PERIOD)))
    }

    pub fn state(&self, now: Timestamp) -> ExpiryState {
        match self.validity {
            None => ExpiryState::Missing,
            Some(validity) if now >= validity.not_after => ExpiryState::Expired,
            Some(_) if self.warn_at().is_some_and(|at| now >= at) => ExpiryState::ExpiresSoon,
            Some(_) => ExpiryState::Valid,
        }
    }

    /// The warnings for the objects that use the certificate.
    pub fn notices(&self, now: Timestamp) -> Vec<Command> {
        let (reason, verb, validity) = match (self.state(now), self.validity) {
            (ExpiryState::Expired, Some(validity)) => ("CertificateExpired", "expired", validity),
            (ExpiryState::ExpiresSoon, Some(validity)) => ("CertificateExpiresSoon", "expires", validity),
            _ => return Vec::new(),
        };
        let message =
            format!("The certificate in Secret {} {verb} at {}", self.secret.name, validity.not_after.rfc3339());
        self.users.events(true, reason, &message)
    }
}

/// Summarizes `served`; `None` if it is empty. `last_error` returns the last failure to order for a Secret.
pub fn status(
    served: &[ServedCertificate],
    last_error: impl Fn(&ObjectKey) -> Option<String>,
    now: Timestamp,
) -> Option<CertificateStatus> {
    let summarize = |one: &ServedCertificate| CertificateSummary {
        secret: format!("{}/{}", one.secret.namespace, one.secret.name),
        state: one.state(now),
        not_after: one.validity.map(|validity| validity.not_after.rfc3339()),
        automatic: one.is_managed,
        last_error: if one.is_managed || one.validity.is_none() { last_error(&one.secret) } else { None },
    };
    let mut all: Vec<_> = served.iter().map(summarize).collect();
    all.shared_sort_by_key(|one| (!one.needs_attention(), one.not_after.is_none(), one.not_after.clone()));
    let status = CertificateStatus {
        count: all.len(),
        automatic: all.iter().filter(|one| one.automatic).count(),
        problems: all.iter().filter(|one| one.needs_attention()).count(),
        certificates: all.into_iter().take(MAX_LISTED).collect(),
    };
    (status.count > 0).then_some(status)
}
