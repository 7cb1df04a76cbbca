//! Runs the probes of suspected nodes in the background, and keeps their results.
//!
//! Every node probes the edge process of a suspected node. Only the leader also probes its node process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::{Liveness, protocol};
use shoal_model::SharedSort as _;
use shoal_plan::cluster::liveness::probes::{EdgeHistory, EdgeState};

/// The largest number of probes in flight.
const MAX_IN_FLIGHT: usize = 512;
/// The shortest time between the starts of two probes of the same process.
const INTERVAL: Duration = Duration::from_millis(250);
/// Nodes other than the leader wait one more [`INTERVAL`] for this many nodes, which limits the load on a suspect.
const NODES_PER_INTERVAL: usize = 100;
/// The upper limit of [`Liveness::probe_timeout`].
pub(super) const MAX_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The probes of all suspected nodes.
pub(super) struct Probes {
    origin: Instant,
    targets: BTreeMap<String, ProbeTarget>,
    running: JoinSet<ProbeReport>,
}

#[derive(Default)]
struct ProbeTarget {
    edge: EdgeHistory,
    edge_slot: ProbeSlot,
    process_slot: ProbeSlot,
    process_responded_at: Option<Instant>,
    /// The term in which the last probe of the node process failed although the leader had a quorum.
    process_failed_in: Option<u64>,
}

/// Allows one probe at a time.
#[derive(Default)]
struct ProbeSlot {
    started: Option<Instant>,
    is_running: bool,
}

/// A completed probe.
pub(super) struct ProbeReport {
    node: String,
    started: Instant,
    outcome: ProbeOutcome,
}

enum ProbeOutcome {
    Edge {
        has_responded: bool,
    },
    Process {
        term: u64,
        quorum_at: Instant,
        has_responded: bool,
    },
    /// The node process was not probed, because the leader may be the node that is cut off.
    NoQuorum,
}

impl Probes {
    pub(super) fn new(origin: Instant) -> Self {
        Self { origin, targets: BTreeMap::new(), running: JoinSet::new() }
    }

    /// Starts the probes of `nodes` that are due, and forgets all other nodes. `term` is set on the leader.
    pub(super) fn run(&mut self, liveness: &Liveness, nodes: &BTreeSet<String>, term: Option<u64>) {
        self.targets.retain(|name, _| nodes.contains(name));
        let slowdown = if term.is_some() { 0 } else { liveness.cache.snapshot().nodes().count() / NODES_PER_INTERVAL };
        let interval = INTERVAL.saturating_mul(u32::try_from(slowdown + 1).unwrap_or(u32::MAX));
        // The longest-waiting nodes come first, so that all nodes get a turn when the limit is reached.
        let mut nodes: Vec<&String> = nodes.iter().collect();
        nodes.shared_sort_by_key(|node| {
            self.targets.get(*node).map(|one| one.edge_slot.started.min(one.process_slot.started))
        });
        for node in nodes {
            let (target, started) = (self.targets.entry(node.clone()).or_default(), Instant::now());
            if self.running.len() >= MAX_IN_FLIGHT {
                continue;
            }
            if target.edge_slot.acquire(started, interval) {
                let (edge, node) = (liveness.edge.clone(), node.clone());
                self.running.spawn(async move {
                    let outcome = ProbeOutcome::Edge { has_responded: edge.is_serving(&node).await };
                    ProbeReport { node, started, outcome }
                });
            }
            if let Some(term) = term
                && target.process_slot.acquire(started, interval)
            {
                let (liveness, node) = (liveness.clone(), node.clone());
                self.running.spawn(async move {
                    let outcome = probe_process(&liveness, &node, term).await;
                    ProbeReport { node, started, outcome }
                });
            }
        }
    }

    /// Waits for the next completed probe; never returns if none is running. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<ProbeReport, JoinError> {
        match self.running.join_next().await {
            Some(report) => report,
            None => std::future::pending().await,
        }
    }

    /// A completed probe, if there is one.
    pub(super) fn try_next(&mut self) -> Option<Result<ProbeReport, JoinError>> {
        self.running.try_join_next()
    }

    /// Records a report, unless it belongs to an earlier suspicion. Returns when the probe confirmed the quorum.
    pub(super) fn record(&mut self, report: ProbeReport) -> Option<Instant> {
        let ProbeReport { node, started, outcome } = report;
        let target = self.targets.get_mut(&node)?;
        let is_edge = matches!(outcome, ProbeOutcome::Edge { .. });
        let slot = if is_edge { &mut target.edge_slot } else { &mut target.process_slot };
        if slot.started != Some(started) {
            return None;
        }
        slot.is_running = false;
        match outcome {
            ProbeOutcome::Edge { has_responded } => {
                target.edge.record(has_responded, started.duration_since(self.origin), self.origin.elapsed());
            }
            ProbeOutcome::NoQuorum => target.process_failed_in = None,
            ProbeOutcome::Process { term, quorum_at, has_responded } => {
                target.process_failed_in = (!has_responded).then_some(term);
                target.process_responded_at = has_responded.then(Instant::now).or(target.process_responded_at);
                return Some(quorum_at);
            }
        }
        None
    }

    /// Whether no node is being probed.
    pub(super) fn is_idle(&self) -> bool {
        self.targets.is_empty()
    }

    /// The state of a node's edge process, if it is gone after failing for `timeout`.
    pub(super) fn edge(&self, node: &str, timeout: Duration) -> EdgeState {
        self.targets.get(node).map_or(EdgeState::Unprobed, |target| target.edge.state(timeout))
    }

    /// When the node process last responded to a probe.
    pub(super) fn process_responded_at(&self, node: &str) -> Option<Instant> {
        self.targets.get(node)?.process_responded_at
    }

    /// Whether the last probe of the node process was sent in `term` and failed.
    pub(super) fn has_process_failed(&self, node: &str, term: u64) -> bool {
        self.targets.get(node).is_some_and(|target| target.process_failed_in == Some(term))
    }
}

impl ProbeSlot {
    fn acquire(&mut self, now: Instant, interval: Duration) -> bool {
        let is_free = !self.is_running && self.started.is_none_or(|started| now.duration_since(started) >= interval);
        if is_free {
            *self = Self { started: Some(now), is_running: true };
        }
        is_free
    }
}

async fn probe_process(liveness: &Liveness, node: &str, term: u64) -> ProbeOutcome {
    if !liveness.confirm_quorum(term).await {
        return ProbeOutcome::NoQuorum;
    }
    let quorum_at = Instant::now();
    let has_responded = protocol::probe(&liveness.mesh, node, liveness.probe_timeout()).await;
    ProbeOutcome::Process { term, quorum_at, has_responded }
}
