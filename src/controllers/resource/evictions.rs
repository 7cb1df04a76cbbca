//! When the taints of a claim's devices evict its pods.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice,
};

use super::index::DeviceIndex;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::Snapshot;
use shoal_plan::dra::claims;
use shoal_plan::dra::taints::{NO_EXECUTE, rule_selects, tolerates};

/// The reason of the `DisruptionTarget` condition, as in Kubernetes.
pub(super) const DISRUPTION_REASON: &str = "DeletionByDeviceTaintManager";

/// The earliest time at which a taint of one of the claim's devices evicts its pods.
pub(super) fn claim_deadline(claim: &ResourceClaim, snapshot: &Snapshot) -> Option<Timestamp> {
    let index = snapshot.projection::<DeviceIndex>();
    let rules = evicting_rules(snapshot);
    let of_rules = rules.iter().filter_map(|rule| rule_deadline(rule, claim));
    let of_slices = claims::results(claim).iter().filter(|result| index.is_tainted(&result.driver, &result.pool));
    let of_slices = of_slices.filter_map(|result| {
        let slices = current_slices(&index, snapshot, &result.driver, &result.pool);
        let devices = slices.iter().flat_map(|slice| slice.spec.devices.iter().flatten());
        let taints = devices.filter(|device| device.name == result.device).flat_map(|device| &device.taints).flatten();
        taints.filter_map(|taint| deadline(taint, result)).min()
    });
    of_rules.chain(of_slices).min()
}

/// The time at which one rule evicts the pods of a claim.
pub(super) fn rule_deadline(rule: &DeviceTaintRule, claim: &ResourceClaim) -> Option<Timestamp> {
    selected(rule, claim).filter_map(|result| deadline(&rule.spec.taint, result)).min()
}

/// The devices of a claim that a rule selects.
pub(super) fn selected<'a>(
    rule: &'a DeviceTaintRule,
    claim: &'a ResourceClaim,
) -> impl Iterator<Item = &'a DeviceRequestAllocationResult> {
    claims::results(claim).iter().filter(|result| rule_selects(rule, &result.driver, &result.pool, &result.device))
}

/// The rules with the effect `NoExecute`.
pub(super) fn evicting_rules(snapshot: &Snapshot) -> Vec<Arc<DeviceTaintRule>> {
    let rules = snapshot.list(id::DEVICE_TAINT_RULES, None).filter_map(|rule| rule.view::<DeviceTaintRule>().ok());
    rules.filter(|rule| rule.spec.taint.effect == NO_EXECUTE).collect()
}

/// The slices of a pool's newest generation.
pub(super) fn current_slices(
    index: &DeviceIndex,
    snapshot: &Snapshot,
    driver: &str,
    pool: &str,
) -> Vec<Arc<ResourceSlice>> {
    let slices = index.slices(driver, pool).filter_map(|key| snapshot.get(key)?.view::<ResourceSlice>().ok());
    let mut slices: Vec<_> = slices.collect();
    let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
    slices.retain(|slice| Some(slice.spec.pool.generation) == newest);
    slices
}

/// The scheduled pods that use a claim. A reservation alone does not count: the pod must refer to the claim too.
pub(super) fn users<'a>(object: &Object, claim: &ResourceClaim, snapshot: &'a Snapshot) -> Vec<&'a Object> {
    let reserved = claims::consumers(claim).iter().filter(|consumer| claims::is_pod(consumer));
    let pods = reserved.filter_map(|consumer| {
        let pod: &Object = snapshot.get(&ObjectKey::new(id::PODS, &object.key.namespace, &consumer.name))?;
        let typed = pod.view::<Pod>().ok()?;
        let refers = claims::sources(&typed).any(|source| source.name() == Some(&*object.key.name));
        (refers && pod.uid() == consumer.uid && pod.pod_node().is_some()).then_some(pod)
    });
    pods.collect()
}

/// `None` if the taint does not evict, or is tolerated without a time limit.
fn deadline(taint: &DeviceTaint, result: &DeviceRequestAllocationResult) -> Option<Timestamp> {
    let added = Timestamp::from(taint.time_added.as_ref().filter(|_| taint.effect == NO_EXECUTE)?.0);
    let mut shortest = None;
    // Unlike Kubernetes' controller, this honours a toleration without an effect. The scheduler does too, so
    // otherwise such a pod would be placed and evicted in a loop.
    for toleration in result.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint)) {
        let seconds = u64::try_from(toleration.toleration_seconds?).unwrap_or(0);
        shortest = Some(shortest.map_or(seconds, |other: u64| other.min(seconds)));
    }
    Some(added + Duration::from_secs(shortest.unwrap_or(0)))
}
