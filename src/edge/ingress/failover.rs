//! Chooses the endpoint for each attempt of a request, and recognizes an endpoint whose machine has died.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

/// How long an endpoint may take to accept a connection.
pub const CONNECT: Duration = Duration::from_secs(2);
/// How often a request without a response checks that its endpoint still exists.
pub const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Endpoints that are tried for one request.
const MAX_TRIES: usize = 3;

/// The endpoint for the attempt after those at `tried`; `None` if there is no further attempt.
///
/// The pods of one node have adjacent addresses and fail together, so the attempts are spread over the whole list.
pub fn choose(endpoints: &[SocketAddr], turn: usize, tried: &[SocketAddr]) -> Option<SocketAddr> {
    if tried.len() >= MAX_TRIES {
        return None;
    }
    let start = turn.checked_rem(endpoints.len())? + tried.len() * endpoints.len() / MAX_TRIES;
    let (before, after) = endpoints.split_at(start % endpoints.len());
    after.iter().chain(before).copied().find(|endpoint| !tried.contains(endpoint))
}

/// Whether `endpoint` has left the Service, and another one can take its requests.
pub fn is_replaced(endpoint: SocketAddr, current: &[SocketAddr]) -> bool {
    !current.is_empty() && !current.contains(&endpoint)
}

/// Recent reachability probes. All requests that wait for one endpoint share one probe per [`CHECK_EVERY`].
#[derive(Default)]
pub struct Probes(Mutex<BTreeMap<SocketAddr, Arc<Probe>>>);

struct Probe {
    started: Instant,
    is_unreachable: OnceCell<bool>,
}

impl Probes {
    /// The result of the endpoint's current probe, which is started if there is none.
    pub async fn is_unreachable(&self, endpoint: SocketAddr) -> bool {
        let probe = self.current(endpoint);
        *probe.is_unreachable.get_or_init(|| is_unreachable(endpoint)).await
    }

    fn current(&self, endpoint: SocketAddr) -> Arc<Probe> {
        let mut probes = self.0.lock();
        let is_awaited = |probe: &Arc<Probe>| Arc::strong_count(probe) > 1 && !probe.is_unreachable.initialized();
        probes.retain(|_, probe| is_awaited(probe) || probe.started.elapsed() < CHECK_EVERY);
        let start = || Arc::new(Probe { started: Instant::now(), is_unreachable: OnceCell::new() });
        Arc::clone(probes.entry(endpoint).or_insert_with(start))
    }
}

/// Whether the endpoint's network stack no longer responds. A dead machine closes no connection, so a request that was
/// sent to it would wait for its whole timeout. A terminating pod accepts or refuses, and may finish its requests.
async fn is_unreachable(endpoint: SocketAddr) -> bool {
    match timeout(CONNECT, super::dial::tcp(endpoint)).await {
        Ok(Ok(_)) => false,
        Ok(Err(error)) => matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempts(count: u16, turn: usize) -> Vec<u16> {
        let endpoints: Vec<_> = (0..count).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
        let mut tried = Vec::new();
        while let Some(endpoint) = choose(&endpoints, turn, &tried) {
            tried.push(endpoint);
        }
        tried.iter().map(SocketAddr::port).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_share_a_probe_until_its_result_is_stale() {
        let (probes, endpoint) = (Probes::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let first = probes.current(endpoint);
        tokio::time::advance(CHECK_EVERY).await;
        assert!(Arc::ptr_eq(&first, &probes.current(endpoint)), "a probe in progress is shared");
        first.is_unreachable.set(false).unwrap();
        let second = probes.current(endpoint);
        assert!(!Arc::ptr_eq(&first, &second), "a stale result is not used");
        second.is_unreachable.set(true).unwrap();
        assert!(probes.is_unreachable(endpoint).await, "a fresh result is used without a connection");
        tokio::time::advance(CHECK_EVERY).await;
        probes.current(SocketAddr::from(([127, 0, 0, 1], 2)));
        assert_eq!(probes.0.lock().len(), 1, "stale probes are removed");
    }

    #[test]
    fn attempts_are_distinct_bounded_and_spread_over_the_endpoints() {
        assert_eq!(attempts(0, 5), [0; 0]);
        assert_eq!(attempts(1, 5), [0]);
        assert_eq!(attempts(2, 5), [1, 0]);
        assert_eq!(attempts(3, 5), [2, 0, 1]);
        assert_eq!(attempts(10, 5), [5, 8, 1]);
        assert_eq!(attempts(10, usize::MAX), [5, 8, 1]);
    }
}
