//! `shoal scale` and `shoal restart`.

use std::process::ExitCode;

use http::Method;
use serde_json::{Value, json};

use crate::apply::{ApplyTarget, wait};
use crate::arguments::workloads::{RestartFlags, ScaleFlags, WorkloadFlags};
use crate::client::resources::{self, NamedObjects};
use crate::client::{self, JSON, Session, escape, warnings};
use crate::failure::Failure;
use crate::system;
use shoal_document::pointer::{at, is_true, list, number, set, text};
use shoal_model::well_known::ASLEEP_ANNOTATION;

pub const MERGE_PATCH: &str = "application/merge-patch+json";
/// The annotation of `kubectl rollout restart`.
pub const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// How often a conditional scale is retried. Every status update of the workload can cause a conflict.
const MAX_CONFLICTS: u32 = 10;

#[derive(Clone, Copy)]
enum WorkloadChange<'a> {
    Scale(&'a ScaleFlags),
    Restart,
}

/// Runs `shoal scale`.
pub fn scale(flags: &ScaleFlags) -> Result<ExitCode, Failure> {
    client::run(change_all(&flags.workloads, WorkloadChange::Scale(flags)))
}

/// Runs `shoal restart`.
pub fn restart(flags: &RestartFlags) -> Result<ExitCode, Failure> {
    client::run(change_all(&flags.workloads, WorkloadChange::Restart))
}

/// Whether a workload has scaled to zero for lack of traffic.
pub fn is_asleep(workload: &Value) -> bool {
    number(workload, "/spec/replicas") == 0 && at(workload, "/metadata/annotations").get(ASLEEP_ANNOTATION).is_some()
}

/// A failure for one workload does not stop the others.
async fn change_all(flags: &WorkloadFlags, change: WorkloadChange<'_>) -> Result<ExitCode, Failure> {
    let session = Session::open(&flags.client).await?;
    let mut code = ExitCode::SUCCESS;
    let mut changed = Vec::new();
    for target in select(&session, flags).await? {
        let name = target.resource.qualified(&target.name);
        let (verb, done, outcome) = match change {
            WorkloadChange::Scale(flags) => ("scale", "scaled", scale_one(&session, &target, flags).await),
            WorkloadChange::Restart => ("restart", "restarted", restart_one(&session, &target).await),
        };
        match outcome {
            Ok(warning) => {
                println!("{name} {done}");
                if let Some(warning) = warning {
                    warnings::print(&format!("{name} {warning}"));
                }
                changed.push(target);
            }
            Err(failure) => code = failure.context(&format!("failed to {verb} {name}")).report(),
        }
    }
    if flags.wait {
        wait::until_ready(&session, &changed, flags.timeout).await?;
    }
    Ok(code)
}

async fn select(session: &Session, flags: &WorkloadFlags) -> Result<Vec<ApplyTarget>, Failure> {
    let served = resources::discover(session).await?;
    let namespace = &session.namespace;
    let mut targets = Vec::new();
    for NamedObjects { resource, mut names } in resources::resolve(&served, &flags.words)? {
        if names.is_empty() != (flags.all || flags.selector.is_some()) {
            return Err(Failure::usage("specify either TYPE/NAME, or TYPE with --selector or --all"));
        }
        if names.is_empty() {
            let selector = escape(flags.selector.as_deref().unwrap_or_default());
            let path = format!("{}?labelSelector={selector}", resource.path(Some(namespace), None));
            let found = session.get(&path, JSON).await?;
            names.extend(list(&found, "/items").iter().map(|item| text(item, "/metadata/name").to_owned()));
        }
        for name in names {
            let path = resource.path(Some(namespace), Some(&name));
            targets.push(ApplyTarget { resource: resource.clone(), path, namespace: namespace.clone(), name });
        }
    }
    if targets.is_empty() {
        return Err(Failure::new(format!("no matching objects found in namespace {namespace}")));
    }
    Ok(targets)
}

/// Returns a warning about the result, if any.
async fn scale_one(session: &Session, target: &ApplyTarget, flags: &ScaleFlags) -> Result<Option<String>, Failure> {
    write_scale(session, target, flags).await?;
    // Read after the write, because the workload can fall asleep until then.
    let workload = match session.get(&target.path, JSON).await {
        // Permission for the subresource alone is enough to scale.
        Err(failure) if failure.message().contains("(Forbidden)") => return Ok(None),
        result => result?,
    };
    if flags.replicas == 0 && is_asleep(&workload) {
        let stop = json!({ "metadata": { "annotations": { ASLEEP_ANNOTATION: null } }, "spec": { "replicas": 0 } });
        session.write(Method::PATCH, &format!("{}?fieldManager=shoal-scale", target.path), MERGE_PATCH, &stop).await?;
        return Ok(Some("was asleep and is now stopped; connections no longer wake it".to_owned()));
    }
    let path = format!("/apis/autoscaling/v2/namespaces/{}/horizontalpodautoscalers", escape(&target.namespace));
    // The autoscalers only add a warning.
    let autoscalers = session.get(&path, JSON).await.unwrap_or_default();
    Ok(scale_warning(&workload, list(&autoscalers, "/items"), flags.replicas))
}

