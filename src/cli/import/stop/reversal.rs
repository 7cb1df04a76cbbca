//! Starts the source's workloads again. It needs only the annotations on the source, and can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use serde_json::Value;

use super::patch::converge;
use crate::client::{JSON, Session, warnings};
use crate::failure::Failure;
use crate::import::source::api::{self, CONCURRENCY, SourceResource};
use crate::import::source::discovery::discover;
use shoal_import::objects::ClusterObjects;
use shoal_import::stop::{StopPhase, StopPlan, StopRecord, reverse_patch, stoppable_resources};
use shoal_kube::json::{list, number, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// A webhook's backend may itself need a workload that is still stopped, so the reversal continues after this time.
const BACKEND_TIMEOUT: Duration = Duration::from_secs(45);
const BACKEND_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Reverses the stop of all imports, or of one namespace. Returns the objects that were restored.
pub async fn reverse(session: &Session, namespace: Option<&str>, dry_run: bool) -> Result<Vec<ObjectKey>, Failure> {
    let mut reversal = Reversal::new(session, namespace);
    let stopped = Box::pin(reversal.find(&stoppable_resources())).await?;
    if dry_run {
        reversal.restored = stopped.into_iter().map(|object| object.key).collect();
    } else {
        Box::pin(reversal.restore(&stopped)).await?;
    }
    reversal.finish()
}

/// Reverses the stop of one plan, however far it got. The objects in `keep` stay stopped.
pub async fn undo(session: &Session, plan: &StopPlan, keep: &BTreeSet<ObjectKey>) -> Result<Vec<ObjectKey>, Failure> {
    if plan.steps.is_empty() {
        return Ok(Vec::new());
    }
    let mut reversal = Reversal::new(session, plan.namespace.as_deref());
    let mut resources = stoppable_resources();
    resources.retain(|name| *name == "jobs.batch" || plan.steps.iter().any(|step| &*step.key.resource == *name));
    let mut stopped = Box::pin(reversal.find(&resources)).await?;
    stopped.retain(|object| !keep.contains(&object.key) && plan.step_for(&object.key, &object.live).is_some());
    Box::pin(reversal.restore(&stopped)).await?;
    reversal.finish()
}

/// The order of the reversal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// An operator could delete a pod whose image is still invalid.
    Pods,
    /// New pods must pass their webhooks, which may inject sidecars.
    WebhookBackends,
    Rest(StopPhase),
}

struct StoppedObject {
    key: ObjectKey,
    live: Value,
    record: StopRecord,
}

impl StoppedObject {
    fn stage(&self) -> Stage {
        if self.key.is(id::PODS) {
            Stage::Pods
        } else if self.record.serves_webhook {
            Stage::WebhookBackends
        } else {
            Stage::Rest(self.record.phase)
        }
    }
}

struct Reversal<'a> {
    session: &'a Session,
    namespace: Option<&'a str>,
    restored: Vec<ObjectKey>,
    /// The UIDs of the objects that still have a record.
    remaining: BTreeSet<String>,
    /// One failure does not keep the other workloads stopped.
    problems: Vec<String>,
}

impl<'a> Reversal<'a> {
    fn new(session: &'a Session, namespace: Option<&'a str>) -> Self {
        Self { session, namespace, restored: Vec::new(), remaining: BTreeSet::new(), problems: Vec::new() }
    }

    async fn find(&mut self, names: &[&str]) -> Result<Vec<StoppedObject>, Failure> {
        let is_wanted =
            |group: &str| names.iter().any(|name| name.split_once('.').is_some_and(|(_, own)| own == group));
        let found = discover(self.session, &ClusterObjects::new(), &is_wanted).await?;
        self.problems.extend(found.failures.iter().map(|(name, error)| format!("failed to discover {name}: {error}")));
        let resources: Vec<&SourceResource> = names.iter().filter_map(|name| found.resources.get(*name)).collect();
        let lists = resources.iter().map(|resource| resource.list_permitted(self.session, self.namespace, JSON));
        let responses = future::join_all(lists).await;
        let mut objects = Vec::new();
        for (resource, response) in resources.iter().zip(responses) {
            match response {
                Ok((listed, _)) => objects.extend(listed),
                Err(error) => self.problems.push(format!("failed to list {}: {error}", resource.name)),
            }
        }
        let mut stopped = Vec::new();
        for (key, live) in objects {
            let is_inside = self.namespace.is_none_or(|name| name == &*key.namespace);
            match StopRecord::read(&live) {
                Ok(Some(record)) => {
                    self.remaining.insert(record.uid.clone());
                    if is_inside || self.namespace.is_some_and(|name| record.namespaces.contains(name)) {
                        stopped.push(StoppedObject { key, live, record });
                    }
                }
                Err(problem) if is_inside => self.problems.push(format!("{key}: {problem}")),
                _ => {}
            }
        }
        Ok(stopped)
    }

