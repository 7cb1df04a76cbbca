//! The one-time code of the printed link, and the sessions that browsers got for earlier codes.

use std::collections::VecDeque;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;

/// How long a browser stays logged in.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_hours(12);
/// A further log-in ends the oldest session.
const MAX_SESSIONS: usize = 16;

/// The state of all log-ins. It ends with the process.
pub(super) struct Logins {
    code: watch::Sender<String>,
    /// Oldest first.
    sessions: Mutex<VecDeque<BrowserSession>>,
}

/// The log-in of one browser.
#[derive(Clone)]
pub(super) struct BrowserSession {
    /// The value of the cookie.
    pub secret: String,
    expires: Instant,
    revoked: CancellationToken,
}

impl Logins {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self { code: watch::Sender::new(generate_secret()?), sessions: Mutex::default() })
    }

    /// Returns the valid code, which changes with each log-in.
    pub fn watch_code(&self) -> watch::Receiver<String> {
        self.code.subscribe()
    }

    /// Exchanges the code for a session. Returns `None` if the code is wrong or was used before.
    pub fn redeem(&self, code: &str) -> Result<Option<BrowserSession>, Failure> {
        let mut sessions = self.sessions.lock();
        if !is_same_secret(code, &self.code.borrow()) {
            return Ok(None);
        }
        let session = BrowserSession {
            secret: generate_secret()?,
            expires: Instant::now() + SESSION_LIFETIME,
            revoked: CancellationToken::new(),
        };
        self.code.send_replace(generate_secret()?);
        sessions.retain(BrowserSession::is_valid);
        if sessions.len() >= MAX_SESSIONS
            && let Some(oldest) = sessions.pop_front()
        {
            oldest.revoke();
        }
        sessions.push_back(session.clone());
        Ok(Some(session))
    }

    /// Returns the valid session of a cookie.
    pub fn find(&self, secret: &str) -> Option<BrowserSession> {
        let sessions = self.sessions.lock();
        sessions.iter().find(|session| session.is_valid() && is_same_secret(secret, &session.secret)).cloned()
    }
}

impl BrowserSession {
    pub fn revoke(&self) {
        self.revoked.cancel();
    }

    /// Waits until the session is revoked or expires.
    pub async fn ended(&self) {
        let _ = tokio::time::timeout_at(self.expires, self.revoked.cancelled()).await;
    }

    fn is_valid(&self) -> bool {
        !self.revoked.is_cancelled() && Instant::now() < self.expires
    }
}

fn generate_secret() -> Result<String, Failure> {
    let mut bytes = [0; 24];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Failure::new("failed to read the system's random source"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// Compares digests, so that the duration reveals nothing about the secret.
fn is_same_secret(given: &str, secret: &str) -> bool {
    digest(&SHA256, given.as_bytes()).as_ref() == digest(&SHA256, secret.as_bytes()).as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_in(logins: &Logins) -> BrowserSession {
        let code = logins.watch_code().borrow().clone();
        logins.redeem(&code).unwrap().unwrap()
    }

    #[test]
    fn dashboard_code_works_once() {
        let logins = Logins::new().unwrap();
        let code = logins.watch_code().borrow().clone();
        assert!(logins.redeem("").unwrap().is_none());
        assert!(logins.find(&code).is_none(), "a code is not a cookie");
        let session = logins.redeem(&code).unwrap().unwrap();
        assert!(logins.redeem(&code).unwrap().is_none());
        assert!(logins.find(&session.secret).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn dashboard_session_ends_by_revocation_eviction_or_expiry() {
        let logins = Logins::new().unwrap();
        let revoked = log_in(&logins);
        revoked.revoke();
        assert!(logins.find(&revoked.secret).is_none());

        let sessions: Vec<_> = (0..=MAX_SESSIONS).map(|_| log_in(&logins)).collect();
        assert!(logins.find(&sessions[0].secret).is_none());
        assert!(logins.find(&sessions[1].secret).is_some());

        let start = Instant::now();
        sessions[1].ended().await;
        assert!(start.elapsed() >= SESSION_LIFETIME);
        assert!(logins.find(&sessions[1].secret).is_none());
    }
}
