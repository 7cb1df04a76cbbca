//! Evicts the pods whose devices have a `NoExecute` taint that their claims do not tolerate.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use rand::Rng;

use super::evictions::{self, DISRUPTION_REASON};
use super::index::DeviceIndex;
use super::rule_status;
use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::dra::claims::{self, ClaimSource};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// The device taint eviction controller. Its keys are ResourceClaims and DeviceTaintRules.
#[derive(Debug, Default)]
pub struct DeviceTaintEviction;

impl Controller for DeviceTaintEviction {
    fn name(&self) -> &'static str {
        "device-taint-eviction-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::DEVICE_TAINT_RULES, id::PODS, id::RESOURCE_CLAIMS, id::RESOURCE_SLICES])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<DeviceIndex>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::DEVICE_TAINT_RULES) {
            return vec![object.key.clone()];
        }
        if object.key.is(id::RESOURCE_SLICES) || !has_taints(snapshot) {
            return Vec::new();
        }
        let mut keys = Vec::new();
        if object.key.is(id::RESOURCE_CLAIMS) {
            keys.push(object.key.clone());
        } else if claims::may_have_claims(object)
            && let Ok(pod) = object.view::<Pod>()
        {
            let names = claims::sources(&pod).filter_map(ClaimSource::name);
            keys.extend(names.map(|name| claims::key(&object.key.namespace, name)));
        }
        let affected: Vec<_> = keys.iter().filter_map(|key| snapshot.get(key)?.view::<ResourceClaim>().ok()).collect();
        for rule in evictions::evicting_rules(snapshot) {
            if affected.iter().any(|claim| evictions::selected(&rule, claim).next().is_some()) {
                let name = rule.metadata.name.as_deref().unwrap_or_default();
                keys.push(ObjectKey::new(id::DEVICE_TAINT_RULES, "", name));
            }
        }
        keys
    }

    /// A new taint can affect any claim. A removed one needs no action: the claim's timer finds nothing to do.
    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let may_add_taints = |object: &&Object| {
            object.key.is(id::DEVICE_TAINT_RULES)
                || object.key.is(id::RESOURCE_SLICES)
                    && object.view::<ResourceSlice>().is_ok_and(|slice| {
                        snapshot.projection::<DeviceIndex>().is_tainted(&slice.spec.driver, &slice.spec.pool.name)
                    })
        };
        if !changed.iter().any(may_add_taints) {
            return Vec::new();
        }
        snapshot.list(id::RESOURCE_CLAIMS, None).map(|claim| claim.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        if key.is(id::DEVICE_TAINT_RULES) {
            return rule_status::plan(object, snapshot, now);
        }
        let claim = object.view::<ResourceClaim>()?;
        let mut plan = Plan::default();
        let Some(deadline) = evictions::claim_deadline(&claim, snapshot) else { return Ok(plan) };
        if plan.waits(deadline.since(now)) {
            return Ok(plan);
        }
        let pods = evictions::users(object, &claim, snapshot);
        for pod in pods.into_iter().filter(|pod| !pod.is_terminating() && !pod.is_ended_pod()) {
            let message = "Device Taint manager: deleting due to NoExecute taint";
            plan.commands.push(disruption::target(pod, DISRUPTION_REASON, message, now));
            plan.commands.push(write::delete(pod));
            plan.commands.push(write::event(pod, false, "DeviceTaintManagerEviction", "Marking for deletion"));
        }
        Ok(plan)
    }
}

/// A cheap test that spares clusters without taints all work.
fn has_taints(snapshot: &Snapshot) -> bool {
    snapshot.list(id::DEVICE_TAINT_RULES, None).next().is_some() || snapshot.projection::<DeviceIndex>().has_taints()
}
