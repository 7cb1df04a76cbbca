//! The part of the scheduler's index about devices: pools, DeviceClasses, and the devices that claims hold.
//!
//! A pool is assembled when a pod first needs it, and again only after one of its slices has changed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::resource::v1::{DeviceClass, DeviceRequestAllocationResult, ResourceClaim, ResourceSlice};
use serde::Deserialize;

use super::capacity::Amount;
use super::pool::{Pool, PoolId, Reach};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};
use shoal_plan::dra::{CLASS_RESOURCE_PREFIX, claims};
use shoal_plan::index::Map;

#[derive(Clone, Default)]
pub(in crate::scheduler) struct DeviceIndex {
    pools: Map<PoolId, Arc<PoolCell>>,
    inventory: Arc<OnceLock<Inventory>>,
    classes: Map<Arc<str>, Arc<DeviceClass>>,
    pub(super) usage: Usage,
    /// Claims whose allocations cannot be decoded.
    pub(super) undecodable: Map<ObjectKey, Arc<Object>>,
}

#[derive(Default)]
struct PoolCell {
    slices: BTreeMap<Arc<str>, Arc<Object>>,
    pool: OnceLock<Arc<Pool>>,
}

/// All pools, and which of them a node may have access to.
pub(super) struct Inventory {
    /// In the order of allocation.
    pub pools: Vec<Arc<Pool>>,
    pub positions: BTreeMap<PoolId, usize>,
    /// Pools that only name nodes.
    pub by_node: BTreeMap<String, Vec<usize>>,
    /// The other pools.
    pub shared: Vec<usize>,
}

/// The allocated devices, by pool and name.
#[derive(Clone, Default)]
pub(super) struct Usage(Map<(PoolId, Arc<str>), Arc<DeviceUse>>);

/// The allocations of one device. Those with admin access do not count.
#[derive(Clone, Default)]
pub(super) struct DeviceUse {
    pub exclusive: i32,
    pub shares: i32,
    /// By capacity, in nano units.
    pub consumed: BTreeMap<String, i128>,
}

impl DeviceIndex {
    /// Adds an object if `is_present`, and removes it otherwise. Objects of other resources are ignored.
    pub fn change(&mut self, object: &Arc<Object>, is_present: bool) {
        if object.key.is(id::RESOURCE_CLAIMS) {
            self.change_claim(object, is_present);
        } else if object.key.is(id::RESOURCE_SLICES) {
            self.change_slice(object, is_present);
        } else if object.key.is(id::DEVICE_CLASSES) {
            match object.view::<DeviceClass>() {
                Ok(class) if is_present => drop(self.classes.insert(Arc::clone(&object.key.name), class)),
                _ => drop(self.classes.remove(&object.key.name)),
            }
        }
    }

    /// The name of the DeviceClass that backs an extended resource: the newest one, and then the first by name.
    pub fn class_for_resource(&self, resource: &str) -> Option<&str> {
        if let Some(name) = resource.strip_prefix(CLASS_RESOURCE_PREFIX) {
            return self.classes.get(name)?.metadata.name.as_deref();
        }
        let backing = self.classes.iter().filter(|(_, class)| {
            class.spec.as_ref().and_then(|spec| spec.extended_resource_name.as_deref()) == Some(resource)
        });
        let newest =
            backing.min_by_key(|(_, class)| Reverse(class.metadata.creation_timestamp.as_ref().map(|at| at.0)));
        newest.map(|(name, _)| &**name)
    }

    pub(super) fn class(&self, name: &str) -> Option<&Arc<DeviceClass>> {
        self.classes.get(name)
    }

    pub(super) fn inventory(&self) -> &Inventory {
        self.inventory.get_or_init(|| Inventory::new(self.pools.iter().map(|(id, cell)| cell.pool(id)).collect()))
    }

