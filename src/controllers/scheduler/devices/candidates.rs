//! The devices of a view that each request selects. This part of a search does not depend on which devices are in use.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::DeviceAttribute;

use super::capacity::{self, Consumption};
use super::pool::{Pool, PoolDevice, PoolState, SelectorResults};
use super::request::{Alternative, ClaimError, Requests, Selector};
use super::tracker::{DeviceTracker, View, VisiblePool};
use super::work::Work;
use shoal_kube::device_selector::{DeviceSelector, SelectorInput};
use shoal_plan::dra::taints;

/// The CEL cost that is charged for converting a device, and for compiling each byte of an expression.
const OVERHEAD_COST: u64 = 10;

pub(super) struct Candidates<'s> {
    /// By request and alternative, in the order of allocation.
    pub lists: Vec<Vec<Vec<SelectedDevice<'s>>>>,
    /// Whether a selector failed on a device.
    pub has_faults: bool,
}

pub(super) struct SelectedDevice<'s> {
    pub pool: &'s Pool,
    pub device: &'s PoolDevice,
    /// The position of the pool in the view, and of the device in the pool.
    pub position: (usize, usize),
    /// A selector failed. As in Kubernetes, that matters only if the search reaches the device.
    pub fault: Option<ClaimError>,
    pub is_tainted: bool,
    /// Empty unless the device can be shared.
    pub consumption: Vec<Consumption<'s>>,
    /// For each constraint of the alternative, a number for the value of its attribute. `None` if the device lacks it.
    pub values: Vec<Option<usize>>,
    /// Free devices of one group are interchangeable for all requests of the pod.
    pub group: Option<usize>,
}

/// Why the claims cannot be allocated on a node.
#[derive(Debug, Clone)]
pub(super) enum SearchFailure {
    NoDevices,
    /// A pool that might have had the devices is invalid.
    InvalidPool,
    /// A request for all devices needs every pool to be complete.
    IncompletePool,
    WorkLimit,
    Fault(ClaimError),
}

/// The four types of value that an attribute can have.
type AttributeValue<'s> = (Option<bool>, Option<i64>, Option<&'s str>, Option<&'s str>);

struct Lister<'a, 's> {
    requests: &'a Requests,
    tracker: &'a DeviceTracker<'s>,
    values: BTreeMap<AttributeValue<'s>, usize>,
}

impl<'s> Candidates<'s> {
    pub fn list(requests: &Requests, view: &View<'s>, tracker: &DeviceTracker<'s>) -> Result<Self, SearchFailure> {
        let mut lister = Lister { requests, tracker, values: BTreeMap::new() };
        let mut lists = Vec::with_capacity(requests.all.len());
        for alternatives in &requests.all {
            let of_request = alternatives.iter().map(|alternative| lister.list(alternative, view));
            lists.push(of_request.collect::<Result<Vec<_>, _>>()?);
        }
        let has_faults = lists.iter().flatten().flatten().any(|candidate| candidate.fault.is_some());
        let mut candidates = Self { lists, has_faults };
        let is_single = requests.all.len() == 1 && requests.all.iter().flatten().all(|one| one.count == Some(1));
        if !is_single {
            candidates.assign_groups();
        }
        Ok(candidates)
    }

    /// Groups the devices that no request and no constraint can tell apart.
    fn assign_groups(&mut self) {
        let mut traits: BTreeMap<(usize, usize), Vec<_>> = BTreeMap::new();
        for (at, list) in self.lists.iter().flatten().enumerate() {
            for one in list.iter().filter(|one| !one.device.is_shareable() && one.device.consumes.is_empty()) {
                traits.entry(one.position).or_default().push((at, one.fault.is_some(), one.is_tainted, &one.values));
            }
        }
        let mut numbers = BTreeMap::new();
        let mut groups = BTreeMap::new();
        for (position, traits) in traits {
            let next = numbers.len();
            groups.insert(position, *numbers.entry(traits).or_insert(next));
        }
        drop(numbers);
        for candidate in self.lists.iter_mut().flatten().flatten() {
            candidate.group = groups.get(&candidate.position).copied();
        }
    }
}

