//! Outages of the node process alone: its machine, its containers and its edge process keep running.

use std::time::Duration;

use rand::RngExt as _;

use super::driver::{AVAILABLE, OutageDriver, TIMELY};
use super::network::{heal, isolate};
use crate::cluster::fleet::Fleet;
use crate::cluster::history::Content;
use crate::cluster::site::usual;
use crate::mesh::net::Slot;
use crate::nodes::users::WEB;
use shoal_world::disk::sim::Faults;

/// How long a node process is away. Far longer than the toleration of Deployment pods, and shorter than the restart grace.
const AWAY_FOR: Duration = Duration::from_secs(60);
/// How many state transfers in a row are interrupted.
const INTERRUPTIONS: usize = 3;

/// The process of a random node is killed and restarts a minute later.
pub fn killed(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, victim) = (driver.unfenced_containers(), driver.rng.random_range(driver.slots()));
    driver.fleet.kill(victim);
    expect_grace(driver, victim)?;
    driver.fleet.boot(victim)?;
    driver.expect_survivors(&before)
}

/// The process of a random node is stopped and continues a minute later.
pub fn stopped(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, victim) = (driver.unfenced_containers(), driver.rng.random_range(driver.slots()));
    driver.site(victim)?.frozen = true;
    driver.fleet.net.freeze(victim, true);
    expect_grace(driver, victim)?;
    let now = driver.now();
    driver.fleet.net.freeze(victim, false);
    driver.site(victim)?.go_on(now);
    driver.expect_survivors(&before)
}

/// All node processes but one are killed for two minutes, and restart one after another.
pub fn quorum_lost(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, survivor) = (driver.unfenced_containers(), driver.rng.random_range(driver.slots()));
    driver.slots().filter(|slot| *slot != survivor).for_each(|slot| driver.fleet.kill(slot));
    driver.wait(2 * AWAY_FOR)?;
    for slot in driver.slots() {
        driver.fleet.boot(slot)?;
        driver.wait_random(0..10_000)?;
    }
    driver.expect_survivors(&before)
}

/// A replica is replaced by an empty one, and its process is killed repeatedly while it receives the leader's snapshot.
/// Each time, the node starts next to running containers with a store that lacks their pods.
pub fn transfer_interrupted(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let deadline = driver.now() + Duration::from_secs(180);
    driver.expect_by(deadline, AVAILABLE, "the log is compacted", |fleet| {
        let history = fleet.shared.history.lock();
        history.log.values().rev().take(8).any(|entry| matches!(entry.content, Content::Compact(_)))
    })?;
    let (mut before, victim) = (driver.unfenced_containers(), driver.follower()?);
    // While it is isolated, the node is silent and may lose the pods of the Deployment.
    before.retain(|(slot, _, pod)| *slot != victim || !pod.starts_with(WEB));
    driver.storm.replace(driver.fleet, victim);
    let raft_id = driver.fleet.replicas;
    let sync = Duration::from_millis(300);
    driver.site(victim)?.set_faults(Faults { sync_takes: (sync, sync), ..usual() });
    driver.fleet.boot(victim)?;
    for interruption in 0..INTERRUPTIONS {
        let deadline = driver.now() + Duration::from_secs(60);
        let is_receiving = |fleet: &Fleet| fleet.shared.transfers.lock().contains(&raft_id);
        driver.expect_by(deadline, AVAILABLE, "the new replica is sent a snapshot", |fleet| {
            // A later restart may find that the interrupted transfer was already durable.
            is_receiving(fleet) || (interruption > 0 && fleet.is_whole())
        })?;
        driver.wait_random(5..300)?;
        driver.fleet.kill(victim);
        driver.wait_random(100..2_000)?;
        isolate(driver, victim);
        driver.fleet.boot(victim)?;
        // Long enough that the node gives up waiting for the leader and starts with what it has.
        driver.wait(Duration::from_secs(4))?;
        heal(driver);
    }
    driver.site(victim)?.set_faults(usual());
    driver.expect_survivors(&before)
}

/// The node becomes not Ready, and the cluster keeps working without it.
fn expect_grace(driver: &mut OutageDriver<'_>, victim: Slot) -> Result<(), String> {
    let (node, since) = (format!("n{victim}"), driver.now());
    driver.expect_by(since + Duration::from_secs(5), TIMELY, "the node is not Ready", |fleet| {
        fleet.pod_audit.not_ready.contains(&node)
    })?;
    driver.expect_writes(Duration::from_secs(15))?;
    driver.wait((since + AWAY_FOR).saturating_sub(driver.now()))
}
