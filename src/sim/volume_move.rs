//! The scenario `move`: the real planners move the volumes of a pod that never stops writing, between two modelled nodes.
//!
//! The run without faults is copied at every step, once for each fault and length of outage. Each copy must reach a
//! state in which the pod runs, and a repeated move must then succeed. The seed chooses the number of volumes, and how
//! far each actor's view lags behind the store.

pub mod faults;
mod machine;
mod store;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::run::{Breach, TAIL};
use machine::{ModelStream, MoveMachine};
use shoal_model::Timestamp;
use shoal_procedure::volume_move::coordinator::MoveAction;
use shoal_procedure::volume_move::record::MovePhase;
use store::{ModelStore, SOURCE, TARGET};

const STEP: Duration = Duration::from_millis(500);
/// In steps. The short outage ends before the node is NotReady, and the long one outlasts every deadline of a move.
const OUTAGES: [u64; 2] = [2, 80];
const NOT_READY_AFTER: u64 = 6;
/// The steps in which the volumes must reach the target.
const MAX_STEPS: u64 = 600;
const FAULTS: [Fault; 8] = [
    Fault::Kill(SOURCE),
    Fault::Kill(TARGET),
    Fault::PowerLoss(SOURCE),
    Fault::PowerLoss(TARGET),
    Fault::Isolate(SOURCE),
    Fault::Isolate(TARGET),
    Fault::KillController,
    Fault::Cancel,
];

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The node process ends, and its containers run on.
    Kill(&'static str),
    PowerLoss(&'static str),
    /// The node runs on with its old view, and reaches neither the store nor the other node.
    Isolate(&'static str),
    KillController,
    Cancel,
}

#[derive(Clone)]
struct ModelCluster<'a> {
    step: u64,
    store: Rc<ModelStore>,
    machines: [MoveMachine; 2],
    /// By volume: the stream between the nodes, and the number of writes that the pod has made.
    transfers: Vec<ModelStream>,
    written: Vec<u64>,
    /// The controller's view, and the rest of the plan that it made from it.
    controller_view: Rc<ModelStore>,
    actions: VecDeque<MoveAction>,
    controller_returns_at: u64,
    /// False for a scheduler of the user's, which knows nothing of moves.
    scheduler_holds_pods: bool,
    moves: u64,
    planted: &'a str,
    rng: ChaCha8Rng,
    trace: Vec<String>,
}

/// Runs a seed, and returns a summary and the trace of the runs without faults or of the failing one.
pub fn run(seed: u64) -> (Result<String, Breach>, String) {
    let planted = std::env::var("SHOAL_MUTANT").unwrap_or_default();
    let volumes = 1 + (seed % 3) as usize;
    let (mut trace, mut runs, mut aborted) = (Vec::new(), 0, 0);
    for (scheduler_holds_pods, is_cordoned) in [(true, false), (true, true), (false, false)] {
        let mut cluster = ModelCluster { scheduler_holds_pods, ..ModelCluster::new(seed, volumes, &planted) };
        Rc::make_mut(&mut cluster.store).is_cordoned = is_cordoned;
        let outcome = cluster.fail_at_every_step(&mut runs, &mut aborted);
        trace.append(&mut cluster.trace);
        if let Err(what) = outcome {
            let tail = trace.get(trace.len().saturating_sub(TAIL)..).unwrap_or_default().join("\n");
            return (Err(Breach { what, tail }), trace.join("\n") + "\n");
        }
    }
    (Ok(format!("{volumes} volumes, {runs} faults, {aborted} aborted moves")), trace.join("\n") + "\n")
}

impl<'a> ModelCluster<'a> {
    fn new(seed: u64, volumes: usize, planted: &'a str) -> Self {
        let store = Rc::new(ModelStore::new(volumes));
        Self {
            step: 0,
            machines: [SOURCE, TARGET].map(|name| MoveMachine::new(name, &store)),
            transfers: vec![ModelStream::Closed; volumes],
            written: vec![0; volumes],
            controller_view: store.clone(),
            store,
            actions: VecDeque::new(),
            controller_returns_at: 0,
            scheduler_holds_pods: true,
            moves: 0,
            planted,
            rng: ChaCha8Rng::seed_from_u64(seed),
            trace: Vec::new(),
        }
    }

    fn fail_at_every_step(&mut self, runs: &mut u64, aborted: &mut u64) -> Result<(), String> {
        while !self.is_moved() {
            for (fault, outage) in FAULTS.into_iter().flat_map(|fault| OUTAGES.map(|outage| (fault, outage))) {
                let trace = std::mem::take(&mut self.trace);
                let mut copy = self.clone();
                self.trace = trace;
                copy.inject(fault, outage);
                copy.finish().inspect_err(|_| self.trace.append(&mut copy.trace))?;
                *runs += 1;
                *aborted += copy.moves - 1;
            }
            self.advance()?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), String> {
        while !self.is_moved() {
            self.advance()?;
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault, outage: u64) {
        self.note(&format!("fault: {fault:?} for {outage} steps"));
        let until = self.step + outage;
        match fault {
            Fault::KillController => {
                self.actions.clear();
                self.controller_returns_at = until;
            }
            Fault::Cancel => Rc::make_mut(&mut self.store).cancel(),
            Fault::Kill(node) | Fault::PowerLoss(node) | Fault::Isolate(node) => {
                self.transfers
                    .iter_mut()
                    .filter(|one| **one != ModelStream::Closed)
                    .for_each(|one| *one = ModelStream::Broken);
                for machine in self.machines.iter_mut().filter(|machine| machine.name == node) {
                    machine.outage = self.step..until;
                    if !matches!(fault, Fault::Isolate(_)) {
                        machine.crash(matches!(fault, Fault::PowerLoss(_)));
                    }
                }
            }
        }
    }

    /// Each actor takes one step.
    fn advance(&mut self) -> Result<(), String> {
        self.step += 1;
        self.run_controller();
        let is_ready =
            |one: &MoveMachine| !one.outage.contains(&self.step) || self.step < one.outage.start + NOT_READY_AFTER;
        let not_ready = self.machines.iter().find(|machine| !is_ready(machine)).map(|machine| machine.name);
        let is_calm = self.machines.iter().all(|machine| machine.outage.end <= self.step);
        let is_running = self.machines.iter().any(MoveMachine::runs_pod);
        let now = self.now();
        let store = Rc::make_mut(&mut self.store);
        store.not_ready = not_ready;
        store.replace_and_schedule(self.scheduler_holds_pods);
        if is_calm && is_running && store.may_start() {
            self.moves += 1;
            store.start(self.moves, now);
            self.note("a move is requested");
        }
        for at in 0..self.machines.len() {
            let is_late = self.rng.next_u32().is_multiple_of(3);
            let Some(machine) = self.machines.get_mut(at) else { continue };
            let mut notes = Vec::new();
            machine.advance(self.step, is_late, &mut self.store, &mut self.transfers, self.planted, &mut notes);
            let name = machine.name;
            machine.write(&mut self.written)?;
            for note in notes {
                self.note(&format!("{name}: {note}"));
            }
        }
        self.check()
    }

    /// Carries out one action of its plan, or makes the next plan.
    fn run_controller(&mut self) {
        if self.step < self.controller_returns_at {
            return;
        }
        if self.actions.is_empty() {
            if !self.rng.next_u32().is_multiple_of(3) {
                self.controller_view = self.store.clone();
            }
            let view = self.controller_view.move_view(self.now());
            self.actions.extend(view.into_iter().flat_map(|view| faults::plan(view, self.planted)));
        } else if let Some(action) = self.actions.pop_front() {
            let is_applied = Rc::make_mut(&mut self.store).apply(&action, &self.controller_view);
            let what = match action {
                MoveAction::Write { member, record } => {
                    format!("volume {member} is {:?} {}", record.phase, record.message)
                }
                action => format!("{action:?}"),
            };
            self.note(&format!("controller: {what}{}", if is_applied { "" } else { " (conflict)" }));
        }
    }

    fn check(&self) -> Result<(), String> {
        for (at, (volume, written)) in self.store.volumes.iter().zip(&self.written).enumerate() {
            let disks = self.machines.iter().filter_map(|machine| Some((machine.name, machine.disks.get(at)?)));
            if let Some((node, _)) = disks.clone().find(|(node, disk)| disk.user.is_some() && *node != volume.home) {
                return Err(format!("INV-V2: volume {at} is on {}, and a pod on {node} can write to it", volume.home));
            }
            if !disks.clone().any(|(_, disk)| [disk.data, disk.staged].contains(&Some(*written))) {
                return Err(format!("INV-V1: no node has all {written} writes of volume {at}"));
            }
        }
        if self.step > MAX_STEPS {
            return Err(format!("INV-V3: after {MAX_STEPS} steps the pod does not run on the target with one copy"));
        }
        Ok(())
    }

    /// Whether the pod runs on the target, and nothing else is left of any move.
    fn is_moved(&self) -> bool {
        let [source, target] = &self.machines;
        let is_done = |one: &store::ModelVolume| one.record.as_ref().is_some_and(|one| one.phase == MovePhase::Done);
        self.store.volumes.iter().all(is_done)
            && target.runs_pod()
            && source.disks.iter().all(|disk| disk.data.is_none() && disk.marker.is_none())
            && target.disks.iter().all(|disk| disk.staged.is_none() && disk.marker.is_none())
    }

    fn now(&self) -> Timestamp {
        Timestamp(0) + STEP * u32::try_from(self.step).unwrap_or(u32::MAX)
    }

    fn note(&mut self, what: &str) {
        self.trace.push(format!("{:>4} {what}", self.step));
    }
}
