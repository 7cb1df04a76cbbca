//! Deletes the objects that terminating namespaces have in aggregated APIs.
//!
//! The namespace controller is pure and sees only the store. This task runs beside it and publishes each result as an
//! input, without which the controller does not finalize a namespace.

#[cfg(feature = "fuzz")]
mod fuzz;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::aggregator::Aggregator;
use super::backend::{ExtensionBackend, ServerState};
use super::headers::{escape, own_request};
use super::resources::DiscoveredResource;
use crate::client::ResponseLimits;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ResourceName, Scope};
use shoal_plan::aggregation::{NAMESPACE_CONTROLLER, NamespaceSweep, NamespaceSweeps, RemoteApi};
use shoal_plan::cluster::placement;
use shoal_plan::cluster::restore::mark_key;
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_plan::cluster::status::admission::is_metrics_api;
use shoal_plan::{Snapshot, write};
use shoal_view::{ObjectCache, Stored as _, Watcher};
use shoal_world::pool;

const USER: &str = "system:serviceaccount:kube-system:namespace-controller";
const ACCEPT_METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between two sweeps of one namespace.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_NAMESPACES: usize = 8;
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_mins(1), max_bytes: 32 << 20 };
/// A server's error message is cut to this many characters in a condition.
const MAX_MESSAGE_CHARS: usize = 256;

/// The task's dependencies.
pub struct NamespaceSweeper<'a> {
    pub aggregator: &'a Aggregator,
    /// The cache that the namespace controller reads.
    pub objects: &'a ObjectCache,
    /// This node's name. `None` if the node runs all controllers without placements.
    pub node: Option<&'a str>,
}

/// An APIService that has been checked at least once.
struct CheckedApi {
    api: Arc<RemoteApi>,
    backend: Arc<ExtensionBackend>,
    /// The namespaced resources that can be deleted. `None` if discovery is stale.
    resources: Option<Vec<DiscoveredResource>>,
}

#[derive(Deserialize)]
struct ItemList {
    #[serde(deserialize_with = "Option::deserialize")]
    items: Option<Vec<Item>>,
}

