//! The devices of one round: which of them each node can access, and which are in use.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaintRule};

use super::index::{DeviceIndex, DeviceUse, Inventory, Usage, pool_of};
use super::pool::Pool;
use super::work::Work;
use crate::scheduler::node::NodeInfo;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::SharedSort as _;
use shoal_plan::Snapshot;

pub(super) struct DeviceTracker<'s> {
    pub index: &'s DeviceIndex,
    pub rules: Vec<Arc<DeviceTaintRule>>,
    pub work: Work,
    inventory: &'s Inventory,
    /// The stored allocations, those in flight, and those of this round.
    usage: RefCell<Usage>,
    undecodable: Vec<&'s Arc<Object>>,
    /// By position in the inventory.
    pools: Vec<PoolEntry>,
    /// By node position.
    view_of: RefCell<Vec<Option<Rc<View<'s>>>>>,
    views: RefCell<BTreeMap<Vec<(usize, Vec<bool>)>, Rc<View<'s>>>>,
}

#[derive(Default)]
struct PoolEntry {
    /// Counts the allocations in this round.
    version: Cell<u64>,
    usage: RefCell<Option<Rc<PoolUsage>>>,
}

/// The devices that a node can access. Nodes with the same devices share one view, and so one search.
pub(super) struct View<'s> {
    /// The views of a round are numbered from zero.
    pub id: usize,
    pub pools: Vec<VisiblePool<'s>>,
}

pub(super) struct VisiblePool<'s> {
    pub pool: &'s Pool,
    /// Whether the node is in each of [`Pool::reaches`].
    pub reaches: Vec<bool>,
    position: usize,
}

/// The use of one pool.
pub(super) struct PoolUsage {
    /// By device position; `None` for an unused device.
    pub devices: Vec<Option<Arc<DeviceUse>>>,
    /// The rest of each shared counter.
    pub counters: Vec<i128>,
}

impl<'s> DeviceTracker<'s> {
    pub fn new(index: &'s DeviceIndex, snapshot: &'s Snapshot, nodes: usize) -> Self {
        let inventory = index.inventory();
        let unreadable = snapshot.unreadable().filter(|object| object.key.is(id::RESOURCE_CLAIMS));
        let rules = snapshot.list(id::DEVICE_TAINT_RULES, None).filter_map(|rule| rule.view::<DeviceTaintRule>().ok());
        Self {
            index,
            rules: rules.collect(),
            work: Work::default(),
            inventory,
            usage: RefCell::new(index.usage.clone()),
            undecodable: unreadable.chain(index.undecodable.values()).collect(),
            pools: inventory.pools.iter().map(|_| PoolEntry::default()).collect(),
            view_of: RefCell::new(vec![None; nodes]),
            views: RefCell::default(),
        }
    }

    /// The view of the node at position `at`.
    pub fn view(&self, at: usize, node: &NodeInfo) -> Rc<View<'s>> {
        match self.view_of.borrow_mut().get_mut(at) {
            Some(known) => Rc::clone(known.get_or_insert_with(|| self.find_view(node))),
            None => self.find_view(node),
        }
    }

    /// A number that changes whenever a device of the view is allocated.
    pub fn version(&self, view: &View<'_>) -> u64 {
        view.pools.iter().filter_map(|visible| self.pools.get(visible.position)).map(|pool| pool.version.get()).sum()
    }

    /// The current use of each pool of the view.
    pub fn usage(&self, view: &View<'_>) -> Vec<Rc<PoolUsage>> {
        let usage = |visible: &VisiblePool<'_>| {
            let read = || Rc::new(self.read_usage(visible.pool));
            match self.pools.get(visible.position) {
                Some(entry) => Rc::clone(entry.usage.borrow_mut().get_or_insert_with(read)),
                None => read(),
            }
        };
        view.pools.iter().map(usage).collect()
    }

    /// Marks the devices of an allocation as used for the rest of the round.
    pub fn allocate(&self, results: &[DeviceRequestAllocationResult]) {
        self.usage.borrow_mut().count(results, 1);
        for result in results {
            if let Some(entry) = self.inventory.positions.get(&pool_of(result)).and_then(|at| self.pools.get(*at)) {
                entry.version.set(entry.version.get() + 1);
                entry.usage.take();
            }
        }
    }

    fn find_view(&self, node: &NodeInfo) -> Rc<View<'s>> {
        let inventory = self.inventory;
        let positions = inventory.by_node.get(node.name()).into_iter().flatten().chain(&inventory.shared);
        let visible = positions.filter_map(|&position| {
            let pool: &Pool = inventory.pools.get(position)?;
            let reaches: Vec<_> = pool.reaches.iter().map(|reach| reach.includes(node.name(), node.labels())).collect();
            reaches.contains(&true).then_some(VisiblePool { pool, reaches, position })
        });
        let mut pools: Vec<_> = visible.collect();
        pools.shared_sort_by_key(|visible| visible.position);
        let key = pools.iter().map(|visible| (visible.position, visible.reaches.clone())).collect();
        let mut views = self.views.borrow_mut();
        let id = views.len();
        Rc::clone(views.entry(key).or_insert_with(|| Rc::new(View { id, pools })))
    }

    fn read_usage(&self, pool: &Pool) -> PoolUsage {
        let mut devices = vec![None; pool.devices.len()];
        for (name, used) in self.usage.borrow().of_pool(&pool.id) {
            if let Some(slot) = pool.positions.get(name).and_then(|at| devices.get_mut(*at)) {
                *slot = Some(Arc::clone(used));
            }
        }
        // A claim that cannot be decoded may still hold the devices that its text names.
        for claim in self.undecodable.iter().filter(|claim| claim.mentions(&pool.id.1)) {
            for (device, slot) in pool.devices.iter().zip(&mut devices) {
                if claim.mentions(&format!("\"{}\"", device.spec.name)) {
                    *slot = Some(Arc::new(DeviceUse { exclusive: 1, ..DeviceUse::default() }));
                }
            }
        }
        let mut counters = pool.counters.clone();
        let used = pool.devices.iter().zip(&devices).filter(|(_, used)| used.is_some());
        for (counter, amount) in used.flat_map(|(device, _)| &device.consumes) {
            counters.get_mut(*counter).into_iter().for_each(|rest| *rest -= amount);
        }
        PoolUsage { devices, counters }
    }
}
