//! Caches the reviews of kubelet requests, and limits how many run at once.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::access::{ClientCredential, KubeletAccess, KubeletVerdict, NodeSubresource};
use shoal_kube::status::{Reason, Status};

/// Entries for allowed requests, and as many for rejected ones, so that invalid tokens cannot evict a scraper's.
const MAX_ENTRIES: usize = 512;
const ALLOWED_TTL: Duration = Duration::from_mins(1);
const REJECTED_TTL: Duration = Duration::from_secs(10);
/// How long after its last review an allowed client stays allowed if no voter responds. Metrics matter most then.
const OUTAGE_TTL: Duration = Duration::from_mins(15);
const MAX_REVIEWS: usize = 8;
/// Includes the wait for a turn. It is well below the 10 s that Prometheus and metrics-server wait by default.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(4);

/// The SHA-256 of the credential, whether that is a token, and the page.
type Key = (Vec<u8>, bool, NodeSubresource);

/// A [`KubeletAccess`] with a cache.
pub struct CachedAccess {
    source: Box<dyn KubeletAccess>,
    turns: Semaphore,
    allowed: Verdicts,
    rejected: Verdicts,
}

#[derive(Default)]
struct Verdicts(Mutex<BTreeMap<Key, (Instant, KubeletVerdict)>>);

impl CachedAccess {
    pub fn new(source: Box<dyn KubeletAccess>) -> Self {
        Self { source, turns: Semaphore::new(MAX_REVIEWS), allowed: Verdicts::default(), rejected: Verdicts::default() }
    }
}

#[async_trait]
impl KubeletAccess for CachedAccess {
    async fn review(&self, credential: &ClientCredential, page: NodeSubresource) -> Result<KubeletVerdict, Status> {
        let (bytes, is_token) = match credential {
            ClientCredential::Token(token) => (token.as_bytes(), true),
            ClientCredential::Certificate(der) => (der.as_slice(), false),
        };
        let key = (digest(&SHA256, bytes).as_ref().to_vec(), is_token, page);
        if let Some(verdict) = self.allowed.get(&key, ALLOWED_TTL).or_else(|| self.rejected.get(&key, REJECTED_TTL)) {
            return Ok(verdict);
        }
        let review = async {
            // A client that was allowed before does not queue behind unknown ones.
            let is_known = self.allowed.get(&key, OUTAGE_TTL).is_some();
            let _turn = if is_known { None } else { self.turns.acquire().await.ok() };
            self.source.review(credential, page).await
        };
        let late = |_| Err(Status::new(Reason::ServiceUnavailable, "failed to review the request: timed out"));
        match timeout(REVIEW_TIMEOUT, review).await.unwrap_or_else(late) {
            Ok(KubeletVerdict::Allowed) => {
                self.allowed.insert(key, KubeletVerdict::Allowed);
                Ok(KubeletVerdict::Allowed)
            }
            Ok(verdict) => {
                self.allowed.0.lock().remove(&key);
                self.rejected.insert(key, verdict.clone());
                Ok(verdict)
            }
            Err(error) => self.allowed.get(&key, OUTAGE_TTL).ok_or(error),
        }
    }
}

impl Verdicts {
    fn get(&self, key: &Key, ttl: Duration) -> Option<KubeletVerdict> {
        self.0.lock().get(key).filter(|(at, _)| at.elapsed() < ttl).map(|(_, verdict)| verdict.clone())
    }

    fn insert(&self, key: Key, verdict: KubeletVerdict) {
        let mut entries = self.0.lock();
        entries.insert(key, (Instant::now(), verdict));
        if entries.len() > MAX_ENTRIES
            && let Some(oldest) = entries.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone())
        {
            entries.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Allows the token `good` while it holds `Some(true)`, and fails while it holds `None`.
    struct Voter(Arc<Mutex<Option<bool>>>);

    #[async_trait]
    impl KubeletAccess for Voter {
        async fn review(&self, credential: &ClientCredential, _: NodeSubresource) -> Result<KubeletVerdict, Status> {
            let allows = self.0.lock().ok_or_else(|| Status::internal("no voter"))?;
            let is_good = matches!(credential, ClientCredential::Token(token) if token == "good");
            Ok(if allows && is_good { KubeletVerdict::Allowed } else { KubeletVerdict::Unauthenticated })
        }
    }

    async fn is_allowed(cache: &CachedAccess, token: &str) -> Option<bool> {
        let verdict = cache.review(&ClientCredential::Token(token.into()), NodeSubresource::Metrics).await;
        verdict.ok().map(|verdict| verdict == KubeletVerdict::Allowed)
    }

    #[tokio::test(start_paused = true)]
    async fn kubelet_verdicts_expire() {
        let state = Arc::new(Mutex::new(None));
        let cache = CachedAccess::new(Box::new(Voter(Arc::clone(&state))));
        let steps = [
            (0, None, None),
            (0, Some(true), Some(true)),
            (59, Some(false), Some(true)),
            (2, Some(false), Some(false)),
            (9, Some(true), Some(false)),
            // A rejected client does not return during an outage.
            (2, None, None),
            (0, Some(true), Some(true)),
            (899, None, Some(true)),
            (2, None, None),
        ];
        for (step, (seconds, voter, expected)) in steps.into_iter().enumerate() {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            *state.lock() = voter;
            assert_eq!(is_allowed(&cache, "good").await, expected, "step {step}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn kubelet_rejections_evict_no_allowed_client() {
        let state = Arc::new(Mutex::new(Some(true)));
        let cache = CachedAccess::new(Box::new(Voter(Arc::clone(&state))));
        is_allowed(&cache, "good").await;
        for number in 0..MAX_ENTRIES + 10 {
            assert_eq!(is_allowed(&cache, &number.to_string()).await, Some(false));
        }
        *state.lock() = None;
        assert_eq!(is_allowed(&cache, "good").await, Some(true));
        assert_eq!(cache.rejected.0.lock().len(), MAX_ENTRIES);
    }
}
