//! A resource pool, assembled from the ResourceSlices of its newest generation, with its cache of selector results.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{Device, ResourceSliceSpec};

use super::capacity::Amount;
use shoal_model::CollectTree as _;
use shoal_plan::node_match;

/// Expressions whose results a pool retains. The oldest is dropped first.
const MAX_CACHED_EXPRESSIONS: usize = 64;

/// The driver and the name of a pool.
pub(super) type PoolId = (Arc<str>, Arc<str>);

/// The results of one expression by device position. Each is computed when it is first needed.
pub(super) type SelectorResults = Arc<[OnceLock<Result<bool, Arc<str>>>]>;

pub(super) struct Pool {
    pub id: PoolId,
    pub state: PoolState,
    /// The distinct sets of nodes from which its slices and devices are accessible.
    pub reaches: Vec<Reach>,
    /// In the order of allocation: by slice name, and then as listed. Empty unless the pool is complete.
    pub devices: Vec<PoolDevice>,
    pub positions: BTreeMap<String, usize>,
    /// The values of the shared counters, in nano units.
    pub counters: Vec<i128>,
    results: Mutex<VecDeque<(Arc<str>, SelectorResults)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolState {
    Complete,
    /// The number of slices differs from `resourceSliceCount`.
    Incomplete,
    /// A device or counter set is listed twice, or a device consumes an unknown counter.
    Invalid,
}

#[derive(PartialEq)]
pub(super) enum Reach {
    Node(String),
    Selector(NodeSelector),
    AllNodes,
    /// None of the known fields is set.
    NoNode,
}

pub(super) struct PoolDevice {
    pub spec: Device,
    /// A position in [`Pool::reaches`].
    pub reach: usize,
    /// Positions in [`Pool::counters`], with the amounts.
    pub consumes: Vec<(usize, i128)>,
}

impl Pool {
    /// `slices` are in name order, and may be of several generations.
    pub fn build(id: PoolId, mut slices: Vec<ResourceSliceSpec>) -> Self {
        let generation = slices.iter().map(|slice| slice.pool.generation).max();
        slices.retain(|slice| Some(slice.pool.generation) == generation);
        let is_complete = slices.iter().all(|slice| slice.pool.resource_slice_count == slices.len() as i64);
        let mut pool = Self {
            id,
            state: PoolState::Complete,
            reaches: Vec::new(),
            devices: Vec::new(),
            positions: BTreeMap::new(),
            counters: Vec::new(),
            results: Mutex::default(),
        };
        for slice in &mut slices {
            pool.add_devices(slice);
        }
        if !is_complete {
            pool.state = PoolState::Incomplete;
        } else if pool.positions.len() < pool.devices.len() || pool.resolve_counters(&slices).is_none() {
            pool.state = PoolState::Invalid;
        }
        if pool.state != PoolState::Complete {
            pool.devices.clear();
            pool.positions.clear();
        }
        pool
    }

    /// Such pools are tried last, because their pods must wait.
    pub fn has_binding_conditions(&self) -> bool {
        self.devices.iter().any(|device| device.spec.binding_conditions.as_ref().is_some_and(|all| !all.is_empty()))
    }

    /// The cached results of an expression. They are valid until a slice of the pool changes.
    pub fn results(&self, expression: &Arc<str>) -> SelectorResults {
        let mut cache = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, results)) = cache.iter().find(|(known, _)| known == expression) {
            return Arc::clone(results);
        }
        let results: SelectorResults = self.devices.iter().map(|_| OnceLock::new()).collect();
        cache.push_front((Arc::clone(expression), Arc::clone(&results)));
        cache.truncate(MAX_CACHED_EXPRESSIONS);
        results
    }

    fn add_devices(&mut self, slice: &mut ResourceSliceSpec) {
        let of_slice = (slice.per_device_node_selection != Some(true))
            .then(|| self.add_reach(slice.node_name.as_ref(), slice.node_selector.as_ref(), slice.all_nodes));
        for spec in slice.devices.take().into_iter().flatten() {
            let reach = of_slice.unwrap_or_else(|| {
                self.add_reach(spec.node_name.as_ref(), spec.node_selector.as_ref(), spec.all_nodes)
            });
            self.positions.insert(spec.name.clone(), self.devices.len());
            self.devices.push(PoolDevice { spec, reach, consumes: Vec::new() });
        }
    }

    fn add_reach(&mut self, name: Option<&String>, selector: Option<&NodeSelector>, all: Option<bool>) -> usize {
        let reach = match (name.filter(|name| !name.is_empty()), selector) {
            (Some(name), _) => Reach::Node(name.clone()),
            _ if all == Some(true) => Reach::AllNodes,
            (None, Some(selector)) => Reach::Selector(selector.clone()),
            (None, None) => Reach::NoNode,
        };
        self.reaches.iter().rposition(|known| *known == reach).unwrap_or_else(|| {
            self.reaches.push(reach);
            self.reaches.len() - 1
        })
    }

    /// Returns `None` if a counter set is defined twice, or if a device names an unknown one or an unknown counter.
    fn resolve_counters(&mut self, slices: &[ResourceSliceSpec]) -> Option<()> {
        let mut sets: BTreeMap<&String, BTreeMap<&String, usize>> = BTreeMap::new();
        for set in slices.iter().flat_map(|slice| slice.shared_counters.iter().flatten()) {
            let positions = set.counters.keys().zip(self.counters.len()..).collect_tree();
            self.counters.extend(set.counters.values().map(|counter| Amount::of(&counter.value).nano));
            if sets.insert(&set.name, positions).is_some() {
                return None;
            }
        }
        for PoolDevice { spec, consumes, .. } in &mut self.devices {
            for consumption in spec.consumes_counters.iter().flatten() {
                let set = sets.get(&consumption.counter_set)?;
                for (name, counter) in &consumption.counters {
                    consumes.push((*set.get(name)?, Amount::of(&counter.value).nano));
                }
            }
        }
        Some(())
    }
}

impl Reach {
    pub fn includes(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        match self {
            Self::Node(node) => node == name,
            Self::Selector(selector) => selects(selector, name, labels),
            Self::AllNodes => true,
            Self::NoNode => false,
        }
    }
}

impl PoolDevice {
    pub fn is_shareable(&self) -> bool {
        self.spec.allow_multiple_allocations == Some(true)
    }
}

/// Whether a node satisfies a term of the selector.
pub(super) fn selects(selector: &NodeSelector, name: &str, labels: &BTreeMap<String, String>) -> bool {
    selector.node_selector_terms.iter().any(|term| node_match::fits(term, name, labels))
}
