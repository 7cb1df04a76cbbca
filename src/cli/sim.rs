//! `shoal sim`: one simulated run, from a seed to a verdict.

#![allow(clippy::disallowed_methods, reason = "says how long a run took, and decides nothing")]

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use super::arguments::{Scenario, SimFlags};
use super::failure::Failure;
use super::logging;
use shoal_mesh::mutant as mesh_mutant;
use shoal_sim::autoscaling;
use shoal_sim::cluster::run::{self as cluster, ClusterOptions};
use shoal_sim::controllers::{self, faults};
use shoal_sim::devices;
use shoal_sim::encryption;
use shoal_sim::gossip;
use shoal_sim::mesh::run::{self as mesh, MeshOptions};
use shoal_sim::outages::{self, OutageScenario};
use shoal_sim::pushed_images;
use shoal_sim::run::{Options, Summary, run as simulate};
use shoal_sim::storage::{self, StorageScenario};
use shoal_store::mutant::{CLUSTER_MUTANTS, MUTANTS, NODE_MUTANTS, WORKER_MUTANTS};
use shoal_world::entropy::{Entropy, SystemEntropy};

/// Lines of the trace of gossip that a failure prints.
const GOSSIP_TAIL: usize = 40;

/// Runs a seed; 0 where every invariant held.
pub fn run(flags: &SimFlags) -> Result<ExitCode, Failure> {
    let seed = flags.seed.unwrap_or_else(fresh);
    flags.log.as_deref().map_or(Ok(()), logging::start_simulated)?;
    match flags.scenario {
        _ if flags.list_mutants => {
            list_mutants(flags.scenario);
            Ok(ExitCode::SUCCESS)
        }
        Scenario::Node => run_node(flags, seed),
        Scenario::Workloads => run_workloads(flags, seed),
        Scenario::Autoscaling => run_autoscaling(flags, seed),
        Scenario::Devices => run_devices(flags, seed),
        Scenario::Mesh => run_mesh(flags, seed),
        Scenario::Cluster | Scenario::Nodes | Scenario::Storage | Scenario::Workers | Scenario::Outages => {
            run_cluster(flags, seed)
        }
        Scenario::Upgrade => run_upgrade(flags, seed),
        Scenario::Undo => run_undo(flags, seed),
        Scenario::Move => run_move(flags, seed),
        Scenario::Images => run_images(flags, seed),
        Scenario::Encryption => run_encryption(flags, seed),
        Scenario::Gossip => run_gossip(flags, seed),
        Scenario::Large => run_large(flags, seed),
    }
}

fn list_mutants(scenario: Scenario) {
    let mutants = match scenario {
        Scenario::Node => &MUTANTS[..],
        Scenario::Autoscaling => return autoscaling::PLANTED_FAULTS.iter().for_each(|name| println!("{name}")),
        Scenario::Workloads => {
            let wrapped = faults::ALL.iter().map(|fault| &fault.name);
            return wrapped.chain(faults::IN_PRODUCT).for_each(|name| println!("{name}"));
        }
        Scenario::Devices => return devices::faults::ALL.iter().for_each(|fault| println!("{}", fault.name)),
        Scenario::Storage => return storage::faults::ALL.iter().for_each(|fault| println!("{}", fault.name)),
        Scenario::Outages => {
            let wrapped = outages::faults::ALL.iter().map(|fault| &fault.name);
            return wrapped.chain(outages::faults::IN_PRODUCT).for_each(|name| println!("{name}"));
        }
        Scenario::Undo => return shoal_sim::undo::faults::ALL.iter().for_each(|name| println!("{name}")),
        Scenario::Upgrade => return shoal_sim::upgrade::faults::ALL.iter().for_each(|name| println!("{name}")),
        Scenario::Move => return shoal_sim::volume_move::faults::ALL.iter().for_each(|name| println!("{name}")),
        Scenario::Images => return pushed_images::PLANTED_FAULTS.iter().for_each(|name| println!("{name}")),
        Scenario::Encryption => return encryption::PLANTED_FAULTS.iter().for_each(|name| println!("{name}")),
        Scenario::Cluster => CLUSTER_MUTANTS,
        Scenario::Nodes => NODE_MUTANTS,
        Scenario::Workers => WORKER_MUTANTS,
        Scenario::Mesh | Scenario::Gossip | Scenario::Large => mesh_mutant::MUTANTS,
    };
    mutants.iter().for_each(|(name, _)| println!("{name}"));
}

