//! Counts the recent failures of backends. While there is none, a successful request costs one atomic load.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::destination::Destinations;
use super::http1::call::ExchangeFault;
use super::pool::SendError;
use shoal_route::access::target_name;
use shoal_route::backend::{BackendTarget, RouteBackend, RouteOwner};
use shoal_route::failure::{BackendFailure, BackendFault, RETAINED_FOR};
use shoal_route::table::RouteTable;

/// Backends with an entry. A further one replaces the one whose last failure is the oldest.
const MAX_BACKENDS: usize = 256;
/// Maximum length of an error message. That of a handshake can list the names in a certificate.
const MAX_DETAIL_BYTES: usize = 256;

/// The owner, and the name of the Service port or the external name and port.
type BackendKey = (Arc<RouteOwner>, Arc<str>, u16);

/// The latest series of failures of each backend.
#[derive(Default)]
pub(super) struct FailingBackends {
    series: Mutex<BTreeMap<BackendKey, Series>>,
    /// Written only under the lock.
    has_series: AtomicBool,
}

/// One failed attempt to reach a backend.
pub(super) struct FailedAttempt {
    pub cause: BackendFault,
    pub endpoint: Option<SocketAddr>,
    pub detail: String,
}

struct Series {
    backend: RouteBackend,
    last: FailedAttempt,
    count: u64,
    first_at: Instant,
    last_at: Instant,
    succeeded_at: Option<Instant>,
}

impl FailingBackends {
    pub fn count_failure(&self, backend: &RouteBackend, last: FailedAttempt) {
        let Some(key) = key_of(backend) else { return };
        let now = Instant::now();
        let mut all = self.series.lock();
        let ongoing = all.remove(&key).filter(|series| series.succeeded_at.is_none());
        let (count, first_at) = ongoing.map_or((1, now), |series| (series.count + 1, series.first_at));
        if all.len() >= MAX_BACKENDS {
            let oldest = all.values().map(|series| series.last_at).min();
            all.retain(|_, series| Some(series.last_at) != oldest);
        }
        all.insert(key, Series { backend: backend.clone(), last, count, first_at, last_at: now, succeeded_at: None });
        self.has_series.store(true, Ordering::Relaxed);
    }

    pub fn count_success(&self, backend: &RouteBackend) {
        if self.has_series.load(Ordering::Relaxed)
            && let Some(key) = key_of(backend)
            && let Some(series) = self.series.lock().get_mut(&key)
        {
            series.succeeded_at = Some(Instant::now());
        }
    }

    /// Forgets the backends that were removed or changed, because the change may be the repair.
    pub fn retain_configured(&self, routes: &RouteTable) {
        // Requests do not wait for the walk through the table.
        let mut stale = BTreeMap::new();
        for (key, series) in &*self.series.lock() {
            stale.insert(key.clone(), series.backend.clone());
        }
        if stale.is_empty() {
            return;
        }
        for (key, backend) in routes.backends().filter_map(|backend| Some((key_of(backend)?, backend))) {
            if stale.get(&key).is_some_and(|old| old.target == backend.target && old.tls == backend.tls) {
                stale.remove(&key);
            }
        }
        self.series.lock().retain(|key, _| !stale.contains_key(key));
    }

    /// The recent failures. Those of an endpoint that has left its Service are forgotten.
    pub fn report(&self, destinations: &Destinations) -> Vec<BackendFailure> {
        let now = Instant::now();
        let is_current = |series: &Series| match (&series.backend.target, series.last.endpoint) {
            (BackendTarget::Service(port), Some(endpoint)) => destinations.test(port, |all| all.contains(&endpoint)),
            _ => true,
        };
        let mut all = self.series.lock();
        all.retain(|_, series| now.duration_since(series.last_at) < RETAINED_FOR && is_current(series));
        self.has_series.store(!all.is_empty(), Ordering::Relaxed);
        let failures = all.iter().map(|((owner, target, _), series)| BackendFailure {
            owner: RouteOwner::clone(owner),
            target: target.to_string(),
            endpoint: series.last.endpoint,
            cause: series.last.cause,
            detail: series.last.detail.clone(),
            count: series.count,
            since_first: now.duration_since(series.first_at),
            since_last: now.duration_since(series.last_at),
            since_success: series.succeeded_at.map(|at| now.duration_since(at)),
        });
        failures.collect()
    }
}

impl FailedAttempt {
    pub fn new(cause: BackendFault, endpoint: SocketAddr, error: &(dyn Error + 'static)) -> Self {
        let tls = error.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref::<rustls::Error>());
        let mut detail = tls.map_or_else(|| error.to_string(), shoal_tls::explain);
        detail.truncate(detail.floor_char_boundary(MAX_DETAIL_BYTES));
        Self { cause, endpoint: Some(endpoint), detail }
    }

    pub fn not_permitted(host: &str, port: u16) -> Self {
        Self { cause: BackendFault::NotPermitted, endpoint: None, detail: target_name(host, port) }
    }

    pub fn of_connection(endpoint: SocketAddr, error: &io::Error) -> Self {
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        Self::new(if is_refused { BackendFault::Refused } else { BackendFault::Unreachable }, endpoint, error)
    }

    /// `None` if the error is not the backend's, or the request only waited for another one's connection.
    pub fn of_request(endpoint: SocketAddr, error: &SendError) -> Option<Self> {
        Some(match error {
            SendError::Connect(error) => Self::of_connection(endpoint, error.downcast_ref::<io::Error>()?),
            SendError::Handshake(error) => Self::new(BackendFault::Handshake, endpoint, &**error),
            SendError::Exchange(fault) => match fault {
                ExchangeFault::Upload(_) => return None,
                ExchangeFault::Http2(error) if error.is_user() => return None,
                ExchangeFault::Invalid(_) => Self::new(BackendFault::InvalidResponse, endpoint, fault),
                _ => Self::new(BackendFault::Closed, endpoint, fault),
            },
        })
    }
}

/// `None` if the backend is not counted. Mirrors and authentication services have no owner.
fn key_of(backend: &RouteBackend) -> Option<BackendKey> {
    let (name, port) = match &backend.target {
        BackendTarget::Service(port) => (&port.port, 0),
        BackendTarget::External(host) => (&host.name, host.port),
        BackendTarget::Dashboard(_) | BackendTarget::Unavailable(_) => return None,
    };
    (!backend.owner.ingress.is_empty()).then(|| (Arc::clone(&backend.owner), Arc::clone(name), port))
}
