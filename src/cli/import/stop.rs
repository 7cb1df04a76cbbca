//! Executes a [`StopPlan`] on the source: checks the permissions, patches the objects, and waits for their pods.

mod patch;
mod reversal;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::patch::converge;
pub use self::reversal::{reverse, undo};
use super::source::api::{self, CONCURRENCY, SourceResource};
use crate::client::{JSON, Session};
use crate::failure::Failure;
use shoal_import::objects::object_key;
use shoal_import::report::ImportReport;
use shoal_import::stop::{FIELD_MANAGER, StopPhase, StopPlan, StopStep};
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the wait for pods checks that their workloads are still stopped.
const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An operator can undo a patch while it terminates, so a few restarts are tolerated in each phase.
const MAX_RESTARTS: usize = 3;
/// The wait fails if no pod stops within the longest grace period plus this time.
const TERMINATION_MARGIN: Duration = Duration::from_secs(30);
const PROGRESS_DELAY: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
const MAX_GRACE_SECONDS: i64 = 1800;

/// Adds a decision for each permission that the stop or its reversal lacks.
pub async fn check_permissions(session: &Session, plan: &StopPlan, report: &mut ImportReport) -> Result<(), Failure> {
    let mut scopes = BTreeSet::new();
    for step in &plan.steps {
        scopes.insert((&*step.key.resource, &*step.key.namespace));
        if step.key.is(id::CRON_JOBS) {
            scopes.insert(("jobs.batch", &*step.key.namespace));
        }
    }
    let mut reviews = stream::iter(scopes.into_iter().flat_map(|scope| [("get", scope), ("patch", scope)]))
        .map(|(verb, (resource, namespace))| async move {
            (verb, object_key(resource, namespace, "*"), is_allowed(session, verb, resource, namespace).await)
        })
        .buffered(CONCURRENCY);
    while let Some((verb, key, allowed)) = reviews.next().await {
        if !allowed? {
            report.decision(
                &key,
                format!(
                    "stopping them needs the permission to {verb} them on the source; \
                     grant it, or use another kubeconfig"
                ),
            );
        }
    }
    Ok(())
}

/// Requests a SelfSubjectAccessReview. `resource` is `PLURAL[.GROUP][/SUBRESOURCE]`.
pub async fn is_allowed(session: &Session, verb: &str, resource: &str, namespace: &str) -> Result<bool, Failure> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": { "resourceAttributes": {
            "verb": verb, "group": group, "resource": plural, "subresource": subresource, "namespace": namespace,
        } },
    });
    let response = api::send(session, Method::POST, ACCESS_REVIEWS, JSON, Some((JSON, &review))).await;
    let response =
        response.map_err(|error| Failure::from(error).context("failed to check permissions on the source"))?;
    Ok(is_true(&response, "/status/allowed"))
}

/// Stops the workloads, and waits until no container uses their volumes. [`undo`] works after any interruption.
pub async fn stop(session: &Session, plan: &StopPlan) -> Result<(), Failure> {
    for phase in [StopPhase::Triggers, StopPhase::Operators, StopPhase::Workloads] {
        if phase == StopPhase::Workloads || plan.steps.iter().any(|step| step.phase == phase) {
            patch_all(session, plan, find_running(session, plan, phase).await?).await?;
            if phase >= StopPhase::Operators {
                Box::pin(wait_for_pods(session, plan, phase)).await?;
            }
        }
    }
    Ok(())
}

/// Fails if a workload was started again or a pod uses a copied volume, because the copy may then be inconsistent.
pub async fn verify(session: &Session, plan: &StopPlan) -> Result<(), Failure> {
    let running = find_running(session, plan, StopPhase::Workloads).await?;
    if let Some((step, live)) = running.first() {
        return Err(restart_failure(&step.key, live));
    }
    match find_pods(session, plan, StopPhase::Workloads).await?.first() {
        Some((key, _)) => Err(Failure::new(format!(
            "{key} started on the source while the volumes were copied; stop its controller and repeat the import"
        ))),
        None => Ok(()),
    }
}

/// The objects of `phase` and of earlier phases that are not stopped.
async fn find_running(session: &Session, plan: &StopPlan, phase: StopPhase) -> Result<Vec<(StopStep, Value)>, Failure> {
    let mut scopes = BTreeSet::new();
    for StopStep { key, api_version, .. } in plan.steps.iter().filter(|step| step.phase <= phase) {
        let namespace = if plan.namespace.is_some() { &*key.namespace } else { "" };
        scopes.insert((SourceResource::new(&key.resource, api_version, !key.namespace.is_empty()), namespace));
        if key.is(id::CRON_JOBS) {
            scopes.insert((SourceResource::new("jobs.batch", "batch/v1", true), namespace));
        }
    }
    let lists = scopes.iter().map(|(resource, namespace)| resource.list(session, namespace, JSON));
    let mut running = Vec::new();
    for response in future::join_all(lists).await {
        for (key, live) in
            response.map_err(|error| Failure::from(error).context("failed to list the source's workloads"))?
        {
            let Some(step) = plan.step_for(&key, &live).filter(|step| step.phase <= phase) else { continue };
            if step.patch(&live, plan.namespace.as_deref()) != Ok(None) {
                running.push((step, live));
            }
        }
    }
    Ok(running)
}

