//! `shoal chaos run`: a cluster of real processes under load while things go wrong, judged from outside.
//!
//! The core is pure: `scenario` is what a run does, `schedule` when, `history` what clients saw, `check` whether a correct
//! cluster may have shown it, `figures` and `report` what a reader gets. Around it: `test_bed` the networks and directories,
//! `machine` a node's process, `cluster` all of them, `node_api` a node's API, `load` the clients, `faults` what goes wrong,
//! `damage` what becomes of disks, `deletions` a user who deletes what the cluster needs, `impostor` who has a node's identity, `processes` all that runs of a node, `ending` the last look, `recorder` writes the history.
//! `workloads` runs applications and their clients, and `slow_disk` delays syncs.
//! `operator` runs the scenarios whose steps come from a seed.

mod check;
mod cluster;
mod damage;
mod deletions;
mod ending;
mod faults;
mod figures;
mod history;
mod impostor;
mod load;
mod machine;
mod node_api;
mod operator;
mod processes;
mod recorder;
mod report;
mod scenario;
mod schedule;
mod slow_disk;
mod test_bed;
mod workloads;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};

use cluster::Cluster;
use faults::Faults;
use load::{Clients, LoadContext};
use recorder::Recorder;
use report::{Report, page, table};
use scenario::{Act, Scenario};
use shoal_cli::arguments::chaos::{ChaosCommand, ChaosFlags, ChaosRunFlags};
use shoal_cli::client;
use shoal_cli::failure::{FAILED, Failure};
use shoal_world::clock::{Clock, SystemClock};
use test_bed::TestBed;
use workloads::DeployedWorkloads;

/// Largest scenario file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Runs a scenario; 0 where every check holds.
pub fn run(flags: &ChaosFlags) -> Result<ExitCode, Failure> {
    let ChaosCommand::Run(flags) = &flags.command;
    let scenario = read(flags)?;
    preflight(flags)?;
    check_inputs(&scenario, flags)?;
    let dir =
        flags.data.clone().unwrap_or_else(|| std::env::temp_dir().join(format!("shoal-chaos-{}", std::process::id())));
    if let Some(wanted) = &scenario.operator {
        let report = on_the_ground(&scenario, dir, |ground| operator::run(&scenario, wanted, ground, flags))?;
        let _ = std::io::stdout().write_all(table::checks(&report.checks).as_bytes());
        write(flags.json.as_deref(), || Ok(serde_json::to_string_pretty(&report)? + "\n"))?;
        return Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::from(FAILED) });
    }
    let (began, history) = on_the_ground(&scenario, dir, |ground| drive(&scenario, ground, flags))?;
    let report = Report::of(&scenario, began, &history);
    // Nobody may be reading any more; the files and the exit code are still wanted.
    let _ = std::io::stdout().write_all(table::render(&report).as_bytes());
    write(flags.json.as_deref(), || Ok(serde_json::to_string_pretty(&report)? + "\n"))?;
    write(flags.html.as_deref(), || Ok(page::render(&report)))?;
    Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
}

fn read(flags: &ChaosRunFlags) -> Result<Scenario, Failure> {
    let name = flags.file.display().to_string();
    let tell = |failure: Failure| failure.context(&name);
    let bytes = std::fs::metadata(&flags.file).map_err(|error| tell(error.into()))?.len();
    if bytes > MAX_FILE_BYTES {
        return Err(tell(Failure::new(format!("the scenario file is too large ({bytes} bytes)"))));
    }
    let text = shoal_world::text_file::read(&flags.file).map_err(|error| tell(error.into()))?;
    let mut scenario = Scenario::parse(&text).map_err(tell)?;
    scenario.nodes = flags.nodes.unwrap_or(scenario.nodes);
    if let Some(duration) = flags.duration {
        let before = scenario.fault.len();
        scenario.duration = duration;
        scenario.fault.retain(|fault| fault.end() <= duration);
        if scenario.fault.len() < before {
            eprintln!("skipping {} of {before} faults that end after {duration:?}", before - scenario.fault.len());
        }
    }
    scenario.check().map_err(|wrong| tell(Failure::new(wrong)))?;
    Ok(scenario)
}

/// What a run needs, before it makes anything.
fn preflight(flags: &ChaosRunFlags) -> Result<(), Failure> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new(
            "creating network namespaces and disks requires root: run `sudo shoal chaos run ...`",
        ));
    }
    for (program, argument) in [("ip", "-V"), ("nft", "-v")] {
        let outcome = Command::new(program).arg(argument).stdin(Stdio::null()).stdout(Stdio::null()).status();
        outcome.map_err(|error| {
            Failure::new(format!("cannot run `{program}` ({error}): `apt install iproute2 nftables`"))
        })?;
    }
    for file in [&flags.json, &flags.html].into_iter().flatten() {
        let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        if !parent.is_dir() {
            return Err(Failure::new(format!("cannot write {}: there is no such directory", file.display())));
        }
    }
    Ok(())
}

