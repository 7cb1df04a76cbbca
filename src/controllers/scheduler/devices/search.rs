//! The backtracking search for the devices of all unallocated claims of a pod on one node.
//!
//! It finds the same first solution as Kubernetes' exhaustive search, which tries requests, alternatives and devices in
//! order. It skips only branches without a solution: requests with too few available devices, and devices that are
//! interchangeable with one that has already failed.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::candidates::{Candidates, SearchFailure, SelectedDevice};
use super::pool::{Pool, PoolDevice};
use super::request::{Alternative, ClaimError, MAX_CLAIM_DEVICES, Requests};
use super::tracker::PoolUsage;

/// Devices that are allocated for one pod at a time. It limits the depth of the recursion.
const MAX_POD_DEVICES: usize = 512;

/// A chosen device.
pub(super) struct Pick<'s> {
    /// Positions in [`Requests::all`].
    pub request: usize,
    pub alternative: usize,
    pub pool: &'s Pool,
    pub device: &'s PoolDevice,
}

/// Why a selected device cannot be chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    InUse,
    SelectorFailed,
    Capacity,
    Counters,
    Taint,
    Constraint,
}

pub(super) struct Search<'a, 's> {
    /// The work so far: about one step for each device that was tried.
    pub steps: u64,
    max_steps: u64,
    requests: &'a Requests,
    candidates: &'a Candidates<'s>,
    /// By position in the view.
    usage: &'a [Rc<PoolUsage>],
    chosen: Vec<(Goal<'a>, &'a SelectedDevice<'s>)>,
    /// What `chosen` takes of the shared counters, by pool and counter.
    counters: BTreeMap<(usize, usize), i128>,
    /// By constraint, the attribute values of the chosen devices.
    values: Vec<Vec<usize>>,
}

/// The alternative that is being satisfied, with its positions in [`Requests::all`].
#[derive(Clone, Copy)]
struct Goal<'a> {
    request: usize,
    position: usize,
    alternative: &'a Alternative,
}

impl<'a, 's> Search<'a, 's> {
    pub fn new(
        requests: &'a Requests,
        candidates: &'a Candidates<'s>,
        usage: &'a [Rc<PoolUsage>],
        max_steps: u64,
    ) -> Self {
        let values = vec![Vec::new(); requests.constraints.len()];
        Self { steps: 0, max_steps, requests, candidates, usage, chosen: Vec::new(), counters: BTreeMap::new(), values }
    }