async fn patch_all(session: &Session, plan: &StopPlan, running: Vec<(StopStep, Value)>) -> Result<(), Failure> {
    let failure = &std::cell::OnceCell::<String>::new();
    // Requests in flight are completed after a failure, so that none arrives after the undo.
    let patches = stream::iter(running).for_each_concurrent(CONCURRENCY, |(step, live)| async move {
        let next_patch = |live: &Value| step.patch(live, plan.namespace.as_deref());
        if failure.get().is_none()
            && let Err(error) = converge(session, &step.key, live, &next_patch).await
        {
            failure.get_or_init(|| format!("failed to stop {} on the source: {error}", step.key));
        }
    });
    patches.await;
    failure.get().map_or(Ok(()), |message| Err(Failure::new(message.as_str())))
}

async fn find_pods(session: &Session, plan: &StopPlan, phase: StopPhase) -> Result<Vec<(ObjectKey, Value)>, Failure> {
    let namespace = plan.namespace.as_deref().unwrap_or_default();
    let pods = SourceResource::new("pods", "v1", true).list(session, namespace, JSON).await;
    let mut pods = pods.map_err(|error| Failure::from(error).context("failed to list the source's pods"))?;
    pods.retain(|(key, pod)| plan.waits_for(phase, key, pod));
    Ok(pods)
}

async fn wait_for_pods(session: &Session, plan: &StopPlan, phase: StopPhase) -> Result<(), Failure> {
    let mut next_check = Instant::now() + RESTART_CHECK_INTERVAL;
    let mut last_progress = Instant::now();
    let mut fewest_pods = usize::MAX;
    let mut restarts = 0;
    let mut next_message = Instant::now() + PROGRESS_DELAY;
    loop {
        let pods = find_pods(session, plan, phase).await?;
        // A controller that keeps running gets the time to react, so that a restart is noticed.
        let is_settled = pods.is_empty() && restarts == 0 && !plan.may_be_restarted;
        if is_settled || Instant::now() >= next_check {
            let running = find_running(session, plan, phase).await?;
            // An operator that is still terminating may resume a trigger, as Argo CD's ApplicationSet controller does.
            let counts_triggers = phase == StopPhase::Workloads || pods.is_empty();
            match running.iter().find(|(step, _)| counts_triggers || step.phase != StopPhase::Triggers) {
                Some((step, live)) if restarts == MAX_RESTARTS => return Err(restart_failure(&step.key, live)),
                Some(_) => restarts += 1,
                None if pods.is_empty() => return Ok(()),
                None => {}
            }
            patch_all(session, plan, running).await?;
            next_check = Instant::now() + RESTART_CHECK_INTERVAL;
        }
        if let Some((key, pod)) = pods.first().filter(|_| Instant::now() >= next_message) {
            eprintln!("waiting for {key} to stop; its grace period is {} s", grace_period(pod).as_secs());
            next_message = Instant::now() + PROGRESS_INTERVAL;
        }
        // A StatefulSet stops one pod at a time.
        if pods.len() < fewest_pods {
            fewest_pods = pods.len();
            last_progress = Instant::now();
        }
        if let Some((key, pod)) = pods.iter().max_by_key(|(_, pod)| grace_period(pod))
            && last_progress.elapsed() > grace_period(pod) + TERMINATION_MARGIN
        {
            return Err(Failure::new(format!(
                "{key} did not stop on the source within {} s; check the pod and its node, then repeat the import",
                last_progress.elapsed().as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn grace_period(pod: &Value) -> Duration {
    Duration::from_secs(number(pod, "/spec/terminationGracePeriodSeconds").clamp(0, MAX_GRACE_SECONDS) as u64)
}

/// Names the last writer of the spec, which is probably the controller to pause.
fn restart_failure(key: &ObjectKey, live: &Value) -> Failure {
    let entries = list(live, "/metadata/managedFields").iter();
    let writers =
        entries.filter(|entry| text(entry, "/manager") != FIELD_MANAGER && !at(entry, "/fieldsV1/f:spec").is_null());
    let last = writers.max_by_key(|&entry| text(entry, "/time"));
    let by = last.map_or_default(|entry| format!(" (field manager {:?})", text(entry, "/manager")));
    Failure::new(format!(
        "a controller{by} started {key} again on the source; pause that controller and repeat the import"
    ))
}
