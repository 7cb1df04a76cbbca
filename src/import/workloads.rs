//! Removes the state that is true only on the source: running pods, addresses, tokens and finalizers.
//!
//! The status of Jobs and CronJobs stays, because it is what keeps them from running again.

use serde_json::{Value, json};

use crate::fields::{API_SERVICES, HOSTNAME_LABEL, is_finished, remove, token_account};
use crate::objects::ClusterObjects;
use crate::report::ImportReport;
use shoal_kube::json::{at, is_true, list, nested_mut, set, text};
use shoal_model::ObjectKey;
use shoal_plan::write::set_at;

/// Prefixes of the finalizers whose controllers do not run in Shoal.
const ORPHANED_FINALIZERS: [&str; 4] = [
    "wrangler.cattle.io/",
    "service.kubernetes.io/load-balancer-cleanup",
    "svccontroller.k3s.cattle.io/",
    "tigera.io/",
];

pub fn reset(objects: &mut ClusterObjects, report: &mut ImportReport) {
    for (key, object) in objects {
        reset_metadata(key, object, report);
        match &*key.resource {
            "pods" => reset_pod(key, object, report),
            "deployments.apps" | "replicasets.apps" | "statefulsets.apps" | "daemonsets.apps" => reset_counts(object),
            "replicationcontrollers" | "poddisruptionbudgets.policy" => reset_counts(object),
            "jobs.batch" if !is_finished(key, object) && !is_true(object, "/spec/suspend") => {
                report.warning(key, "the Job has not finished; its unfinished pods start again from the beginning");
            }
            "services" | "ingresses.networking.k8s.io" => set(object, "status", json!({ "loadBalancer": {} })),
            API_SERVICES | "resourceclaims.resource.k8s.io" => set(object, "status", json!({})),
            "gateways.gateway.networking.k8s.io" => drop(remove(object, &["status", "addresses"])),
            "secrets" if token_account(key, object).is_some() => reset_token(key, object, report),
            _ => {}
        }
    }
}

fn reset_metadata(key: &ObjectKey, object: &mut Value, report: &mut ImportReport) {
    for field in ["resourceVersion", "selfLink", "deletionGracePeriodSeconds"] {
        remove(object, &["metadata", field]);
    }
    if remove(object, &["metadata", "deletionTimestamp"]).is_some() {
        report.translated(key, "in use, so imported without its pending deletion");
    }
    if let Some(Value::Array(finalizers)) = nested_mut(object, &["metadata", "finalizers"]) {
        finalizers.retain(|name| !ORPHANED_FINALIZERS.iter().any(|prefix| text(name, "").starts_with(prefix)));
        if finalizers.is_empty() {
            remove(object, &["metadata", "finalizers"]);
        }
    }
}

/// Makes a workload report no pods. Its revisions and collision count stay, so that no rollout starts.
fn reset_counts(object: &mut Value) {
    remove(object, &["status", "conditions"]);
    for (name, value) in object.get_mut("status").and_then(Value::as_object_mut).into_iter().flatten() {
        if value.is_number() && name != "collisionCount" {
            *value = 0.into();
        }
    }
}

fn reset_pod(key: &ObjectKey, pod: &mut Value, report: &mut ImportReport) {
    // The pod garbage collector deletes a pod that was bound to another machine, even one of the same name.
    let node = remove(pod, &["spec", "nodeName"]);
    remove(pod, &["spec", "ephemeralContainers"]);
    if is_finished(key, pod) {
        for field in ["podIP", "podIPs", "hostIP", "hostIPs", "ephemeralContainerStatuses"] {
            remove(pod, &["status", field]);
        }
        return;
    }
    // A binding by the scheduler has no field manager.
    let sets_node = |manager: &Value| !at(manager, "/fieldsV1/f:spec/f:nodeName").is_null();
    if let Some(node) = node.filter(|_| list(pod, "/metadata/managedFields").iter().any(sets_node)) {
        set_at(pod, &["spec", "nodeSelector", HOSTNAME_LABEL], node);
    }
    let status = json!({ "phase": "Pending", "qosClass": at(pod, "/status/qosClass") });
    set(pod, "status", status);
    report.translated(key, "the pod has no controller; it is scheduled and started again");
}

/// Leaves the token to the token controller, which would delete a Secret that names another ServiceAccount UID.
fn reset_token(key: &ObjectKey, secret: &mut Value, report: &mut ImportReport) {
    remove(secret, &["metadata", "annotations", "kubernetes.io/service-account.uid"]);
    remove(secret, &["data", "token"]);
    remove(secret, &["data", "ca.crt"]);
    remove(secret, &["immutable"]);
    report.warning(key, "the Secret gets a new token and CA certificate; update any copy outside the cluster");
}
