//! A whole run: nodes join, a storm of faults, then all heals and must converge; then judgement.

use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};

use super::fleet::Fleet;
use super::history::{Answer, FinalReplica, History};
use super::invariants::{self, Invariant};
use super::linear;
use super::site::Site;
use super::storm::Storm;
use super::workload::followers::FOLLOWERS;
use super::workload::{Shared, Wanted};
use crate::mesh::authority::Authorities;
use crate::mesh::time::{Hand, NodeClock, SimTime};
use crate::nodes::pod_host::PodHost;
use crate::nodes::{census, workers};
use crate::outages::{self, OutageScenario};
use crate::quiet::IDLE_WITHIN;
use crate::reached::{self, Reached};
use crate::run::Breach;
use crate::stall;
use crate::storage::StorageScenario;
use crate::storage::audit::StorageAudit;
use crate::trace::Trace;
use shoal_model::{CollectTree as _, NodeId};
use shoal_world::entropy::Rng;

/// Machines run for this long before the network delivers what they sent to each other.
pub(crate) const SLICE: Duration = Duration::from_millis(5);
/// The cluster has this long before anything goes wrong.
const GROWS: Duration = Duration::from_secs(6);
/// How long after healing users go on.
pub const USED_FOR: Duration = Duration::from_secs(25);
/// How long after healing all must agree at last.
pub const CONVERGES_WITHIN: Duration = Duration::from_mins(1);
/// How long after healing all sets must have their pods: a restarted container waits for up to five minutes.
const SETTLES_WITHIN: Duration = Duration::from_secs(400);
/// How long after that a machine may still have something of a pod that is gone or elsewhere.
pub const CLEANS_WITHIN: Duration = Duration::from_secs(30);
/// How often it is asked whether they do.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How far clocks are off at most where pods must not run twice; see `docs/internals/fencing.md`.
const CLOCKS_WRONG_US: i64 = 200_000;
/// The machine with the first voter.
const FOUNDER: usize = 0;
/// Lines of the trace that a failure prints.
const TAIL: usize = 40;
/// How many nodes a cluster has.
pub const NODES: std::ops::RangeInclusive<usize> = 3..=9;

/// What to run.
#[derive(Debug, Clone, Copy)]
pub struct ClusterOptions {
    /// Decides everything.
    pub seed: u64,
    /// How many nodes; the seed decides where it is not said.
    pub nodes: Option<usize>,
    /// How many more, which are whole nodes without a replica.
    pub workers: usize,
    /// Virtual minutes with faults.
    pub minutes: u64,
    /// Whether whole nodes run, with pods, or only their stores.
    pub whole: bool,
    /// Whether those pods have volumes.
    pub storage: Option<StorageScenario>,
    /// Whether scripted outages replace the random faults.
    pub outages: Option<OutageScenario>,
}

/// What a run did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSummary {
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Faults.
    pub faults: u32,
    /// Starts of all processes.
    pub lives: u64,
    /// Replicas that there ever were.
    pub replicas: u64,
    /// Times that somebody began to lead.
    pub reigns: usize,
    /// Entries of the log.
    pub entries: usize,
    /// Operations asked for.
    pub operations: usize,
    /// Of those, with an answer that says what happened.
    pub known: usize,
    /// Changes that watches delivered.
    pub events: usize,
    /// Keys whose history was too tangled to be judged within the bound.
    pub tangled: usize,
    /// What it met.
    pub reached: Reached,
    /// Time that was simulated.
    pub simulated: Duration,
}

