//! Limits the rate and the concurrency of each client's requests, by the generic cell rate algorithm.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::quota::client_network;
use shoal_model::Cidr;
use shoal_route::filter::RateLimit;

/// Clients that are remembered. Above it, those without a request in progress are forgotten, which only relaxes limits.
const MAX_CLIENTS: usize = 100_000;
/// How often clients whose burst has recovered are forgotten.
const PURGE_EVERY: Duration = Duration::from_secs(10);

/// A zone, its rate, and a client.
type Key = (Arc<str>, u32, Cidr);

/// The state of all limits on this node.
#[derive(Default)]
pub(super) struct RateLimiter(Mutex<Clients>);

/// Counts a request as in progress until it is dropped.
pub(super) struct RatePermit(Option<(Arc<RateLimiter>, Key)>);

#[derive(Default)]
struct Clients {
    usage: BTreeMap<Key, Usage>,
    purged_at: Option<Instant>,
}

struct Usage {
    /// When the next request would be due at the sustained rate.
    due: Instant,
    in_progress: u32,
}

impl RateLimiter {
    /// `None` if the request exceeds `limit`. A rejected request does not count.
    pub fn admit(self: &Arc<Self>, limit: &RateLimit, client: IpAddr) -> Option<RatePermit> {
        if limit.exempt.iter().any(|range| range.contains(client)) {
            return Some(RatePermit(None));
        }
        let now = Instant::now();
        let key = (Arc::clone(&limit.zone), limit.requests_per_minute, client_network(client));
        let mut clients = self.0.lock();
        clients.purge(now);
        let usage = clients.usage.entry(key.clone()).or_insert(Usage { due: now, in_progress: 0 });
        let interval = Duration::from_mins(1).checked_div(limit.requests_per_minute).unwrap_or_default();
        let is_early = usage.due.saturating_duration_since(now) > interval.saturating_mul(limit.burst);
        if is_early || limit.concurrent > 0 && usage.in_progress >= limit.concurrent {
            return None;
        }
        usage.due = usage.due.max(now) + interval;
        if limit.concurrent == 0 {
            return Some(RatePermit(None));
        }
        usage.in_progress += 1;
        Some(RatePermit(Some((Arc::clone(self), key))))
    }
}

impl Clients {
    fn purge(&mut self, now: Instant) {
        if self.purged_at.is_none_or(|at| now >= at + PURGE_EVERY) {
            self.purged_at = Some(now);
            self.usage.retain(|_, usage| usage.in_progress > 0 || usage.due > now);
        }
        if self.usage.len() >= MAX_CLIENTS {
            // Every other one, so that the next purge is far away and half of the clients keep their state.
            let mut is_kept = false;
            self.usage.retain(|_, usage| {
                is_kept = !is_kept;
                is_kept || usage.in_progress > 0
            });
        }
    }
}

impl Drop for RatePermit {
    fn drop(&mut self) {
        if let Some((limiter, key)) = &self.0
            && let Some(usage) = limiter.0.lock().usage.get_mut(key)
        {
            usage.in_progress = usage.in_progress.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(requests_per_minute: u32, burst: u32, concurrent: u32) -> RateLimit {
        let exempt = vec!["192.0.2.128/25".parse().unwrap()];
        RateLimit { zone: "a".into(), requests_per_minute, burst, concurrent, exempt, status: 503 }
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_admits_a_burst_and_then_the_rate() {
        let (limiter, limit) = (Arc::<RateLimiter>::default(), limit(120, 4, 0));
        let admitted = |host: u8| (0..20).filter_map(|_| limiter.admit(&limit, [192, 0, 2, host].into())).count();
        assert_eq!([admitted(1), admitted(1), admitted(2), admitted(200)], [5, 0, 5, 20]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(admitted(1), 2);
        tokio::time::advance(PURGE_EVERY).await;
        assert_eq!((admitted(1), limiter.0.lock().usage.len()), (5, 1));
    }

    #[tokio::test]
    async fn concurrency_limit_counts_permits() {
        let (limiter, limit) = (Arc::<RateLimiter>::default(), limit(0, 0, 2));
        let admit = || limiter.admit(&limit, [192, 0, 2, 1].into());
        let mut held = vec![admit().unwrap(), admit().unwrap()];
        assert!(admit().is_none());
        held.pop();
        assert!(admit().is_some());
    }
}
