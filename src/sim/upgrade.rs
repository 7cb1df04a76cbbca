//! The scenario `upgrade`: the real planner drives modelled nodes through two bad upgrades, an upgrade, a rollback,
//! another upgrade and a finalization.
//!
//! The run without crashes is copied at every second, once for each node. In the copy that node loses power, and the
//! administrator repeats the command until it has its result. The seed chooses the cluster, the length of each outage,
//! and the commands that are lost. With an even seed, the cluster has two architectures.

pub mod faults;
mod machine;

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::run::{Breach, TAIL};
use machine::{CRASHING, ModelNode, OTHER_ARCHITECTURE, UNHEALTHY, build_for};
use shoal_procedure::upgrade::node::{
    BinaryInfo, NodeActivity, ObservedCluster, ObservedNode, TestPodState, UpgradeCommand, UpgradeRole,
};
use shoal_procedure::upgrade::operation::{
    Checksum, HealthGate, OfferedBinary, UpgradeGoal, UpgradeOffer, UpgradeOperation, UpgradePhase,
};
use shoal_procedure::upgrade::planner::UpgradeAction;
use shoal_procedure::upgrade::rules;

const GATE: HealthGate = HealthGate { settle_seconds: 2, timeout_seconds: 8 };
/// An outage of this length outlasts the leader's timeout.
const LONG_OUTAGE_SECONDS: u64 = 60;
/// The time in which a command must have its result.
const MAX_COMMAND_SECONDS: u64 = 400;

/// The cluster, its store and its administrator.
#[derive(Clone)]
struct ModelCluster<'a> {
    now: u64,
    nodes: Vec<ModelNode>,
    binaries: &'a [BinaryInfo],
    planted: &'a str,
    rng: ChaCha8Rng,
    leader: Option<String>,
    /// The leader's memory: the last progress, and since when the node on trial is healthy.
    progress_at: u64,
    healthy_since: Option<u64>,
    record: Option<UpgradeOperation>,
    feature_level: u32,
    /// Whether the administrator's current command has started an operation.
    has_started: bool,
    trace: Vec<String>,
}

/// Runs a seed, and returns a summary and the trace of the run without crashes or of the failing one.
pub fn run(seed: u64) -> (Result<String, Breach>, String) {
    let planted = std::env::var("SHOAL_MUTANT").unwrap_or_default();
    let binaries = [(1, "old", 1), (2, "new", 2), (3, CRASHING, 2), (4, UNHEALTHY, 2)].map(|(id, version, level)| {
        BinaryInfo { sha256: Checksum::from_digest(&[id; 32]), version: version.to_owned(), feature_level: level }
    });
    let [old, new, crashing, unhealthy] = &binaries;
    let upgrade = |binary: &BinaryInfo| {
        let other =
            OfferedBinary { sha256: build_for(binary, OTHER_ARCHITECTURE).sha256, size_bytes: 1, signature: None };
        UpgradeGoal::Upgrade(UpgradeOffer {
            sha256: binary.sha256.clone(),
            size_bytes: 1,
            signature: None,
            uploaded_to: String::new(),
            other_architectures: [(OTHER_ARCHITECTURE.to_owned(), other)].into(),
        })
    };
    let commands = [
        (upgrade(crashing), old),
        (upgrade(new), new),
        (upgrade(unhealthy), new),
        (UpgradeGoal::Rollback, old),
        (upgrade(new), new),
        (UpgradeGoal::Finalize, new),
    ];
    let mut cluster = ModelCluster::new(seed, old, &binaries, &planted);
    let mut crashes = 0;
    let result =
        commands.iter().try_for_each(|(goal, expected)| cluster.crash_at_every_step(goal, expected, &mut crashes));
    let tail = cluster.trace.get(cluster.trace.len().saturating_sub(TAIL)..).unwrap_or_default().join("\n");
    let summary = format!("{} nodes, {} steps, {crashes} crashes", cluster.nodes.len(), cluster.now);
    (result.map(|()| summary).map_err(|what| Breach { what, tail }), cluster.trace.join("\n") + "\n")
}

