//! Maintains the condition `Unused` of bound PersistentVolumeClaims.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id::{self, PERSISTENT_VOLUME_CLAIMS as CLAIMS};
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::storage::claim_name;
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

const UNUSED: &str = "Unused";

/// The controller. Its keys are namespaces, so that one pass over the pods serves all claims.
#[derive(Debug, Default)]
pub struct UnusedClaims;

impl Controller for UnusedClaims {
    fn name(&self) -> &'static str {
        "pvc-usage-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[CLAIMS, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let is_relevant = if object.key.is(id::PODS) {
            let is_active = !object.is_ended_pod() && snapshot.by_uid(object.uid()).is_some();
            let claim = |name: &String| snapshot.get(&ObjectKey::new(CLAIMS, &object.key.namespace, name));
            claim_names(object).iter().filter_map(claim).any(|claim| is_outdated(claim, is_active))
        } else {
            object.key.is(CLAIMS)
        };
        is_relevant.then(|| ObjectKey::new(id::NAMESPACES, "", &object.key.namespace)).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let pods = snapshot.list(id::PODS, Some(&key.name)).filter(|pod| !pod.is_ended_pod());
        let used: BTreeSet<String> = pods.flat_map(|pod| claim_names(pod)).collect_tree();
        let commands = snapshot.list(CLAIMS, Some(&key.name)).filter_map(|claim| {
            let is_used = used.contains(&*claim.key.name);
            is_outdated(claim, is_used).then(|| {
                let condition = if is_used {
                    (UNUSED, false, "PodUsingPVC", "A pod is currently referencing this PVC".to_owned())
                } else {
                    (UNUSED, true, "NoPodsUsingPVC", "No pods are currently referencing this PVC".to_owned())
                };
                write::status_fields(claim, json!({ "conditions": [write::condition(&condition, &[], now)] }))
            })
        });
        Ok(Plan::of(commands.take(write::BURST).collect()))
    }
}

/// Whether `claim` should have the condition, and lacks it or has the other status.
fn is_outdated(claim: &Object, is_used: bool) -> bool {
    let Ok(view) = claim.view::<PersistentVolumeClaim>() else { return false };
    let Some(status) = view.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound")) else {
        return false;
    };
    let wanted = if is_used { "False" } else { "True" };
    !claim.is_terminating()
        && !status.conditions.iter().flatten().any(|one| one.type_ == UNUSED && one.status == wanted)
}

fn claim_names(pod: &Object) -> Vec<String> {
    // Most pods have no claim, and need no decoding.
    let view = pod.mentions("olumeClaim").then(|| pod.view::<Pod>().ok()).flatten();
    let volumes = view.iter().flat_map(|view| &view.spec).flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| claim_name(&pod.key.name, volume)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{TestCluster, pod};

    #[test]
    fn claim_is_unused_unless_an_active_pod_references_it() {
        let mut cluster = TestCluster::new();
        let claim = cluster.put(json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data", "namespace": "default" },
            "status": { "phase": "Pending" },
        }));
        let unused = |cluster: &mut TestCluster| {
            cluster.settle(&[&UnusedClaims]);
            cluster.value(&claim)["status"]["conditions"][0]["status"].clone()
        };
        assert_eq!(unused(&mut cluster), json!(null));
        cluster.edit(&claim, |claim| claim["status"]["phase"] = "Bound".into());
        assert_eq!(unused(&mut cluster), "True");
        let [first, second] = ["first", "second"].map(|name| {
            let mut user = pod(name, json!({}));
            user["spec"]["volumes"] = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }]);
            cluster.put(user)
        });
        assert_eq!(unused(&mut cluster), "False");
        cluster.edit(&first, |pod| pod["status"] = json!({ "phase": "Succeeded" }));
        assert_eq!(unused(&mut cluster), "False");
        cluster.remove(&second);
        assert_eq!(unused(&mut cluster), "True");
    }
}