    async fn restore(&mut self, stopped: &[StoppedObject]) -> Result<(), Failure> {
        self.restore_stage(stopped, Stage::Pods).await?;
        self.restore_stage(stopped, Stage::WebhookBackends).await?;
        if tokio::time::timeout(BACKEND_TIMEOUT, self.wait_for_backends(stopped)).await.is_err() {
            warnings::print("the backend of a webhook is not ready, so pods may start late or without that webhook");
        }
        for phase in [StopPhase::Workloads, StopPhase::Operators, StopPhase::Triggers] {
            self.restore_stage(stopped, Stage::Rest(phase)).await?;
        }
        if let Err(failure) = self.remove_copied_records().await {
            warnings::print(failure.context("failed to remove the import's annotation from ReplicaSets").message());
        }
        Ok(())
    }

    async fn restore_stage(&mut self, stopped: &[StoppedObject], stage: Stage) -> Result<(), Failure> {
        let session = self.session;
        let namespace = self.namespace;
        let next_patch = &move |live: &Value| reverse_patch(live, namespace);
        let mut responses = stream::iter(stopped.iter().filter(|object| object.stage() == stage))
            .map(
                |object| async move { (object, converge(session, &object.key, object.live.clone(), next_patch).await) },
            )
            .buffered(CONCURRENCY);
        while let Some((StoppedObject { key, record, .. }, response)) = responses.next().await {
            match response {
                Ok(live) if matches!(StopRecord::read(&live), Ok(Some(_))) => {
                    warnings::print(&format!("{key} stays suspended for the import of another namespace"));
                }
                Ok(_) => {
                    self.remaining.remove(&record.uid);
                    self.restored.push(key.clone());
                }
                Err(error) if error.code.is_none() => {
                    return Err(Failure::from(error).context(&format!("failed to restore {key}")));
                }
                Err(error) => self.problems.push(format!("{key}: {error}")),
            }
        }
        Ok(())
    }

    async fn wait_for_backends(&self, stopped: &[StoppedObject]) {
        for backend in
            stopped.iter().filter(|object| object.record.serves_webhook && self.restored.contains(&object.key))
        {
            let path = api::object_path(&backend.key, &backend.live);
            while api::get(self.session, &path).await.is_ok_and(|live| is_starting(&live)) {
                tokio::time::sleep(BACKEND_POLL_INTERVAL).await;
            }
        }
    }

    /// The Deployment controller copies annotations to the ReplicaSet, and `kubectl rollout undo` copies them back.
    async fn remove_copied_records(&self) -> Result<(), Failure> {
        let replica_sets = SourceResource::new("replicasets.apps", "apps/v1", true);
        for (key, live) in replica_sets.list(self.session, self.namespace.unwrap_or_default(), JSON).await? {
            let Ok(Some(record)) = StopRecord::read_any(&live) else { continue };
            if record.uid != text(&live, "/metadata/uid") && !self.remaining.contains(&record.uid) {
                converge(self.session, &key, live, &|live: &Value| reverse_patch(live, None)).await?;
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Vec<ObjectKey>, Failure> {
        if self.problems.is_empty() {
            return Ok(self.restored);
        }
        Err(Failure::new(format!(
            "failed to restore all objects on the source: {}; fix the cause, then run `shoal import` with --reverse",
            self.problems.join("; ")
        )))
    }
}

/// Whether a workload should have a ready pod and has none yet.
fn is_starting(workload: &Value) -> bool {
    let is_ready = |condition: &Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "True";
    match text(workload, "/kind") {
        "Pod" => !list(workload, "/status/conditions").iter().any(is_ready),
        "DaemonSet" => number(workload, "/status/numberReady") == 0,
        _ => number(workload, "/spec/replicas") > 0 && number(workload, "/status/readyReplicas") == 0,
    }
}
