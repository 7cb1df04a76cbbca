//! Access to a single sweep, for the fuzz target `api_ports`.

use std::sync::Arc;

use super::{CheckedApi, DiscoveredResource, NamespaceSweeper};
use shoal_kube::object::Object;
use shoal_plan::aggregation::{NamespaceSweep, RemoteApi};

impl NamespaceSweeper<'_> {
    /// Sweeps `namespace` as if `api` had one resource, whose objects are deleted by name.
    pub async fn fuzz_sweep(&self, namespace: &Object, api: RemoteApi) -> NamespaceSweep {
        let mut resource = DiscoveredResource::default();
        resource.resource.push_str("pools");
        resource.verbs.push("list".to_owned());
        let backend = self.aggregator.backend(&api);
        let apis = [CheckedApi { api: Arc::new(api), backend, resources: Some(vec![resource]) }];
        self.sweep(namespace, &apis).await.1
    }
}
