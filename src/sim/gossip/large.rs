//! The scenario `large`: gossip in a cluster whose workers have bounded views. Every fault runs once, in a random order.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::Violation;
use super::world::{Weather, World, micros, name};
use shoal_mesh::member::Life;
use shoal_mesh::membership::{MAX_SILENT_MEMBERS, Membership, MembershipSettings};

/// A worker knows a bounded number of members and talks only to replicas.
const BOUNDED: &str = "INV-G1";
/// A dead node is detected in time.
const DETECTED: &str = "INV-G2";
/// No replica holds a node for dead that it could always reach.
const NO_FALSE_DEATH: &str = "INV-G3";
/// After a fault, all views converge.
const CONVERGED: &str = "INV-G4";
/// Beside a node of release 0.1.0, every node has a full view.
const COMPATIBLE: &str = "INV-G5";

const VOTERS: usize = 3;
/// The interval at which the invariants are checked.
const STEP: Duration = Duration::from_millis(50);
const CONVERGES_WITHIN: Duration = Duration::from_secs(20);

type Outcome = Result<(), (&'static str, String)>;
type Fault = (&'static str, fn(&mut LargeRun) -> Outcome);

const FAULTS: [Fault; 11] = [
    ("a worker dies", LargeRun::kill_worker),
    ("a replica dies with a third of the workers", LargeRun::kill_zone),
    ("all replicas but one standby die, then a worker", LargeRun::lose_quorum),
    ("all replicas restart", LargeRun::restart_replicas),
    ("a replica is isolated", LargeRun::isolate_replica),
    ("a minority is cut off", LargeRun::partition),
    ("workers lose the path to one replica", LargeRun::cut_paths),
    ("all workers stall", LargeRun::stall_workers),
    ("all workers are overloaded, then stall for longer", LargeRun::overload_workers),
    ("a worker leaves and returns", LargeRun::leave),
    ("a node rolls back to 0.1.0", LargeRun::roll_back),
];

struct LargeRun {
    world: World,
    replicas: Range<usize>,
    workers: Range<usize>,
    /// The nodes that the current fault affects. Only they may be held for dead, or hold others for dead.
    affected: BTreeSet<usize>,
    trace: String,
}

/// Runs a seed, and returns the number of nodes, and a trace.
pub fn run(seed: u64) -> (Result<usize, Violation>, String) {
    let mut run = LargeRun::new(seed);
    let mut faults = FAULTS;
    faults.shuffle(&mut run.world.rng);
    let joins: Fault = ("all nodes join", LargeRun::join);
    let outcome = [joins].into_iter().chain(faults).try_for_each(|(fault, inject)| {
        run.log(fault);
        inject(&mut run).and_then(|()| run.heal()).map_err(|(invariant, what)| (invariant, format!("{fault}: {what}")))
    });
    (outcome.map(|()| run.workers.end).map_err(|(invariant, what)| Violation { seed, invariant, what }), run.trace)
}

impl LargeRun {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed, MembershipSettings::default(), Weather::default());
        let replicas = VOTERS + world.rng.random_range(1..=4);
        let workers = replicas..world.rng.random_range(70..=160);
        world.weather.loss = world.rng.random_range(0.0..0.1);
        world.weather.doubled = world.rng.random_range(0.0..0.05);
        world.weather.jitter = Duration::from_micros(world.rng.random_range(100..10_000));
        (world.voters, world.first_worker, world.release) = (VOTERS, replicas, "0.2.0+sim");
        let trace =
            format!("{replicas} replicas, {} workers, {:.0} % loss\n", workers.len(), world.weather.loss * 100.0);
        Self { world, replicas: 0..replicas, workers, affected: BTreeSet::new(), trace }
    }

    fn join(&mut self) -> Outcome {
        for node in 0..self.workers.end {
            self.world.place();
            self.start(node);
            self.world.run_for(Duration::from_millis(20));
        }
        self.heal()?;
        let newcomer = self.world.place();
        self.workers.end += 1;
        self.world.places.iter_mut().for_each(|place| place.recipients.clear());
        self.start(newcomer);
        self.heal()?;
        let talks_to_workers = |worker: &usize| {
            let recipients = self.world.places.get(*worker).map(|place| &place.recipients);
            recipients.is_some_and(|recipients| recipients.iter().any(|to| self.workers.contains(to)))
        };
        match self.workers.clone().find(talks_to_workers) {
            Some(worker) => Err((BOUNDED, format!("an arrival made worker {worker} talk to other workers"))),
            None => Ok(()),
        }
    }

    fn kill_worker(&mut self) -> Outcome {
        let victim = self.world.rng.random_range(self.workers.clone());
        self.kill([victim]);
        self.expect_detected(self.replicas.clone(), Duration::from_millis(1_500))?;
        self.expect_detected(self.workers.clone(), Duration::from_secs(3))
    }

    fn kill_zone(&mut self) -> Outcome {
        let replica = self.world.rng.random_range(self.replicas.clone());
        self.kill(self.workers.clone().step_by(3).chain([replica]));
        self.expect_detected(self.replicas.clone(), Duration::from_secs(4))?;
        self.wait(Duration::from_secs(3))
    }

    fn lose_quorum(&mut self) -> Outcome {
        self.kill(0..self.replicas.end - 1);
        self.wait(Duration::from_secs(30))?;
        let victim = self.world.rng.random_range(self.workers.clone());
        self.kill([victim]);
        self.expect_detected(0..self.workers.end, Duration::from_secs(4))
    }

    fn restart_replicas(&mut self) -> Outcome {
        self.kill(self.replicas.clone());
        let outage = Duration::from_secs(self.world.rng.random_range(0..20));
        self.wait(outage)
    }

    fn isolate_replica(&mut self) -> Outcome {
        let replica = self.world.rng.random_range(self.replicas.clone());
        self.cut_off([replica])
    }

    fn partition(&mut self) -> Outcome {
        let voter = self.world.rng.random_range(0..VOTERS);
        self.cut_off(self.workers.clone().step_by(5).chain([voter]))
    }

    fn cut_paths(&mut self) -> Outcome {
        let replica = self.world.rng.random_range(self.replicas.clone());
        self.workers.clone().step_by(2).for_each(|worker| self.world.cut(worker, replica));
        self.wait(Duration::from_secs(15))
    }

    fn stall_workers(&mut self) -> Outcome {
        self.workers.clone().for_each(|worker| self.world.pause(worker, Duration::from_millis(900)));
        self.wait(Duration::from_secs(3))
    }

    fn overload_workers(&mut self) -> Outcome {
        for pause in [390; 10].into_iter().chain([2_500]).map(Duration::from_millis) {
            self.workers.clone().for_each(|worker| self.world.pause(worker, pause));
            self.wait(pause)?;
        }
        Ok(())
    }

    fn leave(&mut self) -> Outcome {
        let worker = self.world.rng.random_range(self.workers.clone());
        self.world.with(worker, Membership::leave);
        self.kill([worker]);
        self.expect_detected(self.replicas.clone(), Duration::from_millis(500))
    }

    fn roll_back(&mut self) -> Outcome {
        let range = if self.world.rng.random() { self.replicas.clone() } else { self.workers.clone() };
        let node = self.world.rng.random_range(range);
        self.kill([node]);
        let release = std::mem::replace(&mut self.world.release, "0.1.0");
        self.start(node);
        self.world.release = release;
        self.expect(COMPATIBLE, CONVERGES_WITHIN, |run| run.find_wrong_view(0..run.workers.end))?;
        self.kill([node]);
        Ok(())
    }

    fn cut_off(&mut self, nodes: impl IntoIterator<Item = usize>) -> Outcome {
        self.affected.extend(nodes);
        for outside in (0..self.workers.end).filter(|node| !self.affected.contains(node)) {
            self.affected.iter().for_each(|inside| self.world.cut(*inside, outside));
        }
        self.expect_detected(self.replicas.clone(), Duration::from_secs(4))?;
        let outage = Duration::from_secs(self.world.rng.random_range(0..40));
        self.wait(outage)
    }

    /// Ends all faults, and waits until all views are right.
    fn heal(&mut self) -> Outcome {
        self.world.cuts.clear();
        for node in self.affected.clone() {
            if self.core(node).is_none() {
                self.start(node);
            }
        }
        let find_flaw = |run: &Self| run.find_wrong_view(run.replicas.clone()).or_else(|| run.find_wrong_worker_view());
        self.expect(CONVERGED, CONVERGES_WITHIN, find_flaw)?;
        // Reports of the fault may still be under way.
        self.wait(Duration::from_secs(5))?;
        self.expect(CONVERGED, CONVERGES_WITHIN, find_flaw)?;
        self.affected.clear();
        Ok(())
    }

    /// Waits until the unaffected `observers` hold no affected node as alive.
    fn expect_detected(&mut self, observers: Range<usize>, limit: Duration) -> Outcome {
        self.expect(DETECTED, limit, |run| {
            let mut observers = observers.clone().filter(|by| !run.affected.contains(by));
            observers.find_map(|by| {
                let view = run.world.view(by)?;
                let seems_alive = |of: &&usize| match view.members.get(&name(**of)) {
                    Some(member) => member.life == Life::Alive,
                    None => view.is_bounded && run.workers.contains(of),
                };
                run.affected.iter().find(seems_alive).map(|of| format!("node {by} holds {of} as alive"))
            })
        })
    }

    /// Runs until `find_flaw` finds none.
    fn expect(
        &mut self,
        invariant: &'static str,
        limit: Duration,
        find_flaw: impl Fn(&Self) -> Option<String>,
    ) -> Outcome {
        let deadline = self.world.now + micros(limit);
        while let Some(flaw) = find_flaw(self) {
            if self.world.now >= deadline {
                return Err((invariant, format!("{flaw} after {limit:?}")));
            }
            self.step()?;
        }
        self.log(invariant);
        Ok(())
    }

    fn wait(&mut self, time: Duration) -> Outcome {
        let end = self.world.now + micros(time);
        while self.world.now < end {
            self.step()?;
        }
        Ok(())
    }

    /// Advances by [`STEP`], and checks the views that have changed.
    fn step(&mut self) -> Outcome {
        self.world.run_for(STEP);
        while let Some(by) = self.world.touched.pop().map(|node| node as usize) {
            self.world.places.get_mut(by).into_iter().for_each(|place| place.changed = false);
            let Some(view) = self.world.view(by) else { continue };
            if view.is_bounded && view.members.len() > self.replicas.end + MAX_SILENT_MEMBERS + 1 {
                return Err((BOUNDED, format!("worker {by} knows {} members", view.members.len())));
            }
            let dead = view.members.values().filter(|member| member.life == Life::Dead);
            let mut dead = dead.filter_map(|member| super::world::number(&member.node));
            let is_witness = self.replicas.contains(&by) && !self.affected.contains(&by);
            if let Some(of) = dead.find(|of| is_witness && !self.affected.contains(of)) {
                return Err((NO_FALSE_DEATH, format!("replica {by} holds {of} for dead")));
            }
        }
        Ok(())
    }

    /// A member that one of the `observers` does not hold as alive, with its metadata.
    fn find_wrong_view(&self, mut observers: Range<usize>) -> Option<String> {
        observers.find_map(|by| {
            let view = self.world.view(by)?;
            let is_right = |of: &usize| {
                let member = view.members.get(&name(*of)).filter(|one| one.life == Life::Alive && one.meta.version > 0);
                member.map(|member| member.generation) == self.world.places.get(*of).map(|place| place.generation)
            };
            let of = (0..self.workers.end).find(|of| !is_right(of))?;
            Some(format!("node {by} holds {of} as {:?}", view.members.get(&name(of)).map(|member| member.life)))
        })
    }

    /// A worker whose view is not exactly itself and the replicas, all alive.
    fn find_wrong_worker_view(&self) -> Option<String> {
        self.workers.clone().find_map(|by| {
            let view = self.world.view(by)?;
            let lives: Vec<_> = view.members.values().map(|member| (member.node.clone(), member.life)).collect();
            let expected: Vec<_> = self.replicas.clone().chain([by]).map(|node| (name(node), Life::Alive)).collect();
            (!view.is_bounded || lives != expected).then(|| format!("worker {by} has the view {lives:?}"))
        })
    }

    fn core(&self, node: usize) -> Option<&Membership> {
        self.world.places.get(node)?.core.as_ref()
    }

    fn start(&mut self, node: usize) {
        let seeds: Vec<usize> = (0..VOTERS).filter(|seed| *seed != node).collect();
        self.world.start(node, &[], &seeds);
    }

    fn kill(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            self.world.kill(node);
            self.affected.insert(node);
        }
    }

    fn log(&mut self, event: &str) {
        let datagrams: u64 = self.world.places.iter().map(|place| place.datagrams).sum();
        let _ = writeln!(self.trace, "{:>8} ms {datagrams:>8} datagrams  {event}", self.world.now / 1_000);
    }
}
