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
    /// The value of the cookie. The browser sends it to every port of the host, so it is not sufficient alone.
    pub secret: String,
    /// The page stores this in `localStorage`, which other ports cannot read, and sends it with every request.
    pub page_secret: String,
    /// The code that was exchanged for this session.
    code: String,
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
            page_secret: generate_secret()?,
            code: code.to_owned(),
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

    /// Revokes the valid session that `code` was exchanged for. Returns whether there was one.
    pub fn revoke_by_code(&self, code: &str) -> bool {
        let sessions = self.sessions.lock();
        let Some(session) = sessions.iter().find(|session| session.is_valid() && is_same_secret(code, &session.code))
        else {
            return false;
        };
        session.revoke();
        true
    }

    /// Returns the valid session that has both secrets.
    pub fn find(&self, cookie: &str, page_secret: &str) -> Option<BrowserSession> {
        let sessions = self.sessions.lock();
        let session = sessions.iter().find(|session| session.is_valid() && is_same_secret(cookie, &session.secret))?;
        is_same_secret(page_secret, &session.page_secret).then(|| session.clone())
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

pub(super) fn generate_secret() -> Result<String, Failure> {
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

    fn is_logged_in(logins: &Logins, session: &BrowserSession) -> bool {
        logins.find(&session.secret, &session.page_secret).is_some()
    }

    #[test]
    fn dashboard_code_works_once() {
        let logins = Logins::new().unwrap();
        let code = logins.watch_code().borrow().clone();
        assert!(logins.redeem("").unwrap().is_none());
        assert!(logins.find(&code, &code).is_none(), "a code is not a cookie");
        let session = logins.redeem(&code).unwrap().unwrap();
        assert!(logins.redeem(&code).unwrap().is_none());
        assert!(is_logged_in(&logins, &session));
    }

    #[test]
    fn dashboard_session_needs_both_of_its_secrets() {
        let logins = Logins::new().unwrap();
        let session = log_in(&logins);
        let other = log_in(&logins);
        for wrong in ["", "1", session.secret.as_str(), other.page_secret.as_str()] {
            assert!(logins.find(&session.secret, wrong).is_none(), "{wrong}");
        }
        assert!(logins.find("", &session.page_secret).is_none());
    }

    #[test]
    fn dashboard_code_revokes_only_its_own_session() {
        let logins = Logins::new().unwrap();
        let session = log_in(&logins);
        let other = log_in(&logins);
        assert!(!logins.revoke_by_code(""));
        assert!(logins.revoke_by_code(&session.code));
        assert!(!is_logged_in(&logins, &session));
        assert!(is_logged_in(&logins, &other));
    }

    #[tokio::test(start_paused = true)]
    async fn dashboard_session_ends_by_revocation_eviction_or_expiry() {
        let logins = Logins::new().unwrap();
        let revoked = log_in(&logins);
        revoked.revoke();
        assert!(!is_logged_in(&logins, &revoked));

        let sessions: Vec<_> = (0..=MAX_SESSIONS).map(|_| log_in(&logins)).collect();
        assert!(!is_logged_in(&logins, &sessions[0]));
        assert!(is_logged_in(&logins, &sessions[1]));

        let start = Instant::now();
        sessions[1].ended().await;
        assert!(start.elapsed() >= SESSION_LIFETIME);
        assert!(!is_logged_in(&logins, &sessions[1]));
    }
}