/// Runs, and gives the trace beside the outcome.
pub fn run(options: ClusterOptions) -> (Result<ClusterSummary, Breach>, String) {
    let hand = Hand::default();
    let trace = Trace::new(Arc::new(hand.clone()));
    let guard = stall::guard(hand.clone(), trace.clone());
    let mut rng = Rng::seed_from_u64(options.seed ^ 0x0063_6c75_7374_6572);
    let drawn = rng.random_range(NODES);
    let replicas = options.nodes.unwrap_or(drawn).clamp(*NODES.start(), *NODES.end());
    let nodes = replicas + options.workers;
    let shared = Shared::new(trace.clone());
    shared.history.lock().reached = Reached::of(&statistics(&options));
    let made = Authorities::generate(1)
        .and_then(|authorities| Ok((sites(&options, nodes, &hand, &authorities, &mut rng)?, authorities)));
    let (sites, authorities) = match made {
        Ok(made) => made,
        Err(what) => return (Err(Breach { what, tail: String::new() }), String::new()),
    };
    let mut fleet = Fleet::new(options.seed, hand, shared.clone(), sites, authorities);
    fleet.storage = options.storage.map(|_| StorageAudit::default());
    fleet.workers = (replicas..nodes).collect_tree();
    let mut storm = Storm::new(&options, nodes, GROWS);
    let lived = live(&mut fleet, &mut storm, options);
    drop(guard);
    let mut history = shared.history.lock();
    history.count();
    let outcome = judge(&history, lived).map(|()| {
        trace.note("all invariants hold");
        summary(&history, &fleet, storm.strikes)
    });
    drop(history);
    fleet.end_all();
    let outcome = outcome.map_err(|what| Breach { tail: trace.tail(TAIL), what });
    (outcome, trace.text())
}

/// The events that a run with these options counts.
fn statistics(options: &ClusterOptions) -> Vec<&'static str> {
    match options {
        ClusterOptions { outages: Some(_), .. } => outages::names(),
        ClusterOptions { storage: Some(_), .. } => reached::OF_STORAGE.to_vec(),
        ClusterOptions { workers: 1.., .. } => reached::OF_WORKERS.to_vec(),
        ClusterOptions { whole: true, .. } => [reached::OF_STORES, reached::OF_NODES].concat(),
        _ => reached::OF_STORES.to_vec(),
    }
}

fn sites(
    options: &ClusterOptions,
    nodes: usize,
    hand: &Hand,
    authorities: &Authorities,
    rng: &mut Rng,
) -> Result<Vec<Site>, String> {
    let wrong_us = if options.whole { CLOCKS_WRONG_US } else { 1_500_000 };
    let site = |slot: usize| {
        let (offset_us, drift_ppm) = (rng.random_range(-wrong_us..wrong_us), rng.random_range(-200..200));
        let clock = Arc::new(NodeClock::new(hand.clone(), offset_us, drift_ppm));
        let name = NodeId(format!("n{slot}").as_str().into());
        // Where no whole nodes run, users write transactions themselves on every node, which only voters may.
        let votes = slot == FOUNDER || !options.whole;
        let papers = authorities.lasting_papers(&name, votes, clock.clone())?;
        let mut site = Site::new(slot, options.seed, clock.clone(), papers);
        site.body =
            options.whole.then(|| PodHost::new(slot, options.seed ^ (slot as u64).rotate_left(32), clock, options));
        Ok(site)
    };
    (0..nodes).map(site).collect()
}

fn live(fleet: &mut Fleet, storm: &mut Storm, options: ClusterOptions) -> Result<(), String> {
    let nodes = fleet.sites.len();
    *fleet.shared.followed_on.lock() = (0..FOLLOWERS).map(|number| number % nodes).collect();
    for slot in 0..nodes - options.workers {
        let raft_id = fleet.next_replica();
        fleet.shared.wanted.lock().insert(slot, Wanted { raft_id, leaving: false });
    }
    for slot in 0..nodes {
        fleet.boot(slot)?;
    }
    if options.outages.is_some() {
        outages::run(fleet, storm, &options)?;
    } else {
        pass(fleet, storm, GROWS + Duration::from_secs(options.minutes * 60))?;
    }
    let stormy = fleet.hand.at();
    storm.heal(fleet)?;
    if options.outages.is_some() {
        outages::exercise_autoscalers(fleet, storm)?;
    }
    pass(fleet, storm, stormy + USED_FOR)?;
    fleet.shared.be_quiet();
    let within = if options.whole { SETTLES_WITHIN } else { CONVERGES_WITHIN };
    converge(fleet, storm, stormy + within)
}