impl<'a> ModelCluster<'a> {
    fn new(seed: u64, installed: &BinaryInfo, binaries: &'a [BinaryInfo], planted: &'a str) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let voters = match seed % 4 {
            0 => 1,
            3 => 5,
            _ => 3,
        };
        let counts = [
            (UpgradeRole::Voter, voters),
            (UpgradeRole::Standby, rng.next_u64() % 2),
            (UpgradeRole::Worker, 1 + rng.next_u64() % 2),
        ];
        let roles = counts.into_iter().flat_map(|(role, count)| (0..count).map(move |_| role));
        let nodes = roles.zip(0_u64..).map(|(role, index)| {
            let is_other = seed.is_multiple_of(2) && (seed / 4 + index).is_multiple_of(2);
            ModelNode::new(format!("n{index}"), role, if is_other { OTHER_ARCHITECTURE } else { "amd64" }, installed)
        });
        Self {
            now: 0,
            nodes: nodes.collect(),
            binaries,
            planted,
            rng,
            leader: None,
            progress_at: 0,
            healthy_since: None,
            record: None,
            feature_level: installed.feature_level,
            has_started: false,
            trace: Vec::new(),
        }
    }

    /// Runs one command to its result. After a violation, the trace ends with the steps that led to it.
    fn crash_at_every_step(
        &mut self,
        goal: &UpgradeGoal,
        expected: &BinaryInfo,
        crashes: &mut u64,
    ) -> Result<(), String> {
        self.has_started = false;
        let deadline = self.now + MAX_COMMAND_SECONDS;
        while !self.step(goal, expected, deadline)? {
            let trace = std::mem::take(&mut self.trace);
            let result = (0..self.nodes.len()).try_for_each(|victim| {
                *crashes += 1;
                let outage =
                    if self.rng.next_u64().is_multiple_of(8) { LONG_OUTAGE_SECONDS } else { self.rng.next_u64() % 12 };
                let mut copy = self.clone();
                copy.run_after_crash(victim, outage, goal, expected).map_err(|what| (what, copy.trace))
            });
            self.trace = trace;
            if let Err((what, steps)) = result {
                self.trace.extend(steps);
                return Err(what);
            }
        }
        Ok(())
    }

    fn run_after_crash(
        &mut self,
        victim: usize,
        outage: u64,
        goal: &UpgradeGoal,
        expected: &BinaryInfo,
    ) -> Result<(), String> {
        self.note(&format!("n{victim} loses power for {outage} s"));
        if let Some(node) = self.nodes.get_mut(victim) {
            node.lose_power(self.now + outage);
        }
        let deadline = self.now + MAX_COMMAND_SECONDS;
        while !self.step(goal, expected, deadline)? {}
        Ok(())
    }

    /// Simulates one second. Returns whether the command has its result.
    fn step(&mut self, goal: &UpgradeGoal, expected: &BinaryInfo, deadline: u64) -> Result<bool, String> {
        self.now += 1;
        if self.now > deadline {
            return Err(format!("INV-U4: the {} has no result after {MAX_COMMAND_SECONDS} s", goal.name()));
        }
        for node in &mut self.nodes {
            node.tick(self.now);
        }
        self.elect();
        if self.leader.is_none() {
            return Ok(false);
        }
        match self.record.clone() {
            Some(operation) if operation.is_running() => self.lead(&operation)?,
            Some(operation) if self.has_started && is_result(&operation, expected) => {
                return self.check_result(&operation, expected).map(|()| true);
            }
            _ => self.begin(goal.clone()),
        }
        self.check_binaries().map(|()| false)
    }

    fn elect(&mut self) {
        let up: Vec<_> = self.voters().filter(|node| node.is_up(self.now)).map(|node| node.name.clone()).collect();
        if up.len() <= self.voters().count() / 2 {
            self.leader = None;
        } else if self.leader.as_ref().is_none_or(|leader| !up.contains(leader)) {
            self.leader = up.get(self.rng.next_u64() as usize % up.len()).cloned();
            self.progress_at = self.now;
            self.healthy_since = None;
        }
    }

    /// The administrator runs the command.
    fn begin(&mut self, mut goal: UpgradeGoal) {
        if rules::admit(&goal, self.record.as_ref(), &self.observe()).is_err() {
            return;
        }
        if let (UpgradeGoal::Upgrade(offer), Some(node)) = (&mut goal, self.nodes.first_mut()) {
            offer.uploaded_to.clone_from(&node.name);
            node.has_upload = true;
        }
        self.note(&format!("the {} starts", goal.name()));
        self.record = Some(UpgradeOperation::new(self.now, goal, GATE, "admin".to_owned(), String::new()));
        self.progress_at = self.now;
        self.has_started = true;
    }

    fn observe(&self) -> ObservedCluster {
        let observe = |node: &ModelNode| ObservedNode {
            name: node.name.clone(),
            role: if self.leader.as_ref() == Some(&node.name) { UpgradeRole::Leader } else { node.role },
            report: node.report(self.now, self.leader.is_some()),
            unsupported: false,
        };
        let nodes = self.nodes.iter().map(observe).collect();
        ObservedCluster { nodes, feature_level: self.feature_level, ..ObservedCluster::default() }
    }

    /// One step of the leader.
    fn lead(&mut self, operation: &UpgradeOperation) -> Result<(), String> {
        let mut cluster = self.observe();
        let is_healthy = cluster.find(NodeActivity::OnTrial).is_some_and(|(_, report)| report.problem.is_none());
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(self.now));
        cluster.healthy_for = Duration::from_secs(self.now - self.healthy_since.unwrap_or(self.now));
        cluster.stalled_for = Duration::from_secs(self.now - self.progress_at);
        // Before a restart, the leader has to wait for the test pod in half of the steps.
        cluster.test_pod =
            if is_healthy || self.now.is_multiple_of(2) { TestPodState::Succeeded } else { TestPodState::Absent };
        match faults::plan(self.planted, operation, cluster) {
            None | Some(UpgradeAction::Wait(_)) => {}
            Some(UpgradeAction::Send(commands)) => {
                commands.into_iter().try_for_each(|(node, command)| self.deliver(&node, command))?;
            }
            Some(UpgradeAction::Record(next)) => {
                self.note(&format!("{:?}, restarting {:?} {}", next.phase, next.restarting, next.message));
                self.record = Some(next);
                self.progress_at = self.now;
            }
            Some(UpgradeAction::RaiseLevel) => {
                let replicas = self.nodes.iter().filter(|node| node.role != UpgradeRole::Worker);
                let levels =
                    replicas.map(|node| if node.is_up(self.now) { node.running().current.feature_level } else { 0 });
                self.feature_level = self.feature_level.max(levels.min().unwrap_or(0));
                self.note(&format!("feature level {}", self.feature_level));
            }
        }
        Ok(())
    }

    fn deliver(&mut self, name: &str, mut command: UpgradeCommand) -> Result<(), String> {
        if let UpgradeCommand::Prepare { offer, source, .. } = &mut command
            && let Some(from) = self.nodes.iter().find(|node| source.as_ref() == Some(&node.name))
            && let Some(to) = self.nodes.iter().find(|node| node.name == name)
            && from.is_up(self.now)
            && !from.serves(offer.checksum_for(to.architecture))
        {
            if from.name != offer.uploaded_to {
                return Err(format!("INV-U4: {name} must fetch a binary that {} does not have", from.name));
            }
            // A restart has deleted the upload, so the node fails as it does without a source.
            *source = None;
        }
        let is_lost = self.rng.next_u64().is_multiple_of(10);
        let node = self.nodes.iter_mut().find(|node| node.name == name && node.is_up(self.now) && !is_lost);
        let Some(node) = node else { return Ok(()) };
        if !node.execute(command, self.binaries, self.now) {
            return Ok(());
        }
        let is_voter = node.role == UpgradeRole::Voter;
        let version = node.running().current.version.clone();
        self.note(&format!("{name} restarts with the {version} binary"));
        let voters = self.voters().count();
        let up = self.voters().filter(|node| node.is_up(self.now)).count();
        if is_voter && voters >= 3 && up <= voters / 2 {
            return Err(format!("INV-U1: the restart of {name} leaves {up} of {voters} voters"));
        }
        Ok(())
    }

    fn check_binaries(&self) -> Result<(), String> {
        for ModelNode { name, selected, .. } in &self.nodes {
            let mut reachable = std::iter::once(&selected.current).chain(&selected.previous);
            if reachable.any(|binary| binary.feature_level < self.feature_level) {
                return Err(format!("INV-U2: {name} runs or can return to a binary below the feature level"));
            }
            if is_bad(&selected.current) {
                return Err(format!("INV-U3: {name} keeps the {} binary", selected.current.version));
            }
        }
        match self.nodes.iter().filter(|node| is_bad(&node.running().current)).count() {
            0 | 1 => Ok(()),
            count => Err(format!("INV-U3: {count} nodes run a bad binary")),
        }
    }

    fn check_result(&self, operation: &UpgradeOperation, expected: &BinaryInfo) -> Result<(), String> {
        let name = operation.goal.name();
        if let Some(node) =
            self.nodes.iter().find(|node| node.selected.current != build_for(expected, node.architecture))
        {
            return Err(format!(
                "INV-U4: after the {name}, {} has the {} binary",
                node.name, node.selected.current.version
            ));
        }
        if operation.goal == UpgradeGoal::Finalize && self.feature_level != expected.feature_level {
            return Err(format!("INV-U4: after the {name}, the feature level is {}", self.feature_level));
        }
        Ok(())
    }

    fn voters(&self) -> impl Iterator<Item = &ModelNode> {
        self.nodes.iter().filter(|node| node.role == UpgradeRole::Voter)
    }

    fn note(&mut self, what: &str) {
        self.trace.push(format!("{:>4} {what}", self.now));
    }
}

/// Whether the administrator does not repeat the command: it has succeeded, or a node has refused a bad binary.
fn is_result(operation: &UpgradeOperation, expected: &BinaryInfo) -> bool {
    match &operation.goal {
        UpgradeGoal::Upgrade(offer) if offer.sha256 != expected.sha256 => operation.message.ends_with("returned"),
        _ => operation.phase == UpgradePhase::Succeeded,
    }
}

fn is_bad(binary: &BinaryInfo) -> bool {
    [CRASHING, UNHEALTHY].contains(&binary.version.as_str())
}