    fn change_claim(&mut self, object: &Arc<Object>, is_present: bool) {
        if !object.mentions("\"results\"") {
            return;
        }
        match object.view::<ResourceClaim>() {
            Ok(claim) => self.usage.count(claims::results(&claim), if is_present { 1 } else { -1 }),
            Err(_) if is_present => drop(self.undecodable.insert(object.key.clone(), Arc::clone(object))),
            Err(_) => drop(self.undecodable.remove(&object.key)),
        }
    }

    fn change_slice(&mut self, object: &Arc<Object>, is_present: bool) {
        let Some(id) = pool_id(object) else { return };
        let mut slices = self.pools.remove(&id).map_or_default(|cell| cell.slices.clone());
        if is_present {
            slices.insert(Arc::clone(&object.key.name), Arc::clone(object));
        } else {
            slices.remove(&object.key.name);
        }
        if !slices.is_empty() {
            self.pools.insert(id, Arc::new(PoolCell { slices, pool: OnceLock::new() }));
        }
        self.inventory = Arc::default();
    }
}

impl PoolCell {
    /// A slice that cannot be decoded leaves its pool incomplete.
    fn pool(&self, id: &PoolId) -> Arc<Pool> {
        let specs = || self.slices.values().filter_map(|slice| Some(slice.typed::<ResourceSlice>().ok()?.spec));
        Arc::clone(self.pool.get_or_init(|| Arc::new(Pool::build(id.clone(), specs().collect()))))
    }
}

impl Inventory {
    /// `pools` are in the order of their IDs.
    fn new(mut pools: Vec<Arc<Pool>>) -> Self {
        pools.shared_sort_by_key(|pool| pool.has_binding_conditions());
        let mut by_node: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let mut shared = Vec::new();
        for (at, pool) in pools.iter().enumerate() {
            let names = pool.reaches.iter().map(|reach| if let Reach::Node(name) = reach { Some(name) } else { None });
            match names.collect::<Option<Vec<_>>>() {
                Some(names) => names.into_iter().for_each(|name| by_node.entry(name.clone()).or_default().push(at)),
                None => shared.push(at),
            }
        }
        let positions = pools.iter().enumerate().map(|(at, pool)| (pool.id.clone(), at)).collect_tree();
        Self { pools, positions, by_node, shared }
    }
}

impl Usage {
    /// Adds the devices of an allocation if `sign` is 1, and removes them if it is -1.
    pub fn count(&mut self, results: &[DeviceRequestAllocationResult], sign: i32) {
        for result in results.iter().filter(|result| result.admin_access != Some(true)) {
            let key = (pool_of(result), Arc::<str>::from(result.device.as_str()));
            let mut used = self.0.get(&key).map_or_default(|used| DeviceUse::clone(used));
            if result.share_id.is_some() {
                used.shares += sign;
                for (name, amount) in result.consumed_capacity.iter().flatten() {
                    *used.consumed.entry(name.clone()).or_default() += i128::from(sign) * Amount::of(amount).nano;
                }
            } else {
                used.exclusive += sign;
            }
            if used.exclusive == 0 && used.shares == 0 {
                self.0.remove(&key);
            } else {
                self.0.insert(key, Arc::new(used));
            }
        }
    }

    /// The allocated devices of a pool, by name.
    pub fn of_pool<'u>(&'u self, pool: &'u PoolId) -> impl Iterator<Item = (&'u str, &'u Arc<DeviceUse>)> {
        let from = self.0.range((Bound::Included((pool.clone(), Arc::<str>::from(""))), Bound::Unbounded));
        from.take_while(move |((of, _), _)| of == pool).map(|((_, name), used)| (&**name, used))
    }
}

/// The pool of an allocated device.
pub(super) fn pool_of(result: &DeviceRequestAllocationResult) -> PoolId {
    (result.driver.as_str().into(), result.pool.as_str().into())
}

fn pool_id(slice: &Object) -> Option<PoolId> {
    #[derive(Deserialize)]
    struct Head {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        driver: Arc<str>,
        pool: Named,
    }
    #[derive(Deserialize)]
    struct Named {
        name: Arc<str>,
    }
    slice.decode::<Head>().ok().map(|head| (head.spec.driver, head.spec.pool.name))
}
