//! Whether a node can satisfy the claims of a pod, and how well.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::candidates::SearchFailure;
use super::claims::Needs;
use super::extended::{BackedResource, ExtendedClaim};
use super::pool::selects;
use super::request::{ClaimError, Requests, variants};
use super::solver::{Solution, Solver};
use super::tracker::DeviceTracker;
use crate::scheduler::demand::Demand;
use crate::scheduler::node::NodeInfo;

/// An allocated claim ties the pod to other nodes.
pub(super) const UNAVAILABLE: &str = "resourceclaim not available on the node";
/// The claim for extended resources was generated for a node with other device plugins.
pub(super) const OTHER_EXTENDED_RESOURCES: &str = "cannot schedule extended resource claim";
const NO_DEVICES: &str = "cannot allocate all claims";

pub(in crate::scheduler) struct DeviceFit<'s> {
    pub(super) needs: Needs,
    pub(super) demand: &'s Demand,
    pub(super) backed: Vec<BackedResource<'s>>,
    /// The first fault that the filter has met since it was last taken.
    pub(super) fault: RefCell<Option<ClaimError>>,
    blocked: Option<String>,
    tracker: Rc<DeviceTracker<'s>>,
    /// By the extended resources for which a node has no device plugin.
    variants: RefCell<BTreeMap<Vec<BackedResource<'s>>, Rc<Variant<'s>>>>,
    /// By node position, as of the last call of the filter.
    scores: Vec<Cell<i64>>,
    /// By node position, the reasons for `shoal why`. Otherwise empty.
    details: Vec<Option<String>>,
}

/// The claims to allocate on one kind of node.
pub(super) struct Variant<'s> {
    pub extended: ExtendedClaim,
    /// If the claim for extended resources must be created, it is the last one.
    pub solver: Result<Solver<'s>, ClaimError>,
}

/// Why a node does not fit.
pub(super) enum Misfit<'f> {
    Claims(&'f str),
    Search(SearchFailure),
}

impl<'s> DeviceFit<'s> {
    pub(super) fn new(
        needs: Needs,
        demand: &'s Demand,
        backed: Vec<BackedResource<'s>>,
        tracker: Rc<DeviceTracker<'s>>,
        nodes: usize,
    ) -> Self {
        let requests = needs.unallocated.iter().flat_map(|claim| claim.requests.iter().flatten());
        let missing =
            requests.flat_map(variants).find(|(_, _, one)| tracker.index.class(&one.device_class_name).is_none());
        let missing = missing
            .map(|(name, _, one)| format!("request {name}: device class {} does not exist", one.device_class_name));
        Self {
            blocked: needs.blocked.clone().or(missing),
            needs,
            demand,
            backed,
            fault: RefCell::default(),
            tracker,
            variants: RefCell::default(),
            scores: vec![Cell::new(0); nodes],
            details: Vec::new(),
        }
    }

    /// Makes the reasons name the request that fails, and why. `claims` are the names of the unallocated claims.
    pub(super) fn add_details(&mut self, nodes: &[&NodeInfo], claims: &[String]) {
        let detail = |(at, node): (usize, &NodeInfo)| match self.solve(at, node).err()? {
            Misfit::Search(SearchFailure::Fault(fault)) => Some(describe_fault(&fault, claims)),
            Misfit::Search(SearchFailure::NoDevices) => {
                let view = self.tracker.view(at, node);
                let cause = self.variant(node).solver.as_ref().ok()?.explain(&view, &self.tracker, claims)?;
                Some(format!("{NO_DEVICES}: {cause}"))
            }
            _ => None,
        };
        let details = nodes.iter().copied().enumerate().map(detail).collect();
        self.details = details;
    }

    /// Why the node at position `at` does not fit. If it fits, its score is updated.
    pub fn check(&self, at: usize, node: &NodeInfo) -> Option<&str> {
        let failure = match self.solve(at, node) {
            Ok((_, solution)) => {
                self.scores.get(at).into_iter().for_each(|score| score.set(self.needs.score + solution.score));
                return None;
            }
            Err(Misfit::Claims(reason)) => return Some(reason),
            Err(Misfit::Search(failure)) => failure,
        };
        Some(match failure {
            SearchFailure::NoDevices => NO_DEVICES,
            SearchFailure::InvalidPool => "invalid resource pools were encountered",
            SearchFailure::IncompletePool => {
                "a request asks for all devices, but a resource pool is currently being updated"
            }
            SearchFailure::WorkLimit => "reached the work limit trying to allocate devices",
            SearchFailure::Fault(fault) => {
                self.fault.borrow_mut().get_or_insert(fault);
                NO_DEVICES
            }
        })
    }

    /// The reason from [`Self::add_details`].
    pub fn detail(&self, at: usize) -> Option<&str> {
        self.details.get(at)?.as_deref()
    }

    /// The score of a node that has passed [`Self::check`].
    pub fn node_score(&self, at: usize) -> i64 {
        self.scores.get(at).map_or(0, Cell::get)
    }

    /// Finds the devices for the node at position `at`.
    pub(super) fn solve(&self, at: usize, node: &NodeInfo) -> Result<(Rc<Variant<'s>>, Rc<Solution<'s>>), Misfit<'_>> {
        if let Some(blocked) = &self.blocked {
            return Err(Misfit::Claims(blocked));
        }
        let variant = self.variant(node);
        if self.needs.generated.as_ref().is_some_and(|generated| *generated != variant.extended.requests) {
            return Err(Misfit::Claims(OTHER_EXTENDED_RESOURCES));
        }
        if !self.needs.node_selectors.iter().all(|selector| selects(selector, node.name(), node.labels())) {
            return Err(Misfit::Claims(UNAVAILABLE));
        }
        let solver = variant.solver.as_ref().map_err(|fault| Misfit::Search(SearchFailure::Fault(fault.clone())))?;
        let solution = solver.solve(&self.tracker.view(at, node), &self.tracker).map_err(Misfit::Search)?;
        Ok((variant, solution))
    }

    fn variant(&self, node: &NodeInfo) -> Rc<Variant<'s>> {
        let has_no_plugin = |(name, _): &BackedResource<'s>| node.extended.get(*name).is_none_or(|count| *count == 0);
        let resources: Vec<_> = self.backed.iter().copied().filter(has_no_plugin).collect();
        let mut variants = self.variants.borrow_mut();
        let variant = variants.entry(resources).or_insert_with_key(|resources| {
            let extended = ExtendedClaim::new(&self.demand.spec, resources);
            let mut claims = self.needs.unallocated.clone();
            claims.extend((self.needs.generated.is_none() && !extended.requests.is_empty()).then(|| extended.spec()));
            Rc::new(Variant { extended, solver: Requests::new(claims, self.tracker.index).map(Solver::new) })
        });
        Rc::clone(variant)
    }
}

/// `claims` are the names of the unallocated claims.
pub(super) fn describe_fault(fault: &ClaimError, claims: &[String]) -> String {
    match fault.claim.and_then(|at| claims.get(at)) {
        Some(name) => format!("claim {name}{}", fault.text),
        None => fault.text.to_string(),
    }
}
