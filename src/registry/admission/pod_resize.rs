//! `PodResizeValidator`: rejects a resize that the pod's node can never apply. It includes the checks of Kubernetes'
//! `NodeDeclaredFeatureValidator`, which concern only resizes.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::errors::parse;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::{ObjectKey, Quantity};
use shoal_plan::pod::compute::{ComputeResources, Quantities, quantities};
use shoal_plan::pod::resize::NODE_FEATURE;

/// The node feature that a resize of `spec.resources` needs. Shoal's nodes do not enforce that field.
const POD_LEVEL_FEATURE: &str = "InPlacePodLevelResourcesVerticalScaling";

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
    if at(old, "/spec/resources") != at(pod, "/spec/resources") && !declares(POD_LEVEL_FEATURE) {
        let reason =
            format!("pod update requires features {POD_LEVEL_FEATURE} which are not available on node {name:?}");
        return Some((None, reason));
    }
    let short = shortages(pod, &quantities(node.pointer("/status/allocatable")));
    let reason = format!("node didn't have enough allocatable resources: {}", short.join("; "));
    (!short.is_empty()).then_some((Some("NodeCapacity"), reason))
}

/// The requests of the pod that exceed the whole node.
fn shortages(pod: &Value, allocatable: &Quantities) -> Vec<String> {
    let mut requests = ComputeResources::of_pod(pod).requests;
    requests.extend(quantities(pod.pointer("/spec/resources/requests")));
    let overhead = quantities(pod.pointer("/spec/overhead"));
    let shortage = |name: &str| {
        let of = |list: &Quantities| list.get(name).copied().unwrap_or_default();
        let (requested, available) = (of(&requests) + of(&overhead), of(allocatable));
        let number = |amount: Quantity| if name == "cpu" { amount.millis() } else { amount.units() };
        (requested > available)
            .then(|| format!("{name}, requested: {}, allocatable: {}", number(requested), number(available)))
    };
    ["cpu", "memory"].into_iter().filter_map(shortage).collect()
}
