//! What the log says of clients that send what cannot be served: one line for each address and kind of fault, then nothing for a
//! while, so that nobody fills the log. Bodies and messages stay out of it: they may hold secrets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;

use shoal_model::Timestamp;

/// For how long the same is not said again.
const QUIET_FOR: Duration = Duration::from_mins(10);
/// Most lines within that time.
const MAX_LINES: usize = 256;
/// Maximum length of a logged reason, in characters. A reason can quote parts of a token.
const MAX_REASON: usize = 256;

/// When each was said last.
#[derive(Default)]
pub struct RefusalLog(Mutex<BTreeMap<(Option<IpAddr>, &'static str), Timestamp>>);

impl RefusalLog {
    /// Notes an answer, which counts where it says that the request itself is at fault.
    pub fn answered(&self, client: Option<IpAddr>, code: StatusCode, now: Timestamp) {
        if matches!(code.as_u16(), 400 | 408 | 413 | 414 | 415 | 422 | 431) {
            self.refused(client, code.canonical_reason().unwrap_or_default(), now);
        }
    }

    /// Notes a refusal; `None` is a client inside the process.
    pub fn refused(&self, client: Option<IpAddr>, fault: &'static str, now: Timestamp) {
        if self.is_news(client, fault, now) {
            tracing::info!(
                ?client,
                fault,
                "rejected a request; similar rejections from this client are not logged for {QUIET_FOR:?}"
            );
        }
    }

    /// Notes credentials that were rejected for `reason`.
    pub fn authentication_failed(&self, client: Option<IpAddr>, reason: &str, now: Timestamp) {
        if self.is_news(client, "Unauthorized", now) {
            let reason: String = reason.chars().take(MAX_REASON).collect();
            tracing::info!(
                ?client,
                reason,
                "authentication failed; further failures of this client are not logged for {QUIET_FOR:?}"
            );
        }
    }

    /// Whether a line is due for this client and fault. If so, the line counts as written.
    pub fn is_news(&self, client: Option<IpAddr>, fault: &'static str, now: Timestamp) -> bool {
        // `now` may be before a line: requests end in another order than they begin, and clocks are set back.
        let is_recent = |at: &Timestamp| now.since(*at).max(at.since(now)) < QUIET_FOR;
        let mut said = self.0.lock();
        if said.get(&(client, fault)).is_some_and(is_recent) {
            return false;
        }
        said.retain(|_, at| is_recent(at));
        said.len() < MAX_LINES && said.insert((client, fault), now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_told_once_for_each_client_and_many_clients_are_bounded() {
        let (log, start) = (RefusalLog::default(), Timestamp(0));
        let client = |nth: u32| Some(IpAddr::from(nth.to_be_bytes()));
        assert!(log.is_news(client(0), "a", start) && log.is_news(client(0), "b", start));
        assert!(!log.is_news(client(0), "a", start + QUIET_FOR / 2));
        assert_eq!((1..1000).filter(|nth| log.is_news(client(*nth), "a", start)).count(), MAX_LINES - 2);
        assert!(log.is_news(client(0), "a", start + QUIET_FOR));
        assert!(!log.is_news(client(0), "a", start + QUIET_FOR / 2), "a slow request began before the last line");
    }
}
