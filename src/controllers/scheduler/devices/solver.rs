//! The searches for one list of requests. A result is reused until a device of its view is allocated.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::candidates::{Candidates, SearchFailure, SelectedDevice};
use super::pool::PoolState;
use super::request::{Alternative, MAX_CLAIM_DEVICES, Requests};
use super::search::{Obstacle, Pick, Search};
use super::tracker::{DeviceTracker, View};

pub(super) struct Solver<'s> {
    pub requests: Requests,
    /// By [`View::id`].
    known: RefCell<Vec<Option<Known<'s>>>>,
}

struct Known<'s> {
    candidates: Result<Candidates<'s>, SearchFailure>,
    /// With the [`DeviceTracker::version`] for which it holds.
    outcome: Option<(u64, SearchResult<'s>)>,
}

pub(super) type SearchResult<'s> = Result<Rc<Solution<'s>>, SearchFailure>;

pub(super) struct Solution<'s> {
    /// In the order of the requests.
    pub picks: Vec<Pick<'s>>,
    /// Higher if earlier entries of `firstAvailable` were chosen.
    pub score: i64,
}

impl<'s> Solver<'s> {
    pub fn new(requests: Requests) -> Self {
        Self { requests, known: RefCell::default() }
    }

    pub fn solve(&self, view: &View<'s>, tracker: &DeviceTracker<'s>) -> SearchResult<'s> {
        let mut known = self.known.borrow_mut();
        if known.len() <= view.id {
            known.resize_with(view.id + 1, || None);
        }
        let entry = known.get_mut(view.id).ok_or(SearchFailure::NoDevices)?;
        let entry = entry.get_or_insert_with(|| Known {
            candidates: Candidates::list(&self.requests, view, tracker),
            outcome: None,
        });
        let version = tracker.version(view);
        if let Some((_, outcome)) = entry.outcome.as_ref().filter(|(searched, _)| *searched == version) {
            return outcome.clone();
        }
        let outcome = self.search(entry.candidates.as_ref().map_err(Clone::clone)?, view, tracker);
        entry.outcome = Some((version, outcome.clone()));
        outcome
    }

    /// Explains [`SearchFailure::NoDevices`] for `shoal why`. It names no pool, because pools are often named after nodes.
    pub fn explain(&self, view: &View<'s>, tracker: &DeviceTracker<'s>, claims: &[String]) -> Option<String> {
        let candidates = Candidates::list(&self.requests, view, tracker).ok()?;
        let usage = tracker.usage(view);
        let search = Search::new(&self.requests, &candidates, &usage, 0);
        let Some(request) = search.unsatisfiable_request() else {
            return Some(
                "each request has enough devices, but no choice satisfies all requests and constraints".into(),
            );
        };
        let accessible = view.pools.iter().flat_map(|visible| {
            visible.pool.devices.iter().filter(|device| visible.reaches.get(device.reach) == Some(&true))
        });
        let accessible = accessible.count();
        let alternatives = self.requests.all.get(request)?;
        let described = alternatives.iter().zip(candidates.lists.get(request)?);
        let mut parts: Vec<_> = described.map(|(one, list)| describe(one, list, accessible, &search)).collect();
        if let incomplete @ 1.. = view.pools.iter().filter(|one| one.pool.state == PoolState::Incomplete).count() {
            parts.push(format!("{incomplete} incomplete resource pool(s) ignored"));
        }
        Some(format!("claim {}, {}", claims.get(alternatives.first()?.claim)?, parts.join("; ")))
    }

    fn search(&self, candidates: &Candidates<'s>, view: &View<'s>, tracker: &DeviceTracker<'s>) -> SearchResult<'s> {
        let usage = tracker.usage(view);
        let mut search = Search::new(&self.requests, candidates, &usage, tracker.work.node_steps());
        let found = search.run();
        tracker.work.add_steps(1 + search.steps);
        let has_invalid_pool = || view.pools.iter().any(|visible| visible.pool.state == PoolState::Invalid);
        let picks = match found {
            Err(SearchFailure::NoDevices) if has_invalid_pool() => return Err(SearchFailure::InvalidPool),
            other => other?,
        };
        let firsts = picks.chunk_by(|a, b| a.request == b.request).filter_map(<[_]>::first);
        let chosen = firsts.filter_map(|pick| self.requests.all.get(pick.request)?.get(pick.alternative));
        let score = chosen.map(|alternative| alternative.score).sum();
        Ok(Rc::new(Solution { picks, score }))
    }
}

/// `request gpu needs 2 of the node's 8 devices: 4 not matching, 3 in use, 1 available`
fn describe<'s>(
    alternative: &Alternative,
    list: &[SelectedDevice<'s>],
    accessible: usize,
    search: &Search<'_, 's>,
) -> String {
    let name = &alternative.name;
    if accessible == 0 {
        return format!("request {name}: the node has no devices");
    }
    let needed = match alternative.count {
        Some(count) => count.to_string(),
        None => format!("all matching (1 to {MAX_CLAIM_DEVICES})"),
    };
    let mut counts: BTreeMap<Option<Obstacle>, usize> = BTreeMap::new();
    for candidate in list {
        *counts.entry(search.obstacle(alternative, candidate)).or_default() += 1;
    }
    let labelled = counts.into_iter().map(|(obstacle, count)| {
        let label = match obstacle {
            None => "available",
            Some(Obstacle::InUse) => "in use",
            Some(Obstacle::SelectorFailed) => "with a selector error",
            Some(Obstacle::Capacity) => "with too little free capacity",
            Some(Obstacle::Counters) => "with exhausted shared counters",
            Some(Obstacle::Taint) => "with an untolerated taint",
            Some(Obstacle::Constraint) => "without the attribute of a constraint",
        };
        (count, label)
    });
    let all = [(accessible - list.len(), "not matching")].into_iter().chain(labelled).filter(|(count, _)| *count > 0);
    let parts: Vec<_> = all.map(|(count, label)| format!("{count} {label}")).collect();
    format!("request {name} needs {needed} of the node's {accessible} device(s): {}", parts.join(", "))
}