fn run_node(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let options = Options { seed, minutes: flags.minutes };
    let (outcome, trace) = simulate(options);
    keep(flags.trace.as_deref(), trace)?;
    match outcome {
        Ok(Summary { lives, writes, events, objects }) => {
            println!(
                "seed {seed}: {} min, {lives} process starts, {writes} writes, {events} watch events, {objects} objects at the end; all invariants hold",
                options.minutes
            );
            Ok(ExitCode::SUCCESS)
        }
        Err(breach) => Err(failure(seed, &breach.what, &breach.tail, &format!("--minutes {}", options.minutes))),
    }
}

fn run_workloads(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let minutes = flags.minutes;
    let (outcome, trace) = controllers::run(Options { seed, minutes }, planted(faults::ALL));
    keep(flags.trace.as_deref(), trace)?;
    let replay = format!("--scenario workloads --minutes {minutes}");
    let said = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, &replay))?;
    println!("seed {seed}: workloads, {minutes} min, {said}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_autoscaling(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let minutes = flags.minutes;
    let (outcome, trace) = autoscaling::run(Options { seed, minutes });
    keep(flags.trace.as_deref(), trace)?;
    let replay = format!("--scenario autoscaling --minutes {minutes}");
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, &replay))?;
    println!("seed {seed}: autoscaling, {minutes} min, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_devices(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let minutes = flags.minutes;
    let (outcome, trace) = devices::run(Options { seed, minutes }, planted(devices::faults::ALL));
    keep(flags.trace.as_deref(), trace)?;
    let replay = format!("--scenario devices --minutes {minutes}");
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, &replay))?;
    println!("seed {seed}: devices, {minutes} min, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_undo(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = shoal_sim::undo::run(seed);
    keep(flags.trace.as_deref(), trace)?;
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, "--scenario undo"))?;
    println!("seed {seed}: undo, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_upgrade(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = shoal_sim::upgrade::run(seed);
    keep(flags.trace.as_deref(), trace)?;
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, "--scenario upgrade"))?;
    println!("seed {seed}: upgrade, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_move(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = shoal_sim::volume_move::run(seed);
    keep(flags.trace.as_deref(), trace)?;
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, "--scenario move"))?;
    println!("seed {seed}: move, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_images(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = pushed_images::run(seed);
    keep(flags.trace.as_deref(), trace)?;
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, "--scenario images"))?;
    println!("seed {seed}: images, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_encryption(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = encryption::run(seed);
    keep(flags.trace.as_deref(), trace)?;
    let summary = outcome.map_err(|breach| failure(seed, &breach.what, &breach.tail, "--scenario encryption"))?;
    println!("seed {seed}: encryption, {summary}; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn run_mesh(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let nodes = flags.nodes.and_then(|nodes| usize::try_from(nodes).ok());
    let (outcome, trace) = mesh::run(MeshOptions { seed, nodes, minutes: flags.minutes });
    keep(flags.trace.as_deref(), trace)?;
    let minutes = flags.minutes;
    match outcome {
        Ok(mesh::MeshSummary { nodes, lives, calls, answered, watches, sights, net }) => {
            println!(
                "seed {seed}: mesh of {nodes}, {minutes} min, {lives} process starts, {answered} of {calls} calls answered, {watches} watches ended, {sights} membership changes, {} connections, {} of {} datagrams lost; all invariants hold",
                net.connections, net.dropped, net.datagrams
            );
            Ok(ExitCode::SUCCESS)
        }
        Err(breach) => {
            let size = flags.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
            Err(failure(seed, &breach.what, &breach.tail, &format!("--scenario mesh{size} --minutes {minutes}")))
        }
    }
}

fn run_cluster(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let nodes = flags.nodes.and_then(|nodes| usize::try_from(nodes).ok());
    let minutes = flags.minutes;
    let started = Instant::now();
    let (name, whole, storage) = match flags.scenario {
        Scenario::Storage => ("storage", true, Some(StorageScenario { planted: planted(storage::faults::ALL) })),
        Scenario::Nodes => ("nodes", true, None),
        Scenario::Workers => ("workers", true, None),
        Scenario::Outages => ("outages", true, None),
        _ => ("cluster", false, None),
    };
    let workers = if matches!(flags.scenario, Scenario::Workers) { flags.workers.into() } else { 0 };
    let outages = (name == "outages").then(|| OutageScenario { planted: planted(outages::faults::ALL) });
    let (outcome, trace) = cluster::run(ClusterOptions { seed, nodes, workers, minutes, whole, storage, outages });
    let took = started.elapsed();
    keep(flags.trace.as_deref(), trace)?;
    match outcome {
        Ok(said) => {
            println!(
                "seed {seed}: {name} of {}, {minutes} min, {} faults, {} process starts, {} replicas, {} leader terms, {} entries, {} of {} operations with a known result, {} watch events, {} keys too complex to check, {:.0} x real time, met {}; all invariants hold",
                said.nodes,
                said.faults,
                said.lives,
                said.replicas,
                said.reigns,
                said.entries,
                said.known,
                said.operations,
                said.events,
                said.tangled,
                said.simulated.as_secs_f64() / took.as_secs_f64().max(0.001),
                said.reached
            );
            Ok(ExitCode::SUCCESS)
        }
        Err(breach) => {
            let size = flags.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
            let size = if workers > 0 { format!("{size} --workers {workers}") } else { size };
            Err(failure(seed, &breach.what, &breach.tail, &format!("--scenario {name}{size} --minutes {minutes}")))
        }
    }
}

/// The length of a run and its size are the seed's here.
fn run_gossip(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = gossip::run_and_trace(seed);
    let tail: Vec<&str> = trace.lines().rev().take(GOSSIP_TAIL).collect();
    let tail = tail.into_iter().rev().collect::<Vec<_>>().join("\n");
    keep(flags.trace.as_deref(), trace)?;
    match outcome {
        Ok(gossip::Report { nodes, faults, sightings }) => {
            println!(
                "seed {seed}: gossip of {nodes}, {faults} faults, {sightings} membership changes; all invariants hold"
            );
            Ok(ExitCode::SUCCESS)
        }
        Err(broken) => {
            let what = format!("{}: {}", broken.invariant, broken.what);
            Err(failure(seed, &what, &tail, "--scenario gossip"))
        }
    }
}

fn run_large(flags: &SimFlags, seed: u64) -> Result<ExitCode, Failure> {
    let (outcome, trace) = gossip::large::run(seed);
    keep(flags.trace.as_deref(), trace.clone())?;
    let describe = |broken: gossip::Violation| format!("{}: {}", broken.invariant, broken.what);
    let nodes = outcome.map_err(|broken| failure(seed, &describe(broken), &trace, "--scenario large"))?;
    println!("seed {seed}: bounded views of {nodes} nodes; all invariants hold");
    Ok(ExitCode::SUCCESS)
}

fn planted(all: &[faults::PlantedFault]) -> Option<&faults::PlantedFault> {
    let asked = std::env::var("SHOAL_MUTANT").ok()?;
    all.iter().find(|fault| fault.name == asked)
}

fn keep(path: Option<&Path>, trace: String) -> Result<(), Failure> {
    path.map_or(Ok(()), |path| {
        std::fs::write(path, trace).map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
    })
}

fn failure(seed: u64, what: &str, tail: &str, flags: &str) -> Failure {
    Failure::new(format!(
        "seed {seed} broke {what}\n\nthe last steps:\n{tail}\n\nreplay: shoal sim --seed {seed} {flags} --trace trace.txt"
    ))
}

fn fresh() -> u64 {
    let mut bytes = [0; 4];
    SystemEntropy::new().fill(&mut bytes);
    u64::from(u32::from_le_bytes(bytes))
}
