//! The proxy for requests from outside. What it knows is replaced whole: a change of routes or certificates breaks no connection.
//!
//! Rooms: `request` how one is passed on, `body` a request's body that a second endpoint can still get, `certificates` by host name,
//! `headers` what is refused and added, `listen` the ports, `quic` HTTP/3, `quota` limits on connections.

mod body;
mod certificates;
mod dashboard;
mod dashboard_limit;
mod failover;
mod headers;
pub mod hold;
mod listen;
mod quic;
mod quota;

mod request;
pub mod traffic;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use rustls::sign::CertifiedKey;

use crate::drain::Drain;
use body::ForwardedBody;
pub use certificates::{CertificateError, certified};
pub use listen::IngressPorts;
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::{RouteTable, ServicePort};
use traffic::{RouteMeter, RouteMeters, TrafficReport};

/// Idle connections that are kept to one endpoint.
const MAX_IDLE: usize = 64;

/// What the proxy serves.
#[derive(Default)]
pub struct IngressConfig {
    /// Where requests go.
    pub routes: RouteTable,
    /// Certificates by their Secrets; those that are none are not here.
    pub certificates: BTreeMap<ObjectKey, Arc<CertifiedKey>>,
}

/// Gives the endpoints of a service's port as they are now, those first that should be asked.
pub type EndpointsNow = Arc<dyn Fn(&ServicePort) -> Vec<SocketAddr> + Send + Sync>;

/// An [`IngressConfig`] in use.
#[derive(Default)]
struct ActiveConfig {
    routes: RouteTable,
    certificates: BTreeMap<ObjectKey, Arc<CertifiedKey>>,
    /// In the order of [`RouteTable::owners`].
    meters: Vec<Arc<RouteMeter>>,
}

/// The proxy.
pub struct IngressProxy {
    config: RwLock<Arc<ActiveConfig>>,
    meters: Mutex<RouteMeters>,
    endpoints: EndpointsNow,
    http1: Client<HttpConnector, ForwardedBody>,
    http2: Client<HttpConnector, ForwardedBody>,
    /// `None` until the cluster CA is known.
    dashboard: RwLock<Option<dashboard::DashboardClient>>,
    dashboard_limit: dashboard_limit::DashboardLimit,
    /// For names without a certificate of their own; nobody trusts it.
    fallback: Option<Arc<CertifiedKey>>,
    turn: AtomicUsize,
    probes: failover::Probes,
    max_body: u64,
    /// Tells clients of HTTPS where HTTP/3 is served, while it is.
    alt_svc: RwLock<Option<http::HeaderValue>>,
    counts: Counts,
    pub(crate) drain: Drain,
    pub(crate) holder: hold::RequestHolder,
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
        let client = |http2: bool| {
            let mut connector = HttpConnector::new();
            connector.set_connect_timeout(Some(failover::CONNECT));
            connector.set_nodelay(true);
            let mut client = Client::builder(TokioExecutor::new());
            client.pool_timer(TokioTimer::new()).pool_max_idle_per_host(MAX_IDLE).http2_only(http2).build(connector)
        };
        Arc::new(Self {
            config: RwLock::default(),
            meters: Mutex::default(),
            endpoints,
            http1: client(false),
            http2: client(true),
            dashboard: RwLock::default(),
            dashboard_limit: dashboard_limit::DashboardLimit::default(),
            fallback: certificates::fallback(),
            turn: AtomicUsize::new(0),
            probes: failover::Probes::default(),
            max_body: if max_body == 0 { u64::MAX } else { max_body },
            alt_svc: RwLock::default(),
            counts: Counts::default(),
            drain: Drain::default(),
            holder: hold::RequestHolder::default(),
        })
    }

    /// Serves this from the next request on.
    pub fn configure(&self, config: IngressConfig) {
        let IngressConfig { routes, certificates } = config;
        let meters = self.meters.lock().configure(routes.owners());
        *self.config.write() = Arc::new(ActiveConfig { routes, certificates, meters });
    }

    /// Verifies the API servers behind dashboard routes with these CAs from the next request on.
    pub fn set_cluster_ca(&self, pem: &str) {
        let client = dashboard::client(pem);
        *self.dashboard.write() =
            client.inspect_err(|error| tracing::warn!(%error, "failed to configure TLS for dashboard routes")).ok();
    }

    /// Takes the traffic of each route since the last call.
    pub fn take_traffic(&self) -> TrafficReport {
        self.meters.lock().report()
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
