//! The part of the quota controller that counts ResourceClaims as extended resources.

use std::collections::BTreeSet;

use shoal_kube::json::at;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Quantity};
use shoal_plan::Snapshot;
use shoal_plan::quota::extended;

/// The namespaces to count again after a change of a ResourceClaim or a DeviceClass.
pub(crate) fn marks(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    let namespace = object.key.is(id::RESOURCE_CLAIMS).then_some(&*object.key.namespace);
    let quotas = snapshot.list(id::RESOURCE_QUOTAS, namespace).filter(|quota| limits_extended_resources(quota));
    quotas.map(|quota| ObjectKey::new(id::NAMESPACES, "", &quota.key.namespace)).collect()
}

/// The parts of the usage of a namespace's claims. A name may occur several times.
pub(crate) fn usage(namespace: &str, snapshot: &Snapshot) -> Vec<(String, Quantity)> {
    let mut parts = Vec::new();
    if !snapshot.list(id::RESOURCE_QUOTAS, Some(namespace)).any(|quota| limits_extended_resources(quota)) {
        return parts;
    }
    let get = |key: &ObjectKey| snapshot.get(key)?.value().ok();
    let mut pods = BTreeSet::new();
    for claim in snapshot.list(id::RESOURCE_CLAIMS, Some(namespace)).filter_map(|claim| claim.value().ok()) {
        let is_first = extended::generated_for(&claim).is_some_and(|(_, uid)| pods.insert(uid.to_owned()));
        parts.extend(extended::usage(&claim, is_first, &get));
    }
    parts
}

fn limits_extended_resources(quota: &Object) -> bool {
    quota.value().is_ok_and(|quota| {
        at(&quota, "/spec/hard").as_object().is_some_and(|hard| hard.keys().any(|name| extended::is_limit(name)))
    })
}