/// Lets time pass until `to`.
pub(crate) fn pass(fleet: &mut Fleet, storm: &mut Storm, to: SimTime) -> Result<(), String> {
    loop {
        let at = fleet.hand.at();
        if at >= to {
            return Ok(());
        }
        storm.act(fleet)?;
        fleet.drive(at, at + SLICE)?;
        let hand = fleet.hand.clone();
        fleet.net.step(at + SLICE, &hand);
        if fleet.is_of_whole_nodes() {
            let mut audit = std::mem::take(&mut fleet.pod_audit);
            audit.look(fleet);
            fleet.pod_audit = audit;
        }
        for (slot, cause) in fleet.look() {
            storm.ended(fleet, slot, &cause);
        }
        if let Some(mut census) = fleet.census.take() {
            census.look(fleet);
            fleet.census = Some(census);
        }
        workers::compare(fleet)?;
        if fleet.shared.history.lock().has_harmed_pods() {
            // The invariants name the violation; the rest of the run would only cost time.
            return Err("a pod was harmed".into());
        }
        if let Some(mut audit) = fleet.storage.take() {
            audit.look(fleet)?;
            fleet.storage = Some(audit);
        }
    }
}

/// Waits until all replicas are the same, every watch has delivered everything and machines are clean, for as long as that
/// may take.
fn converge(fleet: &mut Fleet, storm: &mut Storm, until: SimTime) -> Result<(), String> {
    let mut settled = None;
    loop {
        let next = fleet.hand.at() + ASK_EVERY;
        pass(fleet, storm, next)?;
        let nodes = fleet.sites.len();
        let replicas: Vec<(usize, FinalReplica)> =
            (0..nodes).filter_map(|slot| Some((slot, fleet.replica(slot)?))).collect();
        let same = replicas.windows(2).all(|pair| matches!(pair, [(_, a), (_, b)] if a == b && a.leader.is_some()));
        let unsettled = match &fleet.storage {
            Some(audit) => audit.unsettled(),
            None if fleet.is_of_whole_nodes() => [census::unsettled(fleet), workers::unsettled(fleet)].concat(),
            None => Vec::new(),
        };
        let agreed = replicas.len() + fleet.workers.len() == nodes
            && same
            && fleet.is_whole()
            && delivered(&fleet.shared.history.lock());
        settled = (agreed && unsettled.is_empty()).then(|| settled.unwrap_or(next));
        let leftovers = if fleet.is_of_whole_nodes() { census::leftovers(fleet) } else { Vec::new() };
        let ends = settled.map_or(next >= until, |at| leftovers.is_empty() || next >= at + CLEANS_WITHIN);
        if ends {
            let pending_writes = census::pending_writes(fleet);
            if !pending_writes.is_empty() && leftovers.is_empty() && settled.is_some_and(|at| next < at + IDLE_WITHIN) {
                continue;
            }
            let mut history = fleet.shared.history.lock();
            history.end.unsettled = unsettled;
            history.end.workers.clone_from(&fleet.workers);
            history.end.leftovers = leftovers;
            history.end.pending_writes = pending_writes;
            history.end.agreed = agreed.then_some(next);
            history.end.replicas = replicas.into_iter().collect_tree();
            return Ok(());
        }
    }
}

/// Whether every watch has come to the last change of what it follows.
fn delivered(history: &History) -> bool {
    let last = |followed| history.changes_for(followed).last().map_or(0, |(revision, ..)| *revision);
    history.followers.iter().all(|followed| followed.reached.last().is_some_and(|reached| *reached >= last(followed)))
}

/// Where a run ended before its time, what must hold at any time tells why; only then what ended it.
fn judge(history: &History, lived: Result<(), String>) -> Result<(), String> {
    let check =
        |one: &Invariant| (one.check)(history).map_err(|breach| format!("{}: {breach}\n  ({})", one.id, one.meaning));
    invariants::ALWAYS.iter().try_for_each(check)?;
    lived?;
    invariants::AT_LAST.iter().try_for_each(check)
}

fn summary(history: &History, fleet: &Fleet, faults: u32) -> ClusterSummary {
    let known = |answer: &Answer| !matches!(answer, Answer::Unknown);
    let answers = history.operations.iter().filter_map(|operation| operation.answer.map(|(_, answer)| answer));
    ClusterSummary {
        nodes: fleet.sites.len(),
        faults,
        lives: fleet.sites.iter().map(|site| site.life).sum(),
        replicas: fleet.replicas,
        reigns: history.reigns.len(),
        entries: history.log.len(),
        operations: history.operations.len(),
        known: answers.filter(known).count(),
        events: history.followers.iter().map(|followed| followed.events.len()).sum(),
        tangled: linear::judge(history).tangled,
        reached: history.reached.clone(),
        simulated: fleet.hand.at(),
    }
}

#[cfg(test)]
mod link_tests;
