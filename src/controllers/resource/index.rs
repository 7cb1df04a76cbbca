//! A projection: the pods that refer to a ResourceClaim or a template, and the ResourceSlices of each pool.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceSlice;

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Projection;
use shoal_plan::dra::{claims, taints};
use shoal_plan::index::Index;

/// The group of all slices in [`DeviceIndex::tainted`]. No pool has this name.
const ANY_POOL: &str = "";

#[derive(Clone, Default)]
pub(super) struct DeviceIndex {
    /// Pods, by the key of a claim or template.
    users: Index,
    /// Slices, by driver and pool.
    slices: Index,
    /// Those that have a `NoExecute` taint.
    tainted: Index,
}

impl DeviceIndex {
    /// The pods that refer to a ResourceClaim or a ResourceClaimTemplate.
    pub fn users<'a>(&'a self, key: &ObjectKey) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        self.users.group(&key.to_string())
    }

    /// The slices of a pool, in all generations.
    pub fn slices<'a>(&'a self, driver: &str, pool: &str) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        self.slices.group(&pool_key(driver, pool))
    }

    /// Whether a slice of the pool has a `NoExecute` taint.
    pub fn is_tainted(&self, driver: &str, pool: &str) -> bool {
        self.tainted.group(&pool_key(driver, pool)).next().is_some()
    }

    /// Whether any slice has a `NoExecute` taint.
    pub fn has_taints(&self) -> bool {
        self.tainted.group(ANY_POOL).next().is_some()
    }

    fn change(&mut self, object: &Object, apply: fn(&mut Index, Arc<str>, &ObjectKey)) {
        if object.key.is(id::PODS) && claims::may_have_claims(object) {
            let Ok(pod) = object.view::<Pod>() else { return };
            let namespace = &object.key.namespace;
            let named = claims::sources(&pod).filter_map(|source| Some(claims::key(namespace, source.name()?)));
            let templates = claims::entries(&pod).iter().filter_map(|entry| {
                let name = entry.resource_claim_template_name.as_deref()?;
                Some(ObjectKey::new(id::RESOURCE_CLAIM_TEMPLATES, namespace, name))
            });
            named.chain(templates).for_each(|key| apply(&mut self.users, key.to_string().into(), &object.key));
        } else if object.key.is(id::RESOURCE_SLICES) {
            let Ok(slice) = object.view::<ResourceSlice>() else { return };
            let pool: Arc<str> = pool_key(&slice.spec.driver, &slice.spec.pool.name).into();
            let mut all = slice.spec.devices.iter().flatten().flat_map(|device| device.taints.iter().flatten());
            if all.any(|taint| taint.effect == taints::NO_EXECUTE) {
                apply(&mut self.tainted, Arc::clone(&pool), &object.key);
                apply(&mut self.tainted, ANY_POOL.into(), &object.key);
            }
            apply(&mut self.slices, pool, &object.key);
        }
    }
}

impl Projection for DeviceIndex {
    fn put(&mut self, object: &Arc<Object>) {
        self.change(object, Index::insert);
    }

    fn remove(&mut self, object: &Arc<Object>) {
        self.change(object, Index::remove);
    }
}

fn pool_key(driver: &str, pool: &str) -> String {
    format!("{driver}/{pool}")
}