impl<'s> Lister<'_, 's> {
    fn list(&mut self, alternative: &Alternative, view: &View<'s>) -> Result<Vec<SelectedDevice<'s>>, SearchFailure> {
        let work = &self.tracker.work;
        let wants_all = alternative.count.is_none();
        let mut list = Vec::new();
        for (slot, VisiblePool { pool, reaches, .. }) in view.pools.iter().enumerate() {
            let pool: &'s Pool = pool;
            match pool.state {
                PoolState::Incomplete if wants_all => return Err(SearchFailure::IncompletePool),
                PoolState::Invalid if wants_all => return Err(SearchFailure::InvalidPool),
                _ if !work.may_evaluate() => return Err(SearchFailure::WorkLimit),
                _ => work.add_cost((pool.devices.len() * (1 + alternative.selectors.len())) as u64 / 4),
            }
            let cached: Vec<_> = alternative.selectors.iter().map(|one| pool.results(&one.expression)).collect();
            for (at, device) in pool.devices.iter().enumerate() {
                if reaches.get(device.reach) != Some(&true) {
                    continue;
                }
                let fault = match is_selected(alternative, &cached, pool, (at, device), work) {
                    Ok(false) => continue,
                    Ok(true) => None,
                    Err(SearchFailure::Fault(fault)) if !wants_all => Some(fault),
                    Err(rejection) => return Err(rejection),
                };
                list.extend(self.candidate(alternative, pool, device, (slot, at), fault));
            }
        }
        Ok(list)
    }

    /// Returns `None` if the device lacks the requested capacity.
    fn candidate(
        &mut self,
        alternative: &Alternative,
        pool: &'s Pool,
        device: &'s PoolDevice,
        position: (usize, usize),
        fault: Option<ClaimError>,
    ) -> Option<SelectedDevice<'s>> {
        let mut consumption = Vec::new();
        if fault.is_none() && (device.is_shareable() || !alternative.capacity.is_empty()) {
            consumption = capacity::consumption(&device.spec, &alternative.capacity)?;
            consumption.retain(|_| device.is_shareable());
        }
        let (driver, pool_name) = &pool.id;
        let rules = self.tracker.rules.iter();
        let of_rules = rules.filter(|rule| taints::rule_selects(rule, driver, pool_name, &device.spec.name));
        let mut all_taints = device.spec.taints.iter().flatten().chain(of_rules.map(|rule| &rule.spec.taint));
        let is_tainted = all_taints.any(|taint| taints::prevents_allocation(taint, &alternative.tolerations));
        let values = alternative.constraints.iter().map(|at| {
            let found = attribute(driver, device, &self.requests.constraints.get(*at)?.attribute)?;
            let value = (found.bool, found.int, found.string.as_deref(), found.version.as_deref());
            let next = self.values.len();
            Some(*self.values.entry(value).or_insert(next))
        });
        Some(SelectedDevice {
            pool,
            device,
            position,
            fault,
            is_tainted,
            consumption,
            values: values.collect(),
            group: None,
        })
    }
}

/// Evaluates the selectors in order, until one rejects the device.
fn is_selected(
    alternative: &Alternative,
    cached: &[SelectorResults],
    pool: &Pool,
    (at, device): (usize, &PoolDevice),
    work: &Work,
) -> Result<bool, SearchFailure> {
    for (selector, results) in alternative.selectors.iter().zip(cached) {
        let Some(result) = results.get(at) else { return Ok(false) };
        if result.get().is_none() && !work.may_evaluate() {
            return Err(SearchFailure::WorkLimit);
        }
        match result.get_or_init(|| evaluate(selector, pool, device, work)) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) => {
                let text = format!(": selector #{}{error}", selector.position);
                return Err(SearchFailure::Fault(if selector.is_of_class {
                    ClaimError { claim: None, text: format!("class {}{text}", alternative.class_name()).into() }
                } else {
                    ClaimError { claim: Some(alternative.claim), text: text.into() }
                }));
            }
        }
    }
    Ok(true)
}

/// An error continues `selector #N`, in Kubernetes' words.
fn evaluate(selector: &Selector, pool: &Pool, device: &PoolDevice, work: &Work) -> Result<bool, Arc<str>> {
    let compiled = selector.compiled.get_or_init(|| {
        work.add_cost(OVERHEAD_COST * selector.expression.len() as u64);
        DeviceSelector::compile(&selector.expression)
    });
    let compiled = compiled.as_ref().map_err(|error| Arc::<str>::from(format!(": CEL compile error: {error}")))?;
    let (driver, pool_name) = &pool.id;
    let outcome = SelectorInput::new(driver, &device.spec).and_then(|input| {
        let (outcome, cost) = compiled.evaluate(&input);
        work.add_cost(OVERHEAD_COST + cost);
        outcome
    });
    let name = &device.spec.name;
    outcome.map_err(|error| format!(" on device {driver}/{pool_name}/{name}: CEL runtime error: {error}").into())
}

/// Finds an attribute by its qualified name. A device may omit the domain of its own driver.
fn attribute<'s>(driver: &str, device: &'s PoolDevice, name: &str) -> Option<&'s DeviceAttribute> {
    let attributes = device.spec.attributes.as_ref()?;
    attributes.get(name).or_else(|| attributes.get(name.strip_prefix(driver)?.strip_prefix('/')?))
}