async fn write_scale(session: &Session, target: &ApplyTarget, flags: &ScaleFlags) -> Result<(), Failure> {
    let path = format!("{}/scale?fieldManager=shoal-scale", target.path);
    let spec = json!({ "replicas": flags.replicas });
    let mut conflicts = 0;
    loop {
        let written = if let Some(expected) = flags.current_replicas {
            let mut scale = session.get(&format!("{}/scale", target.path), JSON).await?;
            let current = number(&scale, "/spec/replicas");
            if current != i64::from(expected) {
                return Err(Failure::new(format!("expected {expected} replicas, but found {current}")));
            }
            set(&mut scale, "spec", spec.clone());
            session.write(Method::PUT, &path, JSON, &scale).await
        } else {
            session.write(Method::PATCH, &path, MERGE_PATCH, &json!({ "spec": spec })).await
        };
        let Err(failure) = written else { return Ok(()) };
        // An unknown path has a plain text response instead of a Status.
        let is_missing = ["(NotFound)", "404 page not found"].iter().any(|sign| failure.message().contains(sign));
        if is_missing && session.find(&target.path).await?.is_some() {
            return Err(Failure::new(format!("the kind {} has no scale subresource", target.resource.kind)));
        }
        conflicts += 1;
        if !failure.message().contains("(Conflict)") || conflicts > MAX_CONFLICTS {
            return Err(failure);
        }
    }
}

/// Names the autoscaler or the owner that also sets the workload's replicas.
fn scale_warning(workload: &Value, autoscalers: &[Value], replicas: u32) -> Option<String> {
    let autoscaler = autoscalers.iter().find(|autoscaler| {
        text(autoscaler, "/spec/scaleTargetRef/kind") == text(workload, "/kind")
            && text(autoscaler, "/spec/scaleTargetRef/name") == text(workload, "/metadata/name")
    });
    let Some(autoscaler) = autoscaler else {
        let owner = list(workload, "/metadata/ownerReferences").iter().find(|owner| is_true(owner, "/controller"))?;
        let kind = text(owner, "/kind");
        return Some(format!("is controlled by {kind} {}, which may revert the change", text(owner, "/name")));
    };
    // An autoscaler scales up from zero only if that zero is its own.
    let is_own_zero = list(autoscaler, "/status/conditions")
        .iter()
        .any(|condition| text(condition, "/type") == "ScaledToZero" && text(condition, "/status") == "True");
    let effect = if replicas == 0 && !is_own_zero {
        "is inactive until the workload is scaled up".to_owned()
    } else {
        let min = number(autoscaler, "/spec/minReplicas");
        format!("may change the replicas again, between {min} and {}", number(autoscaler, "/spec/maxReplicas"))
    };
    Some(format!("has the HorizontalPodAutoscaler {}, which {effect}", text(autoscaler, "/metadata/name")))
}

/// Returns a warning about the result, if any.
async fn restart_one(session: &Session, target: &ApplyTarget) -> Result<Option<String>, Failure> {
    let warning = check_restart(&session.get(&target.path, JSON).await?)?;
    // With whole seconds, a second restart could leave the template unchanged.
    let annotations = json!({ RESTARTED_AT: system::now().rfc3339_micro() });
    let patch = json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } });
    session.write(Method::PATCH, &format!("{}?fieldManager=shoal-restart", target.path), MERGE_PATCH, &patch).await?;
    Ok(warning.map(str::to_owned))
}

/// Fails if the workload cannot be restarted. Returns a warning if a new template does not replace all of its pods.
fn check_restart(workload: &Value) -> Result<Option<&'static str>, Failure> {
    if !["Deployment", "StatefulSet", "DaemonSet"].contains(&text(workload, "/kind")) {
        return Err(Failure::new("only Deployments, StatefulSets and DaemonSets can be restarted"));
    }
    if is_true(workload, "/spec/paused") {
        return Err(Failure::new("its rollout is paused; set spec.paused to false first"));
    }
    Ok(if is_asleep(workload) {
        Some("stays asleep; the next connection starts new pods")
    } else if at(workload, "/spec/replicas").as_i64() == Some(0) {
        Some("has 0 replicas; start it with `shoal scale`")
    } else if text(workload, "/spec/updateStrategy/type") == "OnDelete" {
        Some("has the update strategy OnDelete, so each pod keeps running until it is deleted")
    } else if number(workload, "/spec/updateStrategy/rollingUpdate/partition") > 0 {
        Some("has a partition, so the pods with lower ordinals keep running")
    } else {
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_warns_of_other_writers_of_the_replicas() {
        let mut workload = json!({ "kind": "Deployment", "metadata": { "name": "web" } });
        for (kind, own_zero, replicas, expected) in [
            ("Deployment", "False", 9, "between 0 and 4"),
            ("Deployment", "False", 0, "is inactive"),
            ("Deployment", "True", 0, "between 0 and 4"),
            ("StatefulSet", "False", 9, "None"),
        ] {
            let autoscaler = json!({
                "spec": { "scaleTargetRef": { "kind": kind, "name": "web" }, "minReplicas": 0, "maxReplicas": 4 },
                "status": { "conditions": [{ "type": "ScaledToZero", "status": own_zero }] },
            });
            let warning = format!("{:?}", scale_warning(&workload, &[autoscaler], replicas));
            assert!(warning.contains(expected), "{warning}");
        }
        workload["metadata"]["ownerReferences"] = json!([{ "kind": "Shop", "name": "a", "controller": true }]);
        assert!(scale_warning(&workload, &[], 1).unwrap().contains("controlled by Shop a"));
    }

    #[test]
    fn restart_reports_pods_that_it_does_not_replace() {
        for (kind, spec, expected) in [
            ("DaemonSet", json!({}), "Ok(None)"),
            ("Job", json!({}), "only Deployments"),
            ("Deployment", json!({ "paused": true }), "is paused"),
            ("Deployment", json!({ "replicas": 0 }), "has 0 replicas"),
            ("DaemonSet", json!({ "updateStrategy": { "type": "OnDelete" } }), "OnDelete"),
            ("StatefulSet", json!({ "updateStrategy": { "rollingUpdate": { "partition": 1 } } }), "partition"),
        ] {
            let result = format!("{:?}", check_restart(&json!({ "kind": kind, "spec": spec })));
            assert!(result.contains(expected), "{result}");
        }
    }
}
