//! The proxy for Ingresses and Gateways. Its configuration is replaced as a whole, so a change breaks no connection.
//!
//! - Connections: `accept` assigns TCP connections to `workers`, and `listen` serves them. `proxy_protocol` reads its
//!   header, `tls` terminates or passes through, `quic` serves HTTP/3, `streams` and `datagrams` forward TCP and UDP, and
//!   `quota` limits them all. `splice` moves bytes between plain sockets.
//! - Protocols: `http1` implements HTTP/1.1 for clients and endpoints, and `http2` adapts hyper.
//! - Requests: `request` routes one, `filters` may change or answer it, and `forward` sends it to an endpoint through
//!   `pool` and `dial`, or over a connection that is `bound` to its client. `exchange`, `headers`, `body` and `response`
//!   hold its parts.
//! - Endpoints: `destination` looks them up and counts their use, and `hold` waits for a sleeping workload.
//!   `reach` checks the addresses of external names. `failures` counts the attempts that fail.
//! - Secrets: `materials` parses them into `certificates`, `verify` and `passwords`.

mod accept;
mod body;
mod bound;
mod buffer;
mod certificates;
mod config;
mod dashboard;
mod dashboard_limit;
mod datagrams;
mod destination;
mod dial;
mod exchange;
mod failover;
mod failures;
mod filters;
mod forward;
mod forward_policy;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod headers;
pub mod hold;
mod http1;
mod http2;
mod listen;
pub mod materials;
mod nginx;
mod passwords;
mod pool;
mod proxy_protocol;
mod quic;
mod quota;
mod rate_limit;
mod reach;
mod request;
mod response;
mod scope;
mod splice;
mod streams;
mod tls;
pub mod traffic;
mod verify;
mod workers;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use rustls::ServerConfig;
use rustls::sign::CertifiedKey;
use tokio::sync::Semaphore;

use crate::drain::Drain;
pub use buffer::BufferDisk;
pub use certificates::{CertificateError, certified};
use config::ActiveConfig;
pub use config::{ConfigChange, IngressConfig, PeerSettings};
pub use destination::EndpointsNow;
pub(crate) use dial::is_permitted;
use shoal_node::net::services::Services;
use shoal_route::backend::ExternalHost;
use shoal_route::failure::BackendFailure;
use traffic::{RouteMeters, TrafficReport};

/// Mirrored requests in progress. Further requests are not mirrored.
const MAX_MIRRORED: usize = 256;

/// Gives the addresses of a name or an IP literal to which the proxy may connect.
pub type Resolver = Box<dyn Fn(&ExternalHost) -> Pin<Box<dyn Future<Output = Vec<IpAddr>> + Send>> + Send + Sync>;

/// The proxy.
#[derive(shoal_model::ThreadSafe)]
pub struct IngressProxy {
    config: RwLock<Arc<ActiveConfig>>,
    meters: Mutex<RouteMeters>,
    failing: failures::FailingBackends,
    pub(crate) destinations: destination::Destinations,
    /// No external name resolves until it is set.
    pub(crate) resolver: OnceLock<Resolver>,
    /// Returns the current Services, for the check of external names.
    pub(crate) services: OnceLock<Box<dyn Fn() -> Arc<Services> + Send + Sync>>,
    pool: Arc<pool::Pool>,
    workers: Mutex<workers::Workers>,
    /// `None` until the cluster CA is known.
    dashboard: RwLock<Option<Arc<dial::TlsClient>>>,
    dashboard_limit: dashboard_limit::DashboardLimit,
    rate_limits: Arc<rate_limit::RateLimiter>,
    mirrors: Arc<Semaphore>,
    /// For names without a certificate of their own; nobody trusts it.
    fallback: Option<Arc<CertifiedKey>>,
    /// For handshakes without client certificates. Its session cache outlives changes of the routes.
    server_tls: Option<ServerConfig>,
    turn: AtomicUsize,
    probes: failover::Probes,
    max_body: u64,
    pub(crate) buffers: buffer::RequestBuffers,
    /// The HTTPS port and its `Alt-Svc` header, while HTTP/3 is served.
    alt_svc: RwLock<Option<(u16, http::HeaderValue)>>,
    counts: Counts,
    pub(crate) drain: Drain,
}

#[derive(Default)]
struct Counts {
    requests: Counter<u64, AtomicU64>,
    unrouted: Counter<u64, AtomicU64>,
    failed: Counter<u64, AtomicU64>,
}

impl IngressProxy {
    /// A proxy that serves nothing yet. Request bodies may have `max_body` bytes; 0 for any number.
    pub fn new(endpoints: EndpointsNow, max_body: u64) -> Arc<Self> {
        Arc::new(Self {
            config: RwLock::default(),
            meters: Mutex::default(),
            failing: failures::FailingBackends::default(),
            destinations: destination::Destinations::new(endpoints),
            resolver: OnceLock::new(),
            services: OnceLock::new(),
            pool: Arc::default(),
            workers: Mutex::default(),
            dashboard: RwLock::default(),
            dashboard_limit: dashboard_limit::DashboardLimit::default(),
            rate_limits: Arc::default(),
            mirrors: Arc::new(Semaphore::new(MAX_MIRRORED)),
            fallback: certificates::fallback(),
            server_tls: verify::server_config(rustls::server::WebPkiClientVerifier::no_client_auth()),
            turn: AtomicUsize::new(0),
            probes: failover::Probes::default(),
            max_body,
            buffers: buffer::RequestBuffers::default(),
            alt_svc: RwLock::default(),
            counts: Counts::default(),
            drain: Drain::default(),
        })
    }

    /// Serves this from the next request on.
    pub fn configure(&self, config: IngressConfig) {
        let previous = self.config();
        let active = ActiveConfig::new(config, &previous, &mut self.meters.lock());
        // `previous` is freed after the lock is released.
        *self.config.write() = Arc::new(active);
        self.failing.retain_configured(&self.config().routes);
    }

    /// The current configuration with `change` applied.
    pub(crate) fn changed(&self, change: ConfigChange) -> IngressConfig {
        change.apply(&self.config())
    }

    /// Verifies the API servers behind dashboard routes with these CAs from the next request on.
    pub fn set_cluster_ca(&self, pem: &str) {
        let client = dashboard::client(pem).map(Arc::new);
        *self.dashboard.write() =
            client.inspect_err(|error| tracing::warn!(%error, "failed to configure TLS for dashboard routes")).ok();
    }

    /// Takes the traffic of each route since the last call.
    pub fn take_traffic(&self) -> TrafficReport {
        TrafficReport { services: self.destinations.take_used(), ..self.meters.lock().report() }
    }

    /// The unsupported client certificates since the last call, by CA bundle.
    pub(crate) fn take_refused_certificates(&self) -> Vec<(shoal_model::ObjectKey, String)> {
        self.config().materials.take_refused()
    }

    /// The recent failures of backends.
    pub(crate) fn failures(&self) -> Vec<BackendFailure> {
        self.failing.report(&self.destinations)
    }

    /// Requests so far: all, unrouted, and failed.
    pub fn counts(&self) -> [u64; 3] {
        let Counts { requests, unrouted, failed } = &self.counts;
        [requests.get(), unrouted.get(), failed.get()]
    }

    fn config(&self) -> Arc<ActiveConfig> {
        Arc::clone(&self.config.read())
    }
}

#[cfg(test)]
mod tests;
