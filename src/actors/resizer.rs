//! The loop of `shoal.dev/resize: auto`: reads the history of annotated workloads and carries out their plans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use crate::autoscaling::host::{AutoscalerHost, HostTerm};
use crate::supervisor::Child;
use shoal_api::handlers::history::collect::{ByObject, HistorySource};
use shoal_controllers::vertical::{self, NAME, ResizeMemory, WORKLOADS, WorkloadDemand};
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::history::query::HistoryQuery;
use shoal_plan::history::recommend::ContainerDemand;
use shoal_plan::{Command, event};
use shoal_view::Changes;
use shoal_world::pool;
use shoal_world::task::TaskError;

/// Each round sends every node one query per namespace with an annotated workload.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

type Workloads = BTreeMap<ObjectKey, ResizeMemory>;

/// The history by which pods are resized, and its time. In the simulator, days of it pass in seconds.
pub trait DemandSource: Send + Sync {
    /// The pause between two rounds.
    fn round_interval(&self) -> Duration;

    /// Reads the demand of the workload `name` (`KIND.NAME`), or of all in `namespace` if `name` is empty.
    fn read<'a>(
        &'a self,
        term: &'a HostTerm,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<NamespaceDemand, Status>>;
}

/// The result of [`DemandSource::read`].
pub struct NamespaceDemand {
    pub at: Timestamp,
    pub workloads: ByObject<ContainerDemand>,
    /// The nodes that did not answer.
    pub silent_nodes: Vec<String>,
}

/// The history that the nodes record.
pub struct ClusterHistory;

impl DemandSource for ClusterHistory {
    fn round_interval(&self) -> Duration {
        ROUND_INTERVAL
    }

    fn read<'a>(
        &'a self,
        term: &'a HostTerm,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<NamespaceDemand, Status>> {
        Box::pin(async move {
            let source = HistorySource { registry: &term.host.registry, gateway: &*term.host.gateway };
            let query =
                HistoryQuery { not_before: source.first_slot(namespace), ..HistoryQuery::demand(namespace, name) };
            let (workloads, silent_nodes) = pool::offload(source.demand(&query)).await?;
            Ok(NamespaceDemand { at: term.now(), workloads, silent_nodes })
        })
    }
}

/// The task that resizes pods while this node leads.
pub fn child(host: &Arc<AutoscalerHost>, source: Arc<dyn DemandSource>) -> Option<Child> {
    host.child("vertical", Box::new(move |term| run(term, Arc::clone(&source)).boxed()))
}

async fn run(term: Arc<HostTerm>, source: Arc<dyn DemandSource>) -> Result<(), TaskError> {
    let followed = term.follow(vertical::FOLLOWS);
    let mut workloads = Workloads::new();
    let mut next_round = Instant::now();
    loop {
        if workloads.is_empty() {
            track(&term, &followed.changed().await, &mut workloads);
        } else if Instant::now() >= next_round {
            round(&term, &*source, &mut workloads).await;
            next_round = Instant::now() + source.round_interval();
        } else if let Ok(changes) = timeout_at(next_round, followed.changed()).await {
            track(&term, &changes, &mut workloads);
        }
    }
}

/// Updates the set of annotated workloads.
fn track(term: &HostTerm, changes: &Changes, workloads: &mut Workloads) {
    let snapshot = term.snapshot();
    let mut keys: Vec<ObjectKey> = changes.objects.iter().map(|changed| changed.object.key.clone()).collect();
    if changes.everything {
        keys.extend(workloads.keys().cloned());
        keys.extend(WORKLOADS.iter().flat_map(|id| snapshot.list(*id, None)).map(|workload| workload.key.clone()));
    }
    for key in keys.into_iter().filter(|key| WORKLOADS.iter().any(|id| key.is(*id))) {
        if snapshot.get(&key).is_some_and(|workload| vertical::is_requested(workload)) {
            workloads.entry(key).or_default();
        } else {
            workloads.remove(&key);
        }
    }
}

async fn round(term: &HostTerm, source: &dyn DemandSource, workloads: &mut Workloads) {
    let mut namespaces: BTreeMap<&str, Vec<(&ObjectKey, &mut ResizeMemory)>> = BTreeMap::new();
    for (key, memory) in workloads {
        namespaces.entry(&key.namespace).or_default().push((key, memory));
    }
    for (namespace, workloads) in namespaces {
        if !term.is_paused(namespace)
            && let Err(status) = resize_namespace(term, source, namespace, workloads).await
        {
            tracing::warn!(namespace, error = status.message, "failed to read the history for automatic resizing");
        }
    }
}

#[fault("resize-ignores-autoscalers", term.snapshot() => {
    use shoal_kube::resource::id::{DEPLOYMENTS, PODS, REPLICA_SETS};
    Arc::new(term.snapshot().narrowed(shoal_plan::Follows::Resources(&[DEPLOYMENTS, PODS, REPLICA_SETS])))
})]
#[fault("resize-ignores-silent-nodes", history.silent_nodes.clone() => Vec::new())]
async fn resize_namespace(
    term: &HostTerm,
    source: &dyn DemandSource,
    namespace: &str,
    workloads: Vec<(&ObjectKey, &mut ResizeMemory)>,
) -> Result<(), Status> {
    let only = match workloads.as_slice() {
        [(key, _)] => vertical::history_name(key),
        _ => String::new(),
    };
    let mut history = source.read(term, namespace, &only).await?;
    for (key, memory) in workloads {
        let snapshot = term.snapshot();
        let Some(workload) = snapshot.get(key) else { continue };
        let containers = history.workloads.remove(&(namespace.to_owned(), vertical::history_name(key)));
        let silent_nodes = history.silent_nodes.clone();
        let demand = WorkloadDemand { containers: containers.unwrap_or_default(), silent_nodes };
        match vertical::plan(workload, &snapshot, &demand, memory, history.at) {
            Ok(plan) => {
                for event in plan.events {
                    record(term, event).await;
                }
                for (resize, description) in plan.resizes {
                    resize_pod(term, workload, resize, &description).await;
                }
            }
            Err(error) => tracing::warn!(workload = %key, %error, "failed to plan automatic resizing"),
        }
    }
    Ok(())
}

async fn resize_pod(term: &HostTerm, workload: &Object, resize: Command, description: &str) {
    let outcome = match term.execute(NAME, resize).await {
        Ok(_) => event(workload, false, "SuccessfulResize", format!("Resized {description}")),
        // The pod has changed since the plan. A later round plans again.
        Err(status) if matches!(status.reason, Reason::Conflict | Reason::NotFound) => return,
        Err(status) => {
            event(workload, true, "FailedResize", format!("Failed to resize {description}: {}", status.message))
        }
    };
    record(term, outcome).await;
}

async fn record(term: &HostTerm, event: Command) {
    if let Err(status) = term.execute(NAME, event).await {
        tracing::debug!(error = status.message, "failed to record an event about automatic resizing");
    }
}
