//! The client of one authentication or authorization webhook, with its cache and limits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::client::ResponseLimits;
use crate::webhook_kubeconfig::{KubeconfigClient, WebhookKubeconfig};
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::json::is_true;
use shoal_registry::slow_calls::SlowCallLimit;
use shoal_store::Store;

/// Maximum number of concurrent calls. Further calls wait, within their timeout.
const MAX_IN_FLIGHT: usize = 64;
/// After this many timeouts in a row only one call at a time is made and the others fail at once, so that requests do not
/// pile up behind a dead webhook.
const MAX_TIMEOUTS: u32 = 3;
/// A response echoes the request, and a token can have 64 KiB.
const MAX_RESPONSE_BYTES: usize = 256 << 10;
/// The size of each cache, counted as the encoded statuses plus [`ENTRY_OVERHEAD_BYTES`] each.
const MAX_CACHE_BYTES: usize = 4 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// The API version of the reviews that a webhook receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReviewVersion {
    #[default]
    V1,
    V1Beta1,
}

/// The settings of one webhook.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReviewSettings {
    /// The kubeconfig. Empty if there is no webhook.
    pub config_file: PathBuf,
    pub version: ReviewVersion,
    /// Covers the wait for a turn and both attempts.
    pub timeout: Duration,
    /// How long a result that authenticates or allows is cached.
    pub accepted_ttl: Duration,
    /// How long another result is cached. Failures are not cached.
    pub rejected_ttl: Duration,
}

/// A checked configuration.
pub struct ReviewSetup {
    settings: ReviewSettings,
    kubeconfig: WebhookKubeconfig,
}

pub(super) struct WebhookReviewer {
    settings: ReviewSettings,
    client: KubeconfigClient,
    in_flight: Semaphore,
    slow_calls: SlowCallLimit,
    /// The number of timeouts since the last call that ended in time.
    timeouts: AtomicU32,
    probe: Semaphore,
    /// Separate caches, so that a flood of bad tokens cannot evict the good ones.
    accepted: Mutex<StatusCache>,
    rejected: Mutex<StatusCache>,
}

/// Statuses by the SHA-256 digest of their request, so that it holds no token.
#[derive(Default)]
struct StatusCache {
    entries: BTreeMap<Vec<u8>, (Instant, Arc<Value>)>,
    /// Includes replaced entries, which only makes the next reset earlier.
    bytes: usize,
}

impl ReviewSetup {
    /// Reads the kubeconfig. Returns `None` if there is no webhook.
    ///
    /// # Errors
    /// A message that names `setting`, the file and the cause.
    pub fn load(setting: &str, settings: &ReviewSettings) -> Result<Option<Self>, String> {
        let path = &settings.config_file;
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let kubeconfig = WebhookKubeconfig::load(path)
            .map_err(|cause| format!("failed to load {setting} {}: {cause}", path.display()))?;
        Ok(Some(Self { settings: settings.clone(), kubeconfig }))
    }
}

impl WebhookReviewer {
    pub fn new(setup: ReviewSetup, store: &Store) -> Self {
        Self {
            settings: setup.settings,
            client: setup.kubeconfig.into_client(store),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            slow_calls: SlowCallLimit::default(),
            timeouts: AtomicU32::new(0),
            probe: Semaphore::new(1),
            accepted: Mutex::default(),
            rejected: Mutex::default(),
        }
    }

    pub fn version(&self) -> ReviewVersion {
        self.settings.version
    }

    /// Returns the `status` of the response to `review`. `accepts` points to the field that is true for a positive result.
    pub async fn review(&self, review: &Value, accepts: &str) -> Result<Arc<Value>, String> {
        let body = Bytes::from(review.to_string());
        let digest = ring::digest::digest(&ring::digest::SHA256, &body);
        let key = digest.as_ref();
        if let Some(status) = [&self.accepted, &self.rejected].into_iter().find_map(|cache| cache.lock().get(key)) {
            return Ok(status);
        }
        // The limit has only this webhook, so it needs no name.
        let response = self.slow_calls.track("", Box::pin(self.call(body))).await;
        let response = response.map_err(|error| error.to_string())??;
        // The decoder's message could quote the token that the response echoes.
        let decoded = decode::decode(&response, Format::Json, Limits::REQUEST).ok();
        let status = decoded.and_then(|mut decoded| decoded.value.get_mut("status").map(Value::take));
        let status = Arc::new(status.filter(Value::is_object).ok_or("the response is not a review with a status")?);
        let (cache, ttl) = if is_true(&status, accepts) {
            (&self.accepted, self.settings.accepted_ttl)
        } else {
            (&self.rejected, self.settings.rejected_ttl)
        };
        cache.lock().insert(key, &status, ttl);
        Ok(status)
    }

    async fn call(&self, body: Bytes) -> Result<Bytes, String> {
        let _probe = match self.timeouts.load(Ordering::Relaxed) {
            ..MAX_TIMEOUTS => None,
            _ => Some(self.probe.try_acquire().map_err(|_| "the webhook does not respond")?),
        };
        let timeout = self.settings.timeout;
        let attempts = async {
            // The semaphore is never closed.
            let _permit = self.in_flight.acquire().await;
            // The client's own timeout must not end an attempt before the one below.
            let limits = ResponseLimits { timeout: timeout * 2, max_bytes: MAX_RESPONSE_BYTES };
            match self.client.post(body.clone(), limits).await {
                Ok(response) if !response.status().is_server_error() => Ok(response),
                _ => self.client.post(body, limits).await,
            }
        };
        let Ok(result) = tokio::time::timeout(timeout, attempts).await else {
            if self.timeouts.fetch_add(1, Ordering::Relaxed) == MAX_TIMEOUTS - 1 {
                tracing::warn!(kubeconfig = %self.settings.config_file.display(), "a webhook keeps timing out");
            }
            return Err(format!("the request timed out after {timeout:?}"));
        };
        self.timeouts.store(0, Ordering::Relaxed);
        let response = result.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("the webhook returned {}", response.status()));
        }
        Ok(response.into_body())
    }
}

impl StatusCache {
    fn get(&self, key: &[u8]) -> Option<Arc<Value>> {
        let (expires, status) = self.entries.get(key)?;
        (Instant::now() < *expires).then(|| Arc::clone(status))
    }

    /// A full cache starts again empty.
    fn insert(&mut self, key: &[u8], status: &Arc<Value>, ttl: Duration) {
        if ttl.is_zero() {
            return;
        }
        let bytes = status.to_string().len() + ENTRY_OVERHEAD_BYTES;
        if self.bytes + bytes > MAX_CACHE_BYTES {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.entries.insert(key.to_vec(), (Instant::now() + ttl, Arc::clone(status)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn auth_webhook_result_expires() {
        let mut cache = StatusCache::default();
        cache.insert(b"key", &Arc::new(Value::Null), TTL);
        tokio::time::advance(TTL / 2).await;
        assert!(cache.get(b"key").is_some());
        tokio::time::advance(TTL / 2).await;
        assert!(cache.get(b"key").is_none());
    }

    #[tokio::test]
    async fn auth_webhook_cache_is_bounded() {
        let mut cache = StatusCache::default();
        let status = Arc::new(Value::Null);
        for key in 0..20_000_u32 {
            cache.insert(&key.to_le_bytes(), &status, TTL);
            assert!(cache.entries.len() <= MAX_CACHE_BYTES / ENTRY_OVERHEAD_BYTES);
        }
    }
}
