//! The `EvictionInProgress` condition of a DeviceTaintRule.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::resource::v1::{DeviceTaintRule, ResourceClaim, ResourceSlice};
use serde_json::json;

use super::evictions::{self, DISRUPTION_REASON};
use super::index::DeviceIndex;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::dra::taints::{NO_EXECUTE, rule_selects};
use shoal_plan::{Plan, Snapshot, write};

const CONDITION: &str = "EvictionInProgress";
const PENDING: &str = "PodsPendingEviction";
const COMPLETED: &str = "Completed";
/// The least time between two updates during an eviction, as in Kubernetes.
const UPDATE_PERIOD: Duration = Duration::from_secs(10);

/// What a rule with the effect `NoExecute` does.
#[derive(Default)]
struct Impact {
    allocated_devices: usize,
    pending_pods: BTreeSet<ObjectKey>,
    has_evicted: bool,
}

/// Brings the condition up to date.
pub(super) fn plan(object: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Plan, DecodeError> {
    let rule = object.view::<DeviceTaintRule>()?;
    let mut conditions = rule.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let current = conditions.find(|one| one.type_ == CONDITION && one.observed_generation == rule.metadata.generation);
    let reason_before = current.map_or("", |condition| condition.reason.as_str());
    let mut plan = Plan::default();
    if let Some(condition) = current {
        let due = Timestamp::from(condition.last_transition_time.0) + UPDATE_PERIOD;
        if rule.spec.taint.effect != NO_EXECUTE || reason_before == PENDING && plan.waits(due.since(now)) {
            return Ok(plan);
        }
    }
    let (reason, message) = match rule.spec.taint.effect.as_str() {
        NO_EXECUTE => progress(&impact(&rule, snapshot), reason_before),
        "None" => ("NoEffect", preview(&rule, snapshot)),
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if reason == PENDING {
        // A pod that disappears together with its claim marks no rule.
        plan.waits(UPDATE_PERIOD);
    }
    if current.is_none_or(|condition| condition.reason != reason || condition.message != message) {
        let condition = json!({
            "type": CONDITION,
            "status": if reason == PENDING { "True" } else { "False" },
            "reason": reason,
            "message": message,
            "observedGeneration": rule.metadata.generation,
            "lastTransitionTime": now.rfc3339(),
        });
        plan.commands.push(write::status_fields(object, json!({ "conditions": [condition] })));
    }
    Ok(plan)
}

fn impact(rule: &DeviceTaintRule, snapshot: &Snapshot) -> Impact {
    let mut impact = Impact::default();
    for object in snapshot.list(id::RESOURCE_CLAIMS, None) {
        let Ok(claim) = object.view::<ResourceClaim>() else { continue };
        impact.allocated_devices += evictions::selected(rule, &claim).count();
        if evictions::rule_deadline(rule, &claim).is_none() {
            continue;
        }
        for pod in evictions::users(object, &claim, snapshot) {
            if pod.is_terminating() {
                impact.has_evicted |= pod.mentions(DISRUPTION_REASON);
            } else if !pod.is_ended_pod() {
                impact.pending_pods.insert(pod.key.clone());
            }
        }
    }
    impact
}

fn progress(impact: &Impact, reason_before: &str) -> (&'static str, String) {
    if !impact.pending_pods.is_empty() {
        let pods = count(impact.pending_pods.len(), "pod needs", "pods need");
        return (PENDING, format!("{pods} to be evicted in {}.", namespaces(impact)));
    }
    if impact.has_evicted || matches!(reason_before, PENDING | COMPLETED) {
        return (COMPLETED, "No more pods need to be evicted.".to_owned());
    }
    ("NotStarted", String::new())
}

/// What the rule would do with the effect `NoExecute`, in Kubernetes' words.
fn preview(rule: &DeviceTaintRule, snapshot: &Snapshot) -> String {
    let mut evicting = rule.clone();
    NO_EXECUTE.clone_into(&mut evicting.spec.taint.effect);
    let impact = impact(&evicting, snapshot);
    format!(
        "{} selected. {} selected. {} would be evicted in {} if the effect was NoExecute. \
         This information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
        count(published_devices(rule, snapshot), "published device", "published devices"),
        count(impact.allocated_devices, "allocated device", "allocated devices"),
        count(impact.pending_pods.len(), "pod", "pods"),
        namespaces(&impact),
    )
}

fn published_devices(rule: &DeviceTaintRule, snapshot: &Snapshot) -> usize {
    let index = snapshot.projection::<DeviceIndex>();
    let slices = snapshot.list(id::RESOURCE_SLICES, None).filter_map(|slice| slice.view::<ResourceSlice>().ok());
    let pools: BTreeSet<_> =
        slices.map(|slice| (slice.spec.driver.clone(), slice.spec.pool.name.clone())).collect_tree();
    let in_pool = |(driver, pool): &(String, String)| {
        let slices = evictions::current_slices(&index, snapshot, driver, pool);
        let devices = slices.iter().flat_map(|slice| slice.spec.devices.iter().flatten());
        devices.filter(|device| rule_selects(rule, driver, pool, &device.name)).count()
    };
    pools.iter().map(in_pool).sum()
}

fn namespaces(impact: &Impact) -> String {
    let distinct: BTreeSet<_> = impact.pending_pods.iter().map(|pod| &pod.namespace).collect_tree();
    count(distinct.len(), "namespace", "different namespaces")
}

fn count(number: usize, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}
