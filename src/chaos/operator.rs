//! A scenario in which an operator works on a cluster while machines are lost and return.
//!
//! `plan` derives the steps from a seed. `actions`, `faults`, `rescue` and `steady` execute them on a `site`.
//! `clients` and `observe` record a `history`, which `check` judges.

mod actions;
mod check;
mod clients;
mod faults;
mod history;
mod manifests;
mod observe;
mod plan;
mod rescue;
mod site;
mod steady;

use std::path::Path;

use serde::Serialize;
use tokio::time::timeout;

use crate::check::Verdict;
use crate::cluster::Cluster;
use crate::scenario::{Operator, Scenario};
use crate::test_bed::TestBed;
use history::StepRecord;
use plan::OperatorStep;
use shoal_cli::arguments::chaos::ChaosRunFlags;
use shoal_cli::failure::Failure;
use shoal_world::clock::{Clock as _, SystemClock};
use site::{OperatedCluster, ensure};

#[derive(Serialize)]
pub struct OperatorReport {
    pub seed: u64,
    pub passed: bool,
    /// The steps that ran.
    pub steps: Vec<String>,
    pub checks: Vec<Verdict>,
}

/// Runs the steps of a seed, up to the first that fails or after which a check is violated.
pub async fn run(
    scenario: &Scenario,
    operator: &Operator,
    test_bed: TestBed,
    flags: &ChaosRunFlags,
) -> Result<OperatorReport, Failure> {
    let seed = flags.seed.unwrap_or(1);
    let mut steps = plan::steps(seed, operator.episodes);
    // A cluster with the old release makes no copies.
    steps.retain(|step| {
        flags.old_binary.is_none() || !matches!(step, OperatorStep::AwaitCopy | OperatorStep::Rescue(_))
    });
    eprintln!("{}, seed {seed}: {steps:?}", scenario.name);
    let default_logs = std::env::temp_dir().join(format!("shoal-chaos-{}-logs", std::process::id()));
    let logs = flags.logs.clone().unwrap_or(default_logs);
    let with_logs = ChaosRunFlags { logs: Some(logs.clone()), ..flags.clone() };
    let mut site =
        OperatedCluster::new(Cluster::found(scenario, test_bed, &with_logs).await?, scenario, operator.notice).await?;
    site.log(&format!("the cluster is ready at {}", SystemClock.now()));
    let mut checks = Vec::new();
    for step in steps {
        site.log(&format!("{step:?}"));
        let remaining = scenario.duration.saturating_sub(site.now());
        let error = match timeout(remaining, Box::pin(execute(&mut site, step))).await {
            Ok(result) => result.err().map(|failure| failure.message().to_owned()),
            Err(_) => Some(format!("the run took longer than {:?}", scenario.duration)),
        };
        site.history().steps.push(StepRecord { step: format!("{step:?}"), error });
        checks = check::all(&site.history(), operator.notice);
        if checks.iter().any(|check| check.breaches > 0) {
            // The run ends before some checks have had their turn.
            checks.retain(|check| check.examined > 0);
            break;
        }
    }
    let passed = checks.iter().all(Verdict::holds);
    if passed {
        site.log("passed");
        site.cluster.logs.clone_from(&flags.logs);
    } else {
        site.log(&format!("failed; the logs and the objects are saved in {}", logs.display()));
        save_objects(&site, &logs).await?;
    }
    let steps = site.history().steps.iter().map(|record| record.step.clone()).collect();
    Ok(OperatorReport { seed, passed, steps, checks })
}

async fn execute(site: &mut OperatedCluster, step: OperatorStep) -> Result<(), Failure> {
    let result = match step {
        OperatorStep::Deploy => steady::deploy(site).await,
        OperatorStep::Drain(subject) => actions::drain(site, subject).await,
        OperatorStep::Leave(subject) => actions::leave(site, subject).await,
        OperatorStep::OutOfService => actions::release_pods(site).await,
        OperatorStep::ForceLeave => actions::force_leave(site).await,
        OperatorStep::Join => actions::join(site).await,
        OperatorStep::Recover => actions::recover(site).await,
        OperatorStep::Backup => actions::backup(site).await,
        OperatorStep::Restore => actions::restore(site).await,
        OperatorStep::Demote(subject) => actions::demote(site, subject).await,
        OperatorStep::Promote => actions::promote(site).await,
        OperatorStep::Upgrade => actions::upgrade(site).await,
        OperatorStep::AwaitCopy => rescue::await_copy(site).await,
        OperatorStep::Rescue(kill) => rescue::rescue(site, kill).await,
        OperatorStep::PowerOff(subject) => faults::power_off(site, subject).await,
        OperatorStep::LoseQuorum(survivor) => faults::lose_quorum(site, survivor).await,
        OperatorStep::Cut(subject) => faults::cut(site, subject).await,
        OperatorStep::HangDisk(subject) => faults::hang_disk(site, subject, false).await,
        OperatorStep::HangDiskAndCut(subject) => faults::hang_disk(site, subject, true).await,
        OperatorStep::SwitchOn(network) => faults::switch_on(site, network).await,
        OperatorStep::Reconnect => faults::reconnect(site).await,
        OperatorStep::Settle => steady::settle(site).await,
        OperatorStep::Scale => steady::scale(site).await,
    };
    let deaths = site.cluster.deaths();
    ensure(deaths.is_empty(), &deaths.join("\n")).and(result)
}

async fn save_objects(site: &OperatedCluster, directory: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(directory)?;
    for resource in ["nodes", "pods", "persistentvolumes", "events"] {
        if let Ok(list) = site.get(&format!("/api/v1/{resource}")).await {
            std::fs::write(directory.join(format!("{resource}.json")), list.to_string())?;
        }
    }
    Ok(())
}
