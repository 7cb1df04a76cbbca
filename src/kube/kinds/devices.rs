//! Kinds of the group `resource.k8s.io`: devices of nodes, and claims to them.

pub(super) mod device_class;
pub(super) mod device_taint_rule;
pub(super) mod resource_claim;
pub(super) mod resource_claim_template;
pub(super) mod resource_slice;

use serde_json::Value;

use super::Fields;
use crate::default::{existing, items, put_over_zero};
use crate::strategy::carry_metadata_field;

/// Undoes changes of the metadata in a status update, as Kubernetes' `ResetObjectMetaForStatus` does.
fn reset_metadata(old: &Value, new: &mut Value) {
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        carry_metadata_field(old, new, field);
    }
}

/// What a claim leaves out of its requests.
fn requests(spec: &mut Fields) {
    let Some(devices) = existing(spec, "devices") else { return };
    for request in items(devices, "requests") {
        existing(request, "exactly").into_iter().for_each(counted);
        items(request, "firstAvailable").for_each(counted);
    }
}

fn counted(request: &mut Fields) {
    tolerations(request);
    put_over_zero(request, "allocationMode", "ExactCount");
    if request.get("allocationMode").is_some_and(|mode| mode == "ExactCount") {
        put_over_zero(request, "count", 1);
    }
}

fn tolerations(holder: &mut Fields) {
    items(holder, "tolerations").for_each(|toleration| put_over_zero(toleration, "operator", "Equal"));
}
