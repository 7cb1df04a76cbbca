//! Facts about pods and pod templates: whether they run, who owns them, and which volumes they use.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

use crate::objects::{ClusterObjects, of_resource};

/// Marks the pods through which the import reads volumes.
pub const COPY_POD_LABEL: &str = "shoal.dev/import-copy";
/// Capital letters make the reference invalid, so the kubelet contacts no registry and starts no pull backoff.
pub(super) const STOPPED_IMAGE: &str = "shoal.invalid/STOPPED-BY-IMPORT";
/// The resources that have a pod spec. Owners come before their dependents.
pub(super) const WORKLOADS: [&str; 8] = [
    "cronjobs.batch",
    "deployments.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "replicationcontrollers",
    "replicasets.apps",
    "jobs.batch",
    "pods",
];

/// Whether a container that mounts the PersistentVolumeClaim is running.
pub fn is_claim_in_use(source: &ClusterObjects, claim: &ObjectKey) -> bool {
    of_resource(source, "pods")
        .any(|(key, pod)| uses_claim(key, pod, claim) && may_run(pod) && has_running_container(pod))
}

/// Whether all workloads that mount the PersistentVolumeClaim are still stopped by an earlier import.
pub fn is_claim_stopped(source: &ClusterObjects, stopped: &BTreeSet<ObjectKey>, claim: &ObjectKey) -> bool {
    let mut users = workloads(source).filter(|(key, object)| uses_claim(key, object, claim));
    !is_claim_in_use(source, claim)
        && users.all(|(key, object)| stopped.contains(key) || is_finished(object) || follows_owner(key, object))
}

pub(super) fn workloads(objects: &ClusterObjects) -> impl Iterator<Item = (&ObjectKey, &Value)> {
    WORKLOADS.into_iter().flat_map(move |resource| of_resource(objects, resource))
}

/// The pod template of a workload, or the pod itself.
pub(super) fn template<'v>(key: &ObjectKey, object: &'v Value) -> &'v Value {
    match &*key.resource {
        "pods" => object,
        "cronjobs.batch" => at(object, "/spec/jobTemplate/spec/template"),
        _ => at(object, "/spec/template"),
    }
}

pub(super) fn uses_claim(key: &ObjectKey, object: &Value, claim: &ObjectKey) -> bool {
    let is_named = |volume: &Value| text(volume, "/persistentVolumeClaim/claimName") == &*claim.name;
    let is_generated = |claim_template: &Value| {
        let prefix = format!("{}-{}-", text(claim_template, "/metadata/name"), key.name);
        claim.name.strip_prefix(prefix.as_str()).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    };
    key.namespace == claim.namespace
        && (list(template(key, object), "/spec/volumes").iter().any(is_named)
            || list(object, "/spec/volumeClaimTemplates").iter().any(is_generated))
}

/// Whether a workload or pod mounts storage that its copy in another cluster might also reach.
pub(super) fn has_shareable_storage(key: &ObjectKey, object: &Value) -> bool {
    let is_shareable = |volume: &Value| volume.get("persistentVolumeClaim").is_some() || volume.get("nfs").is_some();
    list(template(key, object), "/spec/volumes").iter().any(is_shareable)
        || !list(object, "/spec/volumeClaimTemplates").is_empty()
}

/// The nodes whose kubelet has stopped reporting, so that their pods never finish terminating.
pub(super) fn unreachable_nodes(source: &ClusterObjects) -> Vec<String> {
    let is_unknown = |condition: &Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "Unknown";
    let nodes =
        of_resource(source, "nodes").filter(|(_, node)| list(node, "/status/conditions").iter().any(is_unknown));
    nodes.map(|(key, _)| key.name.to_string()).collect()
}

/// The reference to an object's controller, or null.
pub(super) fn controller(object: &Value) -> &Value {
    list(object, "/metadata/ownerReferences").iter().find(|owner| is_true(owner, "/controller")).unwrap_or(&Value::Null)
}

pub(super) fn has_custom_controller(object: &Value) -> bool {
    !["", "v1", "apps/v1", "batch/v1"].contains(&text(controller(object), "/apiVersion"))
}

/// Whether a built-in controller stops the object when its owner is stopped.
pub(super) fn follows_owner(key: &ObjectKey, object: &Value) -> bool {
    let owners: &[&str] = match &*key.resource {
        "pods" => &["ReplicaSet", "StatefulSet", "DaemonSet", "ReplicationController", "Job"],
        "replicasets.apps" => &["Deployment"],
        _ => &[],
    };
    owners.contains(&text(controller(object), "/kind")) && !has_custom_controller(object)
}

/// Whether a pod or a Job has completed or failed.
pub(super) fn is_finished(object: &Value) -> bool {
    match text(object, "/kind") {
        "Pod" => matches!(text(object, "/status/phase"), "Succeeded" | "Failed"),
        "Job" => list(object, "/status/conditions").iter().any(|condition| {
            matches!(text(condition, "/type"), "Complete" | "Failed" | "SuccessCriteriaMet" | "FailureTarget")
                && text(condition, "/status") == "True"
        }),
        _ => false,
    }
}

/// Whether a container of the pod runs or can still start. The import's own pods do not count.
pub(super) fn may_run(pod: &Value) -> bool {
    let can_start = list(pod, "/spec/containers").iter().any(|container| text(container, "/image") != STOPPED_IMAGE);
    !is_copy_pod(pod) && !is_finished(pod) && (can_start || has_running_container(pod))
}

pub(super) fn is_copy_pod(pod: &Value) -> bool {
    at(pod, "/metadata/labels").get(COPY_POD_LABEL).is_some()
}

pub(super) fn is_terminating_pod(key: &ObjectKey, object: &Value) -> bool {
    key.is(id::PODS) && !at(object, "/metadata/deletionTimestamp").is_null()
}

fn has_running_container(pod: &Value) -> bool {
    let statuses = ["/status/containerStatuses", "/status/initContainerStatuses", "/status/ephemeralContainerStatuses"];
    statuses.iter().flat_map(|pointer| list(pod, pointer)).any(|status| !at(status, "/state/running").is_null())
}