    pub fn run(&mut self) -> Result<Vec<Pick<'s>>, SearchFailure> {
        // A shortcut must not hide a failed selector that the full search would report.
        let is_hopeless = !self.candidates.has_faults && self.unsatisfiable_request().is_some();
        if is_hopeless || !self.satisfy(0)? {
            return Err(SearchFailure::NoDevices);
        }
        let pick = |(goal, candidate): &(Goal<'a>, &'a SelectedDevice<'s>)| Pick {
            request: goal.request,
            alternative: goal.position,
            pool: candidate.pool,
            device: candidate.device,
        };
        Ok(self.chosen.iter().map(pick).collect())
    }

    /// The position of the first request that has too few available devices even without the other requests.
    pub fn unsatisfiable_request(&self) -> Option<usize> {
        let is_possible = |(alternative, list): (&Alternative, &Vec<SelectedDevice<'s>>)| {
            let count = alternative.count.unwrap_or(list.len());
            let available = list.iter().filter(|candidate| self.obstacle(alternative, candidate).is_none());
            (1..=MAX_CLAIM_DEVICES).contains(&count) && available.take(count).count() == count
        };
        let mut requests = self.requests.all.iter().zip(&self.candidates.lists);
        requests.position(|(alternatives, lists)| !alternatives.iter().zip(lists).any(is_possible))
    }

    /// Why the device cannot be added to the chosen ones, in the order of Kubernetes' checks.
    pub fn obstacle(&self, alternative: &Alternative, candidate: &SelectedDevice<'s>) -> Option<Obstacle> {
        let (slot, at) = candidate.position;
        let Some(usage) = self.usage.get(slot) else { return Some(Obstacle::InUse) };
        let used = usage.devices.get(at).and_then(Option::as_ref);
        let same = || self.chosen.iter().filter(move |(_, other)| other.position == (slot, at));
        let is_in_use = match (candidate.device.is_shareable(), alternative.is_admin) {
            (true, true) => false,
            (true, false) => used.is_some_and(|used| used.exclusive > 0),
            (false, true) => same().any(|(goal, _)| goal.alternative.claim == alternative.claim),
            (false, false) => used.is_some() || same().next().is_some(),
        };
        let lacks_capacity = || {
            candidate.consumption.iter().enumerate().any(|(nth, wanted)| {
                let stored = used.and_then(|used| used.consumed.get(wanted.name)).copied().unwrap_or(0);
                let chosen = same().filter_map(|(_, other)| other.consumption.get(nth));
                stored + chosen.map(|other| other.amount.nano).sum::<i128>() + wanted.amount.nano > wanted.total
            })
        };
        let lacks_counters = || {
            self.counters_taken_by(candidate).iter().any(|(counter, amount)| {
                let chosen = self.counters.get(&(slot, *counter)).copied().unwrap_or(0);
                usage.counters.get(*counter).is_none_or(|rest| chosen + amount > *rest)
            })
        };
        if is_in_use {
            Some(Obstacle::InUse)
        } else if candidate.fault.is_some() {
            Some(Obstacle::SelectorFailed)
        } else if lacks_capacity() {
            Some(Obstacle::Capacity)
        } else if lacks_counters() {
            Some(Obstacle::Counters)
        } else if candidate.is_tainted {
            Some(Obstacle::Taint)
        } else {
            self.violates_constraint(alternative, candidate).then_some(Obstacle::Constraint)
        }
    }

    /// Satisfies the requests from this position on. On failure, the chosen devices are as before.
    fn satisfy(&mut self, request: usize) -> Result<bool, SearchFailure> {
        let (requests, candidates) = (self.requests, self.candidates);
        let Some((alternatives, lists)) = requests.all.get(request).zip(candidates.lists.get(request)) else {
            return Ok(true);
        };
        for (position, (alternative, list)) in alternatives.iter().zip(lists).enumerate() {
            let count = alternative.count.unwrap_or(list.len());
            let of_claim = self.chosen.iter().rev().take_while(|(goal, _)| goal.alternative.claim == alternative.claim);
            let fits_in_claim = (1..=MAX_CLAIM_DEVICES - of_claim.count()).contains(&count);
            if fits_in_claim && self.choose(Goal { request, position, alternative }, list, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Chooses `needed` devices of `list`, and then satisfies the later requests.
    fn choose(
        &mut self,
        goal: Goal<'a>,
        mut list: &'a [SelectedDevice<'s>],
        needed: usize,
    ) -> Result<bool, SearchFailure> {
        if needed == 0 {
            return self.satisfy(goal.request + 1);
        }
        let must_visit_all = self.candidates.has_faults && goal.alternative.count.is_some();
        let mut failed_groups = BTreeSet::new();
        while let Some((candidate, rest)) = list.split_first().filter(|_| must_visit_all || list.len() >= needed) {
            list = rest;
            self.step(candidate)?;
            // With admin access a device may be in use, and is then not interchangeable with a free one.
            let group = candidate.group.filter(|_| !goal.alternative.is_admin);
            match (self.obstacle(goal.alternative, candidate), &candidate.fault) {
                (Some(Obstacle::SelectorFailed), Some(fault)) => return Err(SearchFailure::Fault(fault.clone())),
                (None, _) if group.is_none_or(|group| failed_groups.insert(group)) => {}
                _ => continue,
            }
            self.push(goal, candidate)?;
            if self.choose(goal, rest, needed - 1)? {
                return Ok(true);
            }
            self.pop();
        }
        Ok(false)
    }

    fn step(&mut self, candidate: &SelectedDevice<'s>) -> Result<(), SearchFailure> {
        let checks = self.chosen.len() + candidate.consumption.len() + candidate.values.len();
        self.steps += 1 + (checks / 16 + candidate.device.consumes.len() / 4) as u64;
        if self.steps > self.max_steps { Err(SearchFailure::WorkLimit) } else { Ok(()) }
    }

    fn push(&mut self, goal: Goal<'a>, candidate: &'a SelectedDevice<'s>) -> Result<(), SearchFailure> {
        if self.chosen.len() >= MAX_POD_DEVICES {
            let text = format!("the claims of the pod need more than {MAX_POD_DEVICES} devices");
            return Err(SearchFailure::Fault(ClaimError { claim: None, text: text.into() }));
        }
        self.add_counters(candidate, 1);
        for (constraint, value) in goal.alternative.constraints.iter().zip(&candidate.values) {
            self.values.get_mut(*constraint).into_iter().for_each(|values| values.extend(*value));
        }
        self.chosen.push((goal, candidate));
        Ok(())
    }

    fn pop(&mut self) {
        let Some((goal, candidate)) = self.chosen.pop() else { return };
        self.add_counters(candidate, -1);
        for constraint in &goal.alternative.constraints {
            self.values.get_mut(*constraint).and_then(Vec::pop);
        }
    }

    fn add_counters(&mut self, candidate: &SelectedDevice<'s>, sign: i128) {
        for (counter, amount) in self.counters_taken_by(candidate) {
            *self.counters.entry((candidate.position.0, *counter)).or_default() += sign * amount;
        }
    }

    /// A shareable device consumes its counters once, however many allocations it has.
    fn counters_taken_by(&self, candidate: &SelectedDevice<'s>) -> &'s [(usize, i128)] {
        let device = candidate.device;
        let (slot, at) = candidate.position;
        let is_used = || {
            let stored = self.usage.get(slot).and_then(|usage| usage.devices.get(at));
            stored.is_some_and(Option::is_some) || self.chosen.iter().any(|(_, other)| other.position == (slot, at))
        };
        if device.is_shareable() && is_used() { &[] } else { &device.consumes }
    }

    fn violates_constraint(&self, alternative: &Alternative, candidate: &SelectedDevice<'s>) -> bool {
        alternative.constraints.iter().zip(&candidate.values).any(|(at, value)| {
            match (self.requests.constraints.get(*at), self.values.get(*at), value) {
                (Some(constraint), Some(values), Some(value)) if constraint.is_distinct => values.contains(value),
                (Some(_), Some(values), Some(value)) => values.first().is_some_and(|first| first != value),
                _ => true,
            }
        })
    }
}
