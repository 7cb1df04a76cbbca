//! Checks the existing pods and pod templates of a Namespace against the Pod Security labels in its manifest.

use serde_json::Value;

use super::cluster::{ObjectPages, PlannedCluster, Reading, built_in};
use super::report::{PolicyReport, WriteOutcome};
use crate::failure::Failure;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_model::ResourceId;
use shoal_plan::cluster::settings;
use shoal_policy::pod_security::{LABEL_PREFIX, NamespacePolicy, PodSecurityConfig, check_pod, pod_template};

const CHECKED: [ResourceId; 8] = [
    id::PODS,
    id::REPLICATION_CONTROLLERS,
    id::DAEMON_SETS,
    id::DEPLOYMENTS,
    id::REPLICA_SETS,
    id::STATEFUL_SETS,
    id::CRON_JOBS,
    id::JOBS,
];

pub async fn preview(cluster: &PlannedCluster<'_>, reports: &mut Vec<String>) -> Result<(), Failure> {
    for namespace in cluster.planned_of("v1", "Namespace") {
        let labels = at(namespace, "/metadata/labels");
        if !labels.as_object().is_some_and(|labels| labels.keys().any(|key| key.starts_with(LABEL_PREFIX))) {
            continue;
        }
        let name = text(namespace, "/metadata/name");
        let mut report = PolicyReport::new(format!("Pod Security in namespace {name}"));
        let config = read_config(cluster, &mut report).await?;
        if config.is_exempt_namespace(name) {
            reports.push(format!("Pod Security in namespace {name} has no effect: the namespace is exempt"));
            continue;
        }
        // The dry run has already rejected invalid labels.
        let (policy, _) = NamespacePolicy::from_labels(labels, config.defaults);
        for resource in cluster.served {
            let Some(id) = built_in(resource).map(|row| row.id).filter(|id| CHECKED.contains(id)) else { continue };
            let mut pages = ObjectPages::new(cluster.session, resource, Some(name));
            while let Some(objects) = pages.next(&mut report).await? {
                for object in objects.iter().filter(|object| !is_represented_by_owner(id, object)) {
                    let pod = pod_template(id, object).filter(|pod| !config.is_exempt_runtime_class(pod));
                    report.add(resource, object, pod.and_then(|pod| effect(&policy, id, pod)));
                }
            }
        }
        reports.push(report.render());
    }
    Ok(())
}

async fn read_config(cluster: &PlannedCluster<'_>, report: &mut PolicyReport) -> Result<PodSecurityConfig, Failure> {
    let stored = match cluster.get("v1", "ConfigMap", settings::NAMESPACE, settings::NAME).await? {
        Reading::Found(stored) => stored,
        Reading::Missing => Value::Null,
        Reading::Forbidden(_) => {
            report.note(
                "the cluster's defaults and exemptions were not applied: you may not read its settings".to_owned(),
            );
            Value::Null
        }
    };
    Ok(PodSecurityConfig::from_settings(|key| at(&stored, "/data").get(key)?.as_str()))
}

/// The strictest effect of the three modes.
fn effect(policy: &NamespacePolicy, resource: ResourceId, pod: &Value) -> Option<WriteOutcome> {
    // A workload is accepted, but it cannot create pods.
    let denied = if resource == id::PODS { "denied" } else { "denied pods" };
    let modes = [(policy.enforce, denied), (policy.warn, "warned"), (policy.audit, "audited")];
    modes.into_iter().find_map(|(standard, result)| {
        let violations = check_pod(standard, pod);
        let message = || format!("violates PodSecurity \"{standard}\": {}", violations.details());
        (!violations.is_empty()).then(|| WriteOutcome { result, message: message() })
    })
}

/// A `Deployment` stands for its `ReplicaSets`, and a `CronJob` for its `Jobs`. An operator's custom resource has no known
/// pod template, so the workloads that it owns are checked themselves.
fn is_represented_by_owner(resource: ResourceId, object: &Value) -> bool {
    let owner_type = match resource {
        id::REPLICA_SETS => ("apps/v1", "Deployment"),
        id::JOBS => ("batch/v1", "CronJob"),
        _ => return false,
    };
    list(object, "/metadata/ownerReferences")
        .iter()
        .any(|owner| is_true(owner, "/controller") && (text(owner, "/apiVersion"), text(owner, "/kind")) == owner_type)
}
