//! Resolves a Service port to its ready endpoints, from the EndpointSlices of the local replica.
//!
//! Each version of a slice is decoded once. A lookup compares the revisions of the namespace's slices with the cached
//! ones, so it is as current as the replica and needs no background task.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Scope};
use shoal_store::{Record, Store};
use shoal_world::memory::ExpiringCache;

/// The label that names a slice's Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
const MAX_CACHED_NAMESPACES: usize = 256;

/// Selects a TCP port of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServicePort<'a> {
    /// By `spec.ports[].port`.
    Number(u16),
    /// By `spec.ports[].name`. The empty name also selects the only port of a Service.
    Name(&'a str),
}

/// A ready endpoint of a Service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadyEndpoint {
    pub address: SocketAddr,
    /// The pod that its `targetRef` names, if that pod is in the Service's namespace.
    pub pod: Option<Arc<str>>,
}

/// Why a Service port has no endpoint.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    #[error("service {0:?} not found")]
    NoService(String),
    #[error("no endpoints available for service {0:?}")]
    NoEndpoints(String),
    #[error("service {service:?} is an alias for {host}")]
    ExternalName { service: String, host: String },
    #[error("failed to decode service {0:?}: {1}")]
    Decode(String, serde_json::Error),
    #[error("failed to list EndpointSlices: {0}")]
    Store(#[from] shoal_store::Error),
}

/// The cause of [`ResolveError::NoEndpoints`].
#[derive(Debug, PartialEq, Eq)]
pub enum MissingEndpoints {
    /// The Service has no such TCP port.
    Port,
    /// The Service has no EndpointSlice.
    Slices,
    /// No endpoint of the port with this name is ready.
    Ready(String),
}

/// Finds the endpoints of Services. One resolver serves all clients of a node.
pub struct EndpointResolver {
    store: Store,
    namespaces: Arc<ExpiringCache<Arc<str>, Arc<SlicesByName>>>,
    created_clients: AtomicU64,
}

type SlicesByName = BTreeMap<Arc<str>, Arc<DecodedSlice>>;

#[derive(Default)]
struct DecodedSlice {
    revision: Revision,
    service: String,
    ports: Vec<(String, u16)>,
    /// The ready addresses, with their pods.
    addresses: Vec<(IpAddr, Option<Arc<str>>)>,
}

impl EndpointResolver {
    pub fn new(store: Store) -> Self {
        Self { store, namespaces: ExpiringCache::new(MAX_CACHED_NAMESPACES), created_clients: AtomicU64::new(0) }
    }

    /// A pseudo-random start for a new client's round robin. A rarely called webhook gets a new client for each call.
    pub(super) fn first_turn(&self) -> usize {
        let number = self.created_clients.fetch_add(1, Ordering::Relaxed);
        BuildHasherDefault::<DefaultHasher>::default().hash_one(number) as usize
    }

    /// The ready endpoints of a Service port, in a stable order. The result is never empty.
    pub fn resolve(
        &self,
        namespace: &str,
        name: &str,
        port: ServicePort<'_>,
    ) -> Result<Vec<ReadyEndpoint>, ResolveError> {
        let port_name = self.port_name(namespace, name, port)?;
        let slices = self.slices(namespace)?;
        let mut endpoints = Vec::new();
        for slice in slices.values().filter(|slice| slice.service == name) {
            let Some((_, number)) = slice.ports.iter().find(|(own, _)| *own == port_name) else { continue };
            for (ip, pod) in &slice.addresses {
                endpoints.push(ReadyEndpoint { address: SocketAddr::new(*ip, *number), pod: pod.clone() });
            }
        }
        if endpoints.is_empty() { Err(ResolveError::NoEndpoints(name.to_owned())) } else { Ok(endpoints) }
    }

