//! `PodResizeValidator`: rejects a resize that the pod's node does not support. It includes the checks of Kubernetes'
//! `NodeDeclaredFeatureValidator`, which concern only resizes.
//!
//! Unlike Kubernetes 1.36, it accepts requests above the node's allocatable resources. The node reports them as
//! `Infeasible` in the pod's conditions, where they are also visible if a controller made the request.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::errors::parse;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_kube::strategy::{container_qos_class, has_pod_level_resources};
use shoal_model::ObjectKey;
use shoal_plan::pod::resize::{NODE_FEATURE, POD_LEVEL_FEATURE};

/// The admission plugin.
pub struct PodResizeValidator;

#[async_trait]
impl Admission for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.subresource == Some("resize")
            && request.resource.id == id::PODS
            && request.operation == Operation::Update
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, pod: &Value) -> Result<(), Status> {
        let name = text(pod, "/spec/nodeName");
        let Some(old) = request.old.filter(|old| !name.is_empty() && old.get("spec") != pod.get("spec")) else {
            return Ok(());
        };
        let Some(record) = request.store.get(&ObjectKey::new(id::NODES, "", name)) else {
            return Err(request.forbidden(pod, &format!("node {name:?} not found")));
        };
        let Some((cause, reason)) = refusal(old, pod, &parse(&record.value)?) else { return Ok(()) };
        let mut status = request.forbidden(pod, &reason);
        // The Vertical Pod Autoscaler reads the cause.
        status.causes.extend(cause.map(|reason| Cause { reason, message: String::new(), field: String::new() }));
        Err(status)
    }
}

/// The type of the cause, if Kubernetes has one, and the reason.
fn refusal(old: &Value, pod: &Value, node: &Value) -> Option<(Option<&'static str>, String)> {
    let name = text(node, "/metadata/name");
    let os = at(node, "/metadata/labels").get("kubernetes.io/os").and_then(Value::as_str);
    if let Some(os) = os.filter(|os| *os != "linux") {
        let reason = format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}");
        return Some((Some("UnsupportedPlatform"), reason));
    }
    let declares = |feature: &str| list(node, "/status/declaredFeatures").iter().any(|declared| declared == feature);
    if !declares(NODE_FEATURE) {
        return Some((None, format!("Pod running on node without support for resize: upgrade node {name:?} first")));
    }
    let changes_pod_level = at(old, "/spec/resources") != at(pod, "/spec/resources");
    if changes_pod_level && !declares(POD_LEVEL_FEATURE) {
        let reason =
            format!("pod update requires features {POD_LEVEL_FEATURE} which are not available on node {name:?}");
        return Some((None, reason));
    }
    // Such a pod runs in the cgroup of its containers' QoS class.
    let is_unenforced = has_pod_level_resources(old)
        && !at(old, "/status/startTime").is_null()
        && at(old, "/status/resources").is_null();
    if is_unenforced && (changes_pod_level || container_qos_class(old) != container_qos_class(pod)) {
        let reason = "an earlier release started the pod without its pod-level resources: recreate the pod";
        return Some((None, reason.to_owned()));
    }
    None
}
