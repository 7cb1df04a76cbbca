//! The TLS certificates of Ingresses and Gateways in a status response.

use serde::{Deserialize, Serialize};

/// The TLS Secrets that the proxy needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CertificateStatus {
    pub count: usize,
    /// How many of them the ACME client has stored.
    pub automatic: usize,
    /// How many of them need attention.
    pub problems: usize,
    /// The first few: those that need attention, then the others, each by expiry.
    pub certificates: Vec<CertificateSummary>,
}

/// One TLS Secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CertificateSummary {
    /// `NAMESPACE/NAME`.
    pub secret: String,
    pub state: ExpiryState,
    /// RFC 3339.
    pub not_after: Option<String>,
    pub automatic: bool,
    /// Why the last ACME order failed or is delayed.
    pub last_error: Option<String>,
}

/// How close a certificate is to its expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ExpiryState {
    Valid,
    ExpiresSoon,
    Expired,
    /// The Secret does not exist or has no certificate. Also stands for a state that only a newer release knows.
    #[default]
    #[serde(other)]
    Missing,
}

impl CertificateStatus {
    /// The lines of `shoal status`.
    pub fn lines(&self) -> Vec<String> {
        let next = self.certificates.iter().find(|one| one.state == ExpiryState::Valid).filter(|_| self.problems == 0);
        let next = next.and_then(|one| Some(format!("; next expiry: {} at {}", one.secret, one.not_after.as_ref()?)));
        let (count, automatic) = (self.count, self.automatic);
        let mut lines = vec![format!("certificates: {count}, by ACME: {automatic}{}", next.unwrap_or_default())];
        lines.extend(self.certificates.iter().filter(|one| one.needs_attention()).map(CertificateSummary::line));
        let unlisted = self.problems.saturating_sub(self.certificates.len());
        lines.extend((unlisted > 0).then(|| format!("and {unlisted} more with problems")));
        lines
    }
}

impl CertificateSummary {
    pub fn needs_attention(&self) -> bool {
        self.state != ExpiryState::Valid || self.last_error.is_some()
    }

    fn line(&self) -> String {
        let at = self.not_after.as_deref().unwrap_or_default();
        let state = match self.state {
            ExpiryState::Valid => format!("expires at {at}"),
            ExpiryState::ExpiresSoon => format!("expires soon, at {at}"),
            ExpiryState::Expired => format!("expired at {at}"),
            ExpiryState::Missing => "has no certificate".to_owned(),
        };
        let error = self.last_error.as_ref().map(|error| format!("; last ACME error: {error}"));
        format!("{} {state}{}", self.secret, error.unwrap_or_default())
    }
}
