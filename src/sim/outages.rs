//! The scenario `outages`: whole nodes with a fixed workload go through one scripted outage at a time.
//!
//! The random faults of `nodes` overlap, so only safety can be checked there. Here each outage starts from a healthy
//! cluster, so it can also require availability, bounds in virtual time, and that no pod is replaced. All invariants of
//! `nodes` apply as well.
//!
//! `driver` advances time and checks expectations. `network`, `processes`, `machines`, `panics`, `restore` and `statuses` hold the outages. `faults` holds
//! the planted faults.

mod driver;
pub mod faults;
mod machines;
mod network;
mod panics;
mod processes;
mod restore;
mod statuses;

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};

use self::driver::{AVAILABLE, OutageDriver};
use self::restore::on_node;
use crate::cluster::fleet::Fleet;
use crate::cluster::run::ClusterOptions;
use crate::cluster::storm::Storm;
use crate::controllers::faults::PlantedFault;
use crate::nodes::autoscalers;
use crate::{home, reached};
use shoal_world::entropy::Rng;

/// Selects this scenario for a run of whole nodes.
#[derive(Debug, Clone, Copy)]
pub struct OutageScenario {
    /// The fault planted in a controller, if any.
    pub planted: Option<&'static PlantedFault>,
}

/// Injects an outage, checks the cluster's response, and repairs the cause.
type Outage = fn(&mut OutageDriver<'_>) -> Result<(), String>;

/// Every outage, with its name in the statistics. Append new ones: fixed seeds select by position.
const OUTAGES: &[(&str, Outage)] = &[
    ("machines-dead", machines::follower_dies),
    ("leader-machines-dead", machines::leader_dies),
    ("node-processes-killed", processes::killed),
    ("node-processes-stopped", processes::stopped),
    ("quorums-lost", processes::quorum_lost),
    ("all-links-cut", network::all_links_cut),
    ("leaders-isolated", network::leader_isolated),
    ("fenced-pods-isolated", network::fenced_pod_isolated),
    ("three-regions", network::three_regions),
    ("all-disks-slow", machines::all_disks_slow),
    ("clock-steps", machines::clock_steps),
    ("state-transfers-interrupted", processes::transfer_interrupted),
    ("rounds-of-panics", panics::every_task),
    ("restores", restore::under_running_controllers),
    ("final-phases-written", statuses::final_phase_written),
    ("boots-without-contact", machines::boots_without_contact),
    ("disks-hung", machines::disk_hangs),
];

/// Random outages come from this many first entries, so that an appended outage changes no other seed's run.
const DRAWN: usize = 14;

/// A seed modulo this number selects the first outage; a remainder beyond the table selects one at random.
const SELECTOR: u64 = 20;

/// The events that this scenario counts.
pub fn names() -> Vec<&'static str> {
    OUTAGES.iter().map(|(name, _)| *name).chain([reached::PANICS, reached::REPLACED]).collect()
}

/// Runs one outage for each of `options.minutes`.
///
/// # Errors
/// The first expectation that failed.
pub fn run(fleet: &mut Fleet, storm: &mut Storm, options: &ClusterOptions) -> Result<(), String> {
    let mut driver = OutageDriver { fleet, storm, rng: Rng::seed_from_u64(options.seed ^ 0x6f75_7461_6765) };
    driver.expect_by(Duration::from_secs(30), AVAILABLE, "the nodes start", |fleet| {
        fleet.sites.iter().all(|site| site.node().is_some())
    })?;
    on_node(&mut driver, 0, |service| autoscalers::enable(home::client(service)))?;
    let mut selected = OUTAGES.get((options.seed % SELECTOR) as usize);
    for _ in 0..options.minutes {
        let drawn = OUTAGES.get(driver.rng.random_range(0..DRAWN));
        let Some((name, outage)) = selected.take().or(drawn) else { break };
        driver.wait_until_healthy()?;
        driver.fleet.shared.trace.note(format!("outage: {name}"));
        outage(&mut driver).map_err(|violation| format!("{violation} (outage {name})"))?;
        driver.storm.strikes += 1;
        driver.fleet.shared.met(name, 0);
    }
    Ok(())
}

/// Expects that the autoscalers still act after the outages.
///
/// # Errors
/// The first expectation that failed.
pub fn exercise_autoscalers(fleet: &mut Fleet, storm: &mut Storm) -> Result<(), String> {
    let mut driver = OutageDriver { rng: Rng::seed_from_u64(fleet.seed), fleet, storm };
    on_node(&mut driver, 0, |service| autoscalers::exercise(home::client(service)))
}