    /// Finds out why [`Self::resolve`] returned [`ResolveError::NoEndpoints`].
    pub fn diagnose(&self, namespace: &str, name: &str, port: ServicePort<'_>) -> MissingEndpoints {
        let Ok(port_name) = self.port_name(namespace, name, port) else { return MissingEndpoints::Port };
        let has_slice = self.slices(namespace).is_ok_and(|slices| slices.values().any(|slice| slice.service == name));
        if has_slice { MissingEndpoints::Ready(port_name) } else { MissingEndpoints::Slices }
    }

    /// The name of the selected port, by which slices list it.
    fn port_name(&self, namespace: &str, name: &str, selected: ServicePort<'_>) -> Result<String, ResolveError> {
        let record = self.store.get(&ObjectKey::new(id::SERVICES, namespace, name));
        let record = record.ok_or_else(|| ResolveError::NoService(name.to_owned()))?;
        let service: Service =
            serde_json::from_slice(&record.value).map_err(|error| ResolveError::Decode(name.to_owned(), error))?;
        let spec = service.spec.unwrap_or_default();
        if let Some(host) = spec.external_name.filter(|_| spec.type_.as_deref() == Some("ExternalName")) {
            return Err(ResolveError::ExternalName { service: name.to_owned(), host });
        }
        let ports = spec.ports.unwrap_or_default();
        let is_only = ports.len() == 1;
        let mut tcp = ports.into_iter().filter(|port| port.protocol.as_deref().is_none_or(|own| own == "TCP"));
        let port = tcp.find(|port| match selected {
            ServicePort::Number(number) => port.port == i32::from(number),
            ServicePort::Name("") => is_only,
            ServicePort::Name(name) => port.name.as_deref() == Some(name),
        });
        port.map(|port| port.name.unwrap_or_default()).ok_or_else(|| ResolveError::NoEndpoints(name.to_owned()))
    }

    fn slices(&self, namespace: &str) -> Result<Arc<SlicesByName>, ResolveError> {
        let mut records = Vec::new();
        self.store.scan(&Scope::resource(id::ENDPOINT_SLICES, Some(namespace)), None, |record| records.push(record))?;
        let cached = self.namespaces.get(namespace).unwrap_or_default();
        // A revision can write several slices, so the names are compared too.
        let versions = records.iter().map(|record| (&record.key.name, record.modified));
        if versions.eq(cached.iter().map(|(name, slice)| (name, slice.revision))) {
            return Ok(cached);
        }
        let decode = |record: &Arc<Record>| {
            let unchanged = cached.get(&record.key.name).filter(|slice| slice.revision == record.modified).cloned();
            (Arc::clone(&record.key.name), unchanged.unwrap_or_else(|| Arc::new(DecodedSlice::of(record))))
        };
        let current = Arc::new(records.iter().map(decode).collect_tree::<SlicesByName>());
        self.namespaces.insert(namespace.into(), Arc::clone(&current));
        Ok(current)
    }
}

impl DecodedSlice {
    /// A slice that cannot be decoded has no endpoints, as in the Service rules of the nodes.
    fn of(record: &Record) -> Self {
        let mut decoded = Self { revision: record.modified, ..Self::default() };
        let Ok(slice) = serde_json::from_slice::<EndpointSlice>(&record.value) else { return decoded };
        decoded.service = slice.metadata.labels.and_then(|mut labels| labels.remove(SERVICE_NAME)).unwrap_or_default();
        for port in slice.ports.into_iter().flatten() {
            let number = port.port.and_then(|number| u16::try_from(number).ok());
            decoded.ports.extend(number.map(|number| (port.name.unwrap_or_default(), number)));
        }
        for endpoint in slice.endpoints.into_iter().flatten() {
            let is_ready = endpoint.conditions.and_then(|conditions| conditions.ready).unwrap_or(true);
            let ip = endpoint.addresses.first().and_then(|address| address.parse().ok()).filter(|_| is_ready);
            let target =
                endpoint.target_ref.filter(|target| target.namespace.as_deref() == Some(&record.key.namespace));
            decoded.addresses.extend(ip.map(|ip| (ip, target.and_then(|target| target.name).map(Arc::from))));
        }
        decoded
    }
}
