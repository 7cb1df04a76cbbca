//! The APIServices that name another server, and this node's state for each.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;

use super::backend::ExtensionBackend;
use super::built_in::COMPUTED_APIS;
use super::merge::RemoteDocuments;
use crate::client::{EndpointResolver, HttpsClient};
use crate::credentials::front_proxy::FrontProxyIdentity;
use crate::request::request_info::RequestInfo;
use shoal_kube::kinds::built_in_group_priority;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::aggregation::RemoteApi;
use shoal_registry::Registry;
use shoal_registry::admission::{CompiledObjects, ConfigProjection};

/// The state that the proxy, discovery and the background tasks share.
pub struct Aggregator {
    pub(super) registry: Arc<Registry>,
    pub(super) resolver: Arc<EndpointResolver>,
    identity: FrontProxyIdentity,
    apis: ConfigProjection<Arc<RemoteApi>>,
    /// By the name of the APIService.
    backends: Mutex<BTreeMap<String, Arc<ExtensionBackend>>>,
}

impl Aggregator {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self {
            resolver: Arc::new(EndpointResolver::new(registry.store().clone())),
            registry,
            identity: FrontProxyIdentity::default(),
            apis: ConfigProjection::new(id::API_SERVICES, |object| RemoteApi::read(&object).map(Arc::new)),
            backends: Mutex::default(),
        }
    }

    /// The APIService that a request is proxied to. `None` if this node serves the request.
    pub(crate) fn route(&self, info: &RequestInfo) -> Result<Option<Arc<RemoteApi>>, Status> {
        let named = info.resource.as_ref().map(|resource| (resource.group.as_str(), resource.version.as_str()));
        let named = named.or_else(|| info.path.strip_prefix("/apis/")?.trim_end_matches('/').split_once('/'));
        let Some((group, version)) = named.filter(|(group, _)| built_in_group_priority(group).is_none()) else {
            return Ok(None);
        };
        let apis = self.apis()?;
        Ok(apis.iter().map(|(_, api)| api).find(|api| api.group == group && api.version == version).cloned())
    }

    /// Whether an APIService or a CustomResourceDefinition takes the place of a computed group. It replaces all versions,
    /// so that two versions never have different sources.
    pub(crate) fn is_replaced(&self, group: &str) -> Result<bool, Status> {
        let is_registered = self.apis()?.iter().any(|(_, api)| api.group == group);
        Ok(is_registered || !self.registry.catalog().versions_of(group).is_empty())
    }

    /// What the aggregated APIs and the computed groups contribute to discovery and OpenAPI at this moment.
    pub(crate) fn documents(&self) -> Result<RemoteDocuments, Status> {
        let apis = self.apis()?;
        let observed = apis.iter().map(|(_, api)| (Arc::clone(api), self.backend(api).observed.lock().clone()));
        let mut documents: Vec<_> = observed.collect();
        for (api, state) in COMPUTED_APIS.iter() {
            if !self.is_replaced(&api.group)? {
                documents.push((Arc::clone(api), state.clone()));
            }
        }
        Ok(RemoteDocuments::new(documents))
    }

    /// Kubernetes' availability metrics. They are written by hand, because the encoder would give both one name.
    pub(crate) fn metrics(&self) -> String {
        const NAME: &str = "aggregator_unavailable_apiservice";
        let mut gauges =
            format!("# HELP {NAME} 1 if the last availability check of the APIService failed.\n# TYPE {NAME} gauge\n");
        let mut counters = format!(
            "# HELP {NAME}_total Number of times that an APIService became unavailable, by reason.\n# TYPE {NAME}_total counter\n"
        );
        for (name, backend) in &*self.backends.lock() {
            let observed = backend.observed.lock();
            let Some(availability) = &observed.availability else { continue };
            let _ = writeln!(gauges, "{NAME}{{name={name:?}}} {}", u8::from(!availability.is_available()));
            for (reason, count) in &observed.outages {
                let _ = writeln!(counters, "{NAME}_total{{name={name:?},reason={reason:?}}} {count}");
            }
        }
        gauges + &counters
    }

    /// The APIServices, as new as the local replica.
    pub(super) fn apis(&self) -> Result<CompiledObjects<Arc<RemoteApi>>, Status> {
        self.apis.get(self.registry.store(), "")
    }

    pub(super) fn backend(&self, api: &RemoteApi) -> Arc<ExtensionBackend> {
        let mut backends = self.backends.lock();
        if let Some(backend) = backends.get(&api.name).filter(|backend| backend.server == api.server) {
            return Arc::clone(backend);
        }
        let backend = Arc::new(ExtensionBackend::new(api.server.clone()));
        backends.insert(api.name.clone(), Arc::clone(&backend));
        backend
    }

    /// The client of a backend, with this node's current certificate.
    pub(super) fn client(&self, backend: &ExtensionBackend) -> Result<Arc<HttpsClient>, String> {
        backend.client(&self.resolver, self.identity.credential(&self.registry)?)
    }

    /// Drops the state and the idle connections of the APIServices that are not in `apis`.
    pub(super) fn retain(&self, apis: &CompiledObjects<Arc<RemoteApi>>) {
        self.backends.lock().retain(|name, _| apis.get(name).is_some());
    }
}
