//! Sends a history query to every node. Any node may have run a pod in the past, so none can be left out.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use crate::collector::{PageLimits, read_page};
use crate::gateway::NodeGateway;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Scope, Timestamp};
use shoal_plan::history::query::{HISTORY_PAGE, HistoryQuery, SeriesExcerpt};
use shoal_plan::history::recommend::ContainerDemand;
use shoal_plan::history::{SeriesKind, slot_of};
use shoal_registry::Registry;

const MAX_CONCURRENT_NODES: usize = 32;
const ANSWER_LIMITS: PageLimits = PageLimits { timeout: Duration::from_secs(3), max_bytes: 8 << 20 };
/// Nodes that have not been asked by then count as unavailable.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of objects in one response.
const MAX_OBJECTS: usize = 10_000;

/// Results by namespace and name, and then by container or Service.
pub type ByObject<T> = BTreeMap<(String, String), BTreeMap<String, T>>;

/// Reads the history of the cluster.
pub struct HistorySource<'a> {
    pub registry: &'a Registry,
    pub gateway: &'a dyn NodeGateway,
}

impl HistorySource<'_> {
    /// Answers [`HistoryQuery::demand`], and names the nodes that did not answer.
    pub fn demand<'a>(
        &'a self,
        query: &'a HistoryQuery,
    ) -> BoxFuture<'a, Result<(ByObject<ContainerDemand>, Vec<String>), Status>> {
        let now = slot_of(self.registry.world().clock.now());
        let add = move |demand: &mut ContainerDemand, node: &str, excerpt: &SeriesExcerpt| {
            demand.add(node, &excerpt.demand, now);
        };
        Box::pin(self.merge(query, add))
    }

    /// Adds each node's answer to the result as it arrives, and names the nodes that did not answer.
    pub(super) async fn merge<T: Default + Send>(
        &self,
        query: &HistoryQuery,
        add: impl Fn(&mut T, &str, &SeriesExcerpt) + Send,
    ) -> Result<(ByObject<T>, Vec<String>), Status> {
        let mut answers = self.ask_nodes(query)?;
        let mut merged = ByObject::<T>::new();
        let mut silent = Vec::new();
        while let Some((node, answer)) = answers.next().await {
            let Some(excerpts) = answer else {
                silent.push(node);
                continue;
            };
            for excerpt in excerpts {
                let key = &excerpt.key;
                let parts = merged.entry((key.namespace.to_string(), key.name.to_string())).or_default();
                add(parts.entry(key.part.to_string()).or_default(), &node, &excerpt);
            }
            if merged.len() > MAX_OBJECTS {
                let remedy = "select a namespace, a name or a shorter range";
                return Err(Status::bad_request(format!("the result has more than {MAX_OBJECTS} objects; {remedy}")));
            }
        }
        silent.sort();
        Ok((merged, silent))
    }

    /// The slot in which `namespace` was created; 0 if there is no such namespace.
    pub fn first_slot(&self, namespace: &str) -> u32 {
        let object = self.object(id::NAMESPACES, "", namespace).unwrap_or_default();
        Timestamp::parse(text(&object, "/metadata/creationTimestamp")).map_or(0, slot_of)
    }

    pub(super) fn object(&self, resource: ResourceId, namespace: &str, name: &str) -> Option<serde_json::Value> {
        serde_json::from_slice(&self.registry.store().get(&ObjectKey::new(resource, namespace, name))?.value).ok()
    }

    /// The keys of a resource's objects, in all namespaces if `namespace` is empty.
    pub(super) fn keys(&self, resource: ResourceId, namespace: &str) -> Result<Vec<ObjectKey>, Status> {
        let scope = Scope::resource(resource, Some(namespace).filter(|namespace| !namespace.is_empty()));
        let listed = shoal_view::Objects::list(self.registry.store(), &scope);
        let (records, _) = listed.map_err(|error| Status::internal(error.to_string()))?;
        Ok(records.iter().map(|record| record.key.clone()).collect())
    }

    fn ask_nodes<'a>(
        &'a self,
        query: &HistoryQuery,
    ) -> Result<futures::stream::BoxStream<'a, (String, Option<Vec<SeriesExcerpt>>)>, Status> {
        let mut nodes: Vec<String> = self.keys(id::NODES, "")?.iter().map(|key| key.name.to_string()).collect();
        if query.kind == SeriesKind::Node && !query.name.is_empty() {
            nodes.retain(|node| *node == query.name);
        }
        let query = serde_json::to_string(query).map_err(|error| Status::internal(error.to_string()))?;
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let gateway = self.gateway;
        let requests = futures::stream::iter(nodes).map(move |node: String| {
            let page = format!("{HISTORY_PAGE}{query}");
            async move {
                let answer = timeout_at(deadline, ask(gateway, &node, &page)).await;
                (node, answer.ok().flatten())
            }
        });
        Ok(requests.buffer_unordered(MAX_CONCURRENT_NODES).boxed())
    }
}

async fn ask(gateway: &dyn NodeGateway, node: &str, page: &str) -> Option<Vec<SeriesExcerpt>> {
    let log = |status: &Status| tracing::debug!(node, error = status.message, "failed to read the history of a node");
    let body = read_page(gateway, node, page, ANSWER_LIMITS).await.inspect_err(log).ok()?;
    serde_json::from_slice(&body).ok()
}