/// Checks the files and programs that this particular scenario needs.
fn check_inputs(scenario: &Scenario, flags: &ChaosRunFlags) -> Result<(), Failure> {
    if scenario.operator.is_none() && flags.seed.is_some() {
        return Err(Failure::usage("--seed needs a scenario with an [operator] table"));
    }
    if scenario.operator.is_some() && flags.html.is_some() {
        return Err(Failure::usage("a scenario with an [operator] table has no HTML report; use --json"));
    }
    let mut files = flags.image.iter().chain(&flags.node_binary).chain(&flags.old_binary);
    if let Some(missing) = files.find(|file| !file.is_file()) {
        return Err(Failure::new(format!("{} is not a file", missing.display())));
    }
    let database = scenario.workloads.as_ref().and_then(|workloads| workloads.database_image.as_ref());
    if let Some(image) = database.filter(|_| flags.image.is_empty()) {
        return Err(Failure::new(format!(
            "the scenario needs the image {image}: build an archive with `scripts/postgresql-image FILE` and pass \
             `--image FILE`"
        )));
    }
    if scenario.fault.iter().any(|fault| fault.act == Act::SlowDisk) {
        let outcome = Command::new("strace").arg("-V").stdin(Stdio::null()).stdout(Stdio::null()).status();
        outcome.map_err(|error| Failure::new(format!("slow-disk needs `strace` ({error}): `apt install strace`")))?;
    }
    Ok(())
}

/// Runs everything on a thread of its own, which alone stands in the network of the clients.
fn on_the_ground<T: Send, F: Future<Output = Result<T, Failure>>>(
    scenario: &Scenario,
    dir: PathBuf,
    work: impl FnOnce(TestBed) -> F + Send,
) -> Result<T, Failure> {
    let job = move || {
        let ground = TestBed::lay(scenario, dir)?;
        ground.enter()?;
        client::run(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            tokio::select! {
                outcome = work(ground) => outcome,
                _ = terminate.recv() => Err(interrupted()),
                _ = interrupt.recv() => Err(interrupted()),
            }
        })
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("chaos".into()).spawn_scoped(scope, job)?;
        thread.join().map_err(|_| Failure::new("the run panicked; its cluster was removed"))?
    })
}

fn interrupted() -> Failure {
    Failure::new("interrupted; the cluster was removed")
}

async fn drive(
    scenario: &Scenario,
    ground: TestBed,
    flags: &ChaosRunFlags,
) -> Result<(String, history::ChaosHistory), Failure> {
    eprintln!("{}: starting {} nodes", scenario.name, scenario.nodes);
    let nodes = ground.plots().to_vec();
    let mut cluster = Cluster::found(scenario, ground, flags).await?;
    let doors = cluster.doors(scenario.load.request_timeout).await?;
    load::make_namespace(&doors).await?;
    let workloads = match &scenario.workloads {
        Some(wanted) => Some(DeployedWorkloads::deploy(wanted, &doors, &nodes).await?),
        None => None,
    };
    let began = SystemClock.now();
    eprintln!("the cluster is ready; applying load for {:?}", scenario.duration);
    let shared = Arc::new(LoadContext { doors, recorder: Recorder::begin(), load: scenario.load.clone() });
    let mut clients = Clients::start(&shared, &nodes);
    let workload_clients = workloads.as_ref().map(|workloads| workloads.start_clients(&shared));
    let planned = schedule::faults(&scenario.fault);
    Faults::new(&mut cluster, &shared, &planned).run(scenario.duration).await;
    let ended = shared.recorder.now();
    shared.recorder.note(|history| history.load_ended = ended);
    clients.stop_writing().await;
    eprintln!("{:>7} ms  end of load; waiting for the cluster to heal and to converge", ended / 1000);
    ending::heal(&shared, &mut cluster, scenario.settle).await;
    ending::converge(&shared, scenario.settle).await;
    if let Some((workloads, clients)) = workloads.zip(workload_clients) {
        workloads.finish(&shared, clients, began, scenario.settle).await;
    }
    damage::mended(&shared, scenario.settle).await;
    let last = ending::write_last(&shared, scenario.settle).await;
    ending::list(&shared).await;
    clients.finish(last, scenario.settle).await;
    cluster.deaths().into_iter().for_each(|death| shared.recorder.death(death));
    if shared.recorder.is_full() {
        shared
            .recorder
            .note(|history| history.notes.push("the load ended early: the history reached its size limit".into()));
    }
    Ok((began.to_string(), shared.recorder.finish()))
}

fn write(path: Option<&Path>, text: impl FnOnce() -> Result<String, Failure>) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()?).map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
}
