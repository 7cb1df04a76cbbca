//! What ResourceClaims take of quotas on extended resources.
//!
//! As in Kubernetes, a device of a class counts as one of the class's implicit extended resource, and as one of its
//! `extendedResourceName`. Otherwise a claim would bypass a quota on either. Unlike other usage, this depends on other
//! objects, so admission only charges a new claim, and the quota controller counts again after every change.

use serde_json::Value;

use super::{of_devices, of_pod};
use crate::dra::{CLASS_RESOURCE_PREFIX, EXTENDED_RESOURCE_ANNOTATION};
use crate::pod::compute::Quantities;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Quantity};

const PER_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";

/// Whether a name in a quota's `hard` limits an extended resource.
pub fn is_limit(name: &str) -> bool {
    name.starts_with("requests.") && name.contains('/')
}

/// The name and uid of the pod whose extended resources a claim was generated for.
pub fn generated_for(claim: &Value) -> Option<(&str, &str)> {
    at(claim, "/metadata/annotations").get(EXTENDED_RESOURCE_ANNOTATION).filter(|value| *value == "true")?;
    let owner = list(claim, "/metadata/ownerReferences").iter().find(|owner| is_true(owner, "/controller"))?;
    (text(owner, "/kind") == "Pod").then(|| (text(owner, "/name"), text(owner, "/uid")))
}

/// The usage of one claim. `get` reads a DeviceClass or a pod.
///
/// The requests of the pod that the claim was generated for are counted already, and are subtracted. `is_first` must
/// be false for every further claim of that pod.
pub fn usage(claim: &Value, is_first: bool, get: &dyn Fn(&ObjectKey) -> Option<Value>) -> Quantities {
    let mut used = Quantities::new();
    for (name, count) in of_devices(claim) {
        let Some(class) = name.strip_suffix(PER_CLASS_SUFFIX) else { continue };
        let stored = get(&ObjectKey::new(id::DEVICE_CLASSES, "", class)).unwrap_or_default();
        let explicit = at(&stored, "/spec/extendedResourceName").as_str().map(str::to_owned);
        for resource in explicit.into_iter().chain([format!("{CLASS_RESOURCE_PREFIX}{class}")]) {
            let sum = used.entry(format!("requests.{resource}")).or_default();
            *sum = *sum + count;
        }
    }
    let pod = generated_for(claim).filter(|_| is_first).and_then(|(name, uid)| {
        let pod = get(&ObjectKey::new(id::PODS, text(claim, "/metadata/namespace"), name))?;
        let is_counted = !matches!(text(&pod, "/status/phase"), "Succeeded" | "Failed");
        (is_counted && text(&pod, "/metadata/uid") == uid).then_some(pod)
    });
    for (name, requested) in pod.iter().flat_map(of_pod) {
        used.entry(name).and_modify(|amount| *amount = *amount - requested);
    }
    used.retain(|_, amount| *amount > Quantity::ZERO);
    used
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quota_counts_devices_as_extended_resources_once() {
        let requests = json!({ "requests": { "example.com/gpu": "2" } });
        let pod = json!({ "metadata": { "uid": "u1" }, "spec": { "containers": [{ "resources": requests }] } });
        let class = json!({ "spec": { "extendedResourceName": "example.com/gpu" } });
        let get = |key: &ObjectKey| Some(if key.is(id::PODS) { pod.clone() } else { class.clone() });
        for (owner, is_first, explicit) in [("u1", true, 1), ("u1", false, 3), ("replaced", true, 3)] {
            let claim = json!({
                "metadata": {
                    "annotations": { EXTENDED_RESOURCE_ANNOTATION: "true" },
                    "ownerReferences": [{ "kind": "Pod", "name": "p", "uid": owner, "controller": true }],
                },
                "spec": { "devices": { "requests": [{ "exactly": { "deviceClassName": "gpu", "count": 3 } }] } },
            });
            let expected = Quantities::from([
                ("requests.deviceclass.resource.kubernetes.io/gpu".to_owned(), Quantity::from_units(3)),
                ("requests.example.com/gpu".to_owned(), Quantity::from_units(explicit)),
            ]);
            assert_eq!(usage(&claim, is_first, &get), expected, "{owner} {is_first}");
        }
    }
}
