//! The proxy's only source of a Service's endpoints, and the place where traffic is counted for sleep.
//!
//! The lookups are private. They are reached through a [`Destination`], which marks its Service as used while it exists.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::dial::TlsClient;
use super::failover;
use super::hold::{HeldBackendLookup, HeldRequest, RequestHolder};
use shoal_model::ObjectKey;
use shoal_route::backend::ServicePort;

/// Returns the current endpoints of a Service port.
pub type EndpointsNow = Arc<dyn Fn(&ServicePort) -> Arc<[SocketAddr]> + Send + Sync>;
/// Returns the Service port at a cluster IP, if its workload may sleep.
type HeldPortLookup = Box<dyn Fn(SocketAddr) -> Option<ServicePort> + Send + Sync>;
/// Returns whether the proxy may connect to an address.
type EndpointCheck<'a> = Box<dyn Fn(SocketAddr) -> bool + Send + Sync + 'a>;

/// Creates destinations.
pub(crate) struct Destinations {
    endpoints: EndpointsNow,
    holder: RequestHolder,
    held_port: OnceLock<HeldPortLookup>,
    /// The Services that were used since the last report. Each current use has a reference to the value.
    used: RwLock<BTreeMap<ObjectKey, Arc<()>>>,
}

/// The endpoints of a backend, and how to reach them.
pub(super) struct Destination<'a> {
    pub endpoints: Arc<[SocketAddr]>,
    pub tls: Option<Arc<TlsClient>>,
    pub is_http2: bool,
    source: &'a Destinations,
    /// Set if the endpoints are those of a Service, and can change during the request.
    service: Option<Cow<'a, ServicePort>>,
    usage: ServiceUse,
    check: Option<EndpointCheck<'a>>,
}

/// Keeps the Service of a destination awake until it is dropped.
pub(super) struct ServiceUse {
    _reference: Option<Arc<()>>,
}

impl Destinations {
    pub(super) fn new(endpoints: EndpointsNow) -> Self {
        Self { endpoints, holder: RequestHolder::default(), held_port: OnceLock::new(), used: RwLock::default() }
    }

    /// Enables the holding of traffic for sleeping workloads.
    pub(crate) fn hold_with(&self, backend: HeldBackendLookup, port: HeldPortLookup) {
        self.holder.lookup.get_or_init(|| backend);
        self.held_port.get_or_init(|| port);
    }

    pub(super) fn service<'a>(&'a self, port: Cow<'a, ServicePort>) -> Destination<'a> {
        // The use is recorded before the lookup, so it is either in the report that confirms a closure, or it is held.
        let known = self.used.read().get(&port.service).cloned();
        let reference = known.unwrap_or_else(|| Arc::clone(self.used.write().entry(port.service.clone()).or_default()));
        let usage = ServiceUse { _reference: Some(reference) };
        let endpoints = (self.endpoints)(&port);
        Destination { endpoints, tls: None, is_http2: false, source: self, service: Some(port), usage, check: None }
    }

    /// The addresses of a name. A cluster IP of a workload that may sleep stands for its Service, because a wake-up can
    /// take longer than the timeout for connecting.
    pub(super) fn external(&self, endpoints: Arc<[SocketAddr]>) -> Destination<'_> {
        if let Some(port) = self.held_port.get().and_then(|lookup| lookup(*endpoints.first()?)) {
            return self.service(Cow::Owned(port));
        }
        let usage = ServiceUse { _reference: None };
        Destination { endpoints, tls: None, is_http2: false, source: self, service: None, usage, check: None }
    }

    /// Tests the endpoints of a port without using them.
    pub(super) fn test(&self, port: &ServicePort, test: impl Fn(&[SocketAddr]) -> bool) -> bool {
        test(&(self.endpoints)(port))
    }

    /// The Services that are in use, or were since the last call.
    pub(super) fn take_used(&self) -> Vec<ObjectKey> {
        let mut used = self.used.write();
        let services = used.keys().cloned().collect();
        used.retain(|_, reference| Arc::strong_count(reference) > 1);
        services
    }
}

impl<'a> Destination<'a> {
    /// Reads the Service's endpoints again.
    pub fn refresh(&mut self) {
        if let Some(port) = &self.service {
            self.set_endpoints((self.source.endpoints)(port));
        }
    }

    /// Removes the endpoints that fail `check`, now and after each change.
    pub fn restrict(&mut self, check: EndpointCheck<'a>) {
        self.check = Some(check);
        self.set_endpoints(Arc::clone(&self.endpoints));
    }

    pub fn set_endpoints(&mut self, endpoints: Arc<[SocketAddr]>) {
        self.endpoints = match &self.check {
            Some(is_permitted) => endpoints.iter().copied().filter(|endpoint| is_permitted(*endpoint)).collect(),
            None => endpoints,
        };
    }

    /// Whether `endpoint` has left the Service, and another one can take its traffic.
    pub fn is_replaced(&self, endpoint: SocketAddr) -> bool {
        self.service.as_deref().is_some_and(|port| failover::is_replaced(endpoint, &(self.source.endpoints)(port)))
    }

    /// Whether the workload may sleep. Its pods then refuse connections during each wake-up.
    pub fn may_sleep(&self) -> bool {
        self.source
            .holder
            .lookup
            .get()
            .zip(self.service.as_deref())
            .is_some_and(|(lookup, port)| lookup(port).is_some())
    }

    /// Takes a slot to wake the workload and wait for it. `None` if it does not sleep, or a limit is reached.
    pub fn hold(&self) -> Option<HeldRequest<'a>> {
        self.source.holder.hold(self.service.as_deref()?)
    }

    /// Passes the use on to a response body.
    pub fn into_use(self) -> ServiceUse {
        self.usage
    }
}