#[derive(Deserialize)]
struct Item {
    metadata: ItemMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ItemMetadata {
    name: String,
    finalizers: Option<Vec<String>>,
    deletion_timestamp: Option<String>,
}

impl NamespaceSweeper<'_> {
    /// Sweeps namespaces while the namespace controller runs on this node. It is idle without aggregated APIs.
    ///
    /// # Errors
    /// If the store cannot be read. It does not return otherwise.
    pub fn run(&self) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(self.sweep_repeatedly())
    }

    async fn sweep_repeatedly(&self) -> Result<(), Status> {
        let store = Arc::new(self.aggregator.registry.store().clone());
        let mut watcher = Watcher::new(store, Scope::resource(id::API_SERVICES, None)).without_list();
        let mut swept_at = BTreeMap::new();
        loop {
            let apis: Vec<_> = self.aggregator.apis()?.iter().map(|(_, api)| Arc::clone(api)).collect();
            if apis.is_empty() {
                swept_at.clear();
                self.publish(NamespaceSweeps::default());
                watcher.changed().await;
            } else {
                self.sweep_due(&apis, &mut swept_at).await;
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn sweep_due(&self, apis: &[Arc<RemoteApi>], swept_at: &mut BTreeMap<String, Instant>) {
        let (mut due, mut sweeps) = {
            let snapshot = self.objects.snapshot();
            (self.terminating(&snapshot), snapshot.input::<NamespaceSweeps>().cloned().unwrap_or_default())
        };
        let uids: BTreeSet<_> = due.iter().map(|namespace| namespace.uid().to_owned()).collect_tree();
        sweeps.0.retain(|uid, _| uids.contains(uid));
        swept_at.retain(|uid, at| uids.contains(uid) && at.elapsed() < RETRY_INTERVAL);
        let names: BTreeSet<_> = apis.iter().map(|api| api.name.clone()).collect_tree();
        let pods = ResourceName::from(id::PODS);
        due.retain(|namespace| {
            let last = sweeps.0.get(namespace.uid()).filter(|sweep| sweep.apis == names);
            // Pods are deleted before everything else, as in Kubernetes.
            last.is_none_or(|sweep| !sweep.is_complete() && !swept_at.contains_key(namespace.uid()))
                && self.aggregator.registry.store().collection_version(&pods, &namespace.key.name).is_empty()
        });
        self.publish(sweeps.clone());
        if due.is_empty() {
            return;
        }
        let Some(checked) = apis.iter().map(|api| self.checked(api)).collect::<Option<Vec<_>>>() else { return };
        let attempts: Vec<_> = due.iter().map(|namespace| self.sweep(namespace, &checked)).collect();
        let mut results = futures::stream::iter(attempts).buffer_unordered(MAX_CONCURRENT_NAMESPACES);
        while let Some((uid, sweep)) = results.next().await {
            swept_at.insert(uid.clone(), Instant::now());
            sweeps.0.insert(uid, Arc::new(sweep));
            self.publish(sweeps.clone());
        }
    }

    /// The terminating namespaces; none if their controller runs on another node.
    fn terminating(&self, snapshot: &Snapshot) -> Vec<Arc<Object>> {
        let all: Vec<_> =
            snapshot.list(id::NAMESPACES, None).filter(|namespace| namespace.is_terminating()).cloned().collect();
        let is_here =
            |node: &str| placement::read(snapshot).get(NAMESPACE_CONTROLLER).is_some_and(|placed| placed.node == node);
        if all.is_empty() || self.node.is_none_or(is_here) { all } else { Vec::new() }
    }

    fn publish(&self, sweeps: NamespaceSweeps) {
        let previous = self.objects.snapshot().input::<NamespaceSweeps>().cloned().unwrap_or_default();
        if previous != sweeps {
            let changed = sweeps.0.iter().filter(|(uid, sweep)| previous.0.get(*uid) != Some(*sweep));
            let changed: Vec<_> = changed.map(|(uid, _)| uid.clone()).collect();
            self.objects
                .set_input(sweeps, |snapshot| changed.iter().filter_map(|uid| snapshot.by_uid(uid).cloned()).collect());
        }
    }

    fn checked(&self, api: &Arc<RemoteApi>) -> Option<CheckedApi> {
        let backend = self.aggregator.backend(api);
        if is_metrics_api(&api.name) {
            return Some(CheckedApi { api: Arc::clone(api), backend, resources: Some(Vec::new()) });
        }
        let ServerState { availability: Some(_), resources, .. } = backend.observed.lock().clone() else { return None };
        let mut resources: Option<Vec<DiscoveredResource>> =
            resources.and_then(|list| serde_json::from_slice(&list.bytes).ok());
        if let Some(resources) = &mut resources {
            resources.retain(|resource| resource.scope == "Namespaced" && has_verb(resource, "delete"));
        }
        Some(CheckedApi { api: Arc::clone(api), backend, resources })
    }

    /// Returns the namespace's UID with the result.
    fn sweep<'a>(&'a self, namespace: &'a Object, apis: &'a [CheckedApi]) -> BoxFuture<'a, (String, NamespaceSweep)> {
        Box::pin(async move {
            let mut sweep = NamespaceSweep::default();
            let mut visited = BTreeSet::new();
            for checked in apis {
                let api = &checked.api;
                sweep.apis.insert(api.name.clone());
                sweep.undiscovered.extend(checked.resources.is_none().then(|| api.group_version()));
                for resource in checked.resources.as_deref().unwrap_or_default() {
                    let name = format!("{}.{}", resource.resource, api.group);
                    // The versions of a resource have the same objects.
                    if !visited.insert(name.clone()) {
                        continue;
                    }
                    match self.delete_all(namespace, checked, resource).await {
                        Ok(remaining) => count(&mut sweep, name, remaining),
                        Err(cause) => sweep.failures.push(format!("{name}: {cause}")),
                    }
                }
            }
            (namespace.uid().to_owned(), sweep)
        })
    }

    /// Deletes the objects of one resource, and returns those that remain.
    async fn delete_all(
        &self,
        namespace: &Object,
        api: &CheckedApi,
        resource: &DiscoveredResource,
    ) -> Result<Vec<Item>, String> {
        let path = format!(
            "/apis/{}/namespaces/{}/{}",
            api.api.group_version(),
            namespace.key.name,
            escape(&resource.resource)
        );
        let can_list = has_verb(resource, "list");
        let items = if can_list { self.list(api, &path).await? } else { Vec::new() };
        let live: Vec<_> = items.iter().filter(|item| item.metadata.deletion_timestamp.is_none()).collect();
        if can_list && live.is_empty() {
            return Ok(items);
        }
        if has_verb(resource, "deletecollection") {
            self.delete(namespace, api, &path).await?;
        } else {
            for item in live.into_iter().take(write::BURST) {
                self.delete(namespace, api, &format!("{path}/{}", escape(&item.metadata.name))).await?;
            }
        }
        if can_list { self.list(api, &path).await } else { Ok(Vec::new()) }
    }

    async fn list(&self, api: &CheckedApi, path: &str) -> Result<Vec<Item>, String> {
        let Some(body) = self.send(api, Method::GET, path, ACCEPT_METADATA).await? else { return Ok(Vec::new()) };
        let list = pool::run(body.len(), async { serde_json::from_slice::<ItemList>(&body) }).await;
        Ok(list.map_err(|error| format!("failed to decode the list: {error}"))?.items.unwrap_or_default())
    }

    async fn delete(&self, namespace: &Object, api: &CheckedApi, path: &str) -> Result<(), String> {
        self.check_terminating(namespace).await?;
        self.send(api, Method::DELETE, &format!("{path}?propagationPolicy=Background"), "application/json")
            .await
            .map(drop)
    }

    /// Fails unless the namespace is still to be emptied. A replica that lags could otherwise delete the objects of a new
    /// namespace with the same name, or of one that a restore has made active again with the same UID.
    async fn check_terminating(&self, namespace: &Object) -> Result<(), String> {
        let store = self.aggregator.registry.store();
        store.barrier().await.map_err(|error| error.to_string())?;
        // The mark is read first: a restore that ends between the two reads has already written the namespace.
        if let Some(mark) = store.get(&mark_key()) {
            let scope = RestoreScope::of_mark(&mark.object().value().unwrap_or_default());
            if scope.contains(&namespace.key, Value::default) {
                return Err("a restore is in progress".to_owned());
            }
        }
        let is_terminating = store.get(&namespace.key).is_some_and(|record| {
            let current = record.object();
            current.uid() == namespace.uid() && current.is_terminating()
        });
        if is_terminating { Ok(()) } else { Err("the namespace is no longer terminating".to_owned()) }
    }

    /// Returns `None` for 404 and 405, which Kubernetes' namespace controller also takes to mean "nothing to delete".
    async fn send(&self, api: &CheckedApi, method: Method, path: &str, accept: &str) -> Result<Option<Bytes>, String> {
        let client = self.aggregator.client(&api.backend)?;
        let response =
            client.send(own_request(method, path, USER, accept)?, LIMITS).await.map_err(|error| error.to_string())?;
        match response.status() {
            status if status.is_success() => Ok(Some(response.into_body())),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Ok(None),
            status => Err(format!("{status}: {}", error_message(response.body()))),
        }
    }
}

fn count(sweep: &mut NamespaceSweep, resource: String, remaining: Vec<Item>) {
    if !remaining.is_empty() {
        sweep.remaining.insert(resource, remaining.len());
    }
    for finalizer in remaining.into_iter().flat_map(|item| item.metadata.finalizers.unwrap_or_default()) {
        *sweep.finalizers.entry(finalizer).or_default() += 1;
    }
}

/// The message of a `Status`; empty for any other body.
fn error_message(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Failure {
        message: String,
    }
    let message = serde_json::from_slice::<Failure>(body).map_or_default(|failure| failure.message);
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

fn has_verb(resource: &DiscoveredResource, verb: &str) -> bool {
    resource.verbs.iter().any(|offered| offered == verb)
}
