//! Outages of machines: power, disks and wall clocks.

use std::time::Duration;

use rand::seq::IndexedRandom as _;

use super::driver::{AVAILABLE, Containers, OutageDriver, PODS_STAY, TIMELY, leader, web_pods};
use crate::cluster::fleet::Fleet;
use crate::cluster::site::{Site, usual};
use crate::mesh::net::Slot;
use crate::nodes::users::{WEB, WEB_REPLICAS};
use crate::reached;
use shoal_world::disk::sim::Faults;

/// From the death of a machine until every other node stops routing to its pods: "about 1 s".
const WITHDRAWN_WITHIN: Duration = Duration::from_millis(1_500);
/// From the death of a machine until its Node is not Ready.
const NOT_READY_WITHIN: Duration = Duration::from_secs(3);
/// From the death of a machine until its Deployment pods run elsewhere.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Duration of every sync of a slow disk.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// Offsets that a wall clock steps to. The largest exceeds every toleration and grace period.
const CLOCK_OFFSETS_SECONDS: [i64; 6] = [-3_600, -400, -20, 20, 400, 3_600];

/// A machine other than the leader's loses power.
pub fn follower_dies(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let leader = driver.leader()?;
    let with_web_pod = web_pods(driver.fleet).into_iter().find(|slot| *slot != leader);
    let victim = with_web_pod.map_or_else(|| driver.follower(), Ok)?;
    dies(driver, victim)
}

/// The leader's machine loses power.
pub fn leader_dies(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    dies(driver, driver.leader()?)
}

/// Every sync of every disk takes 1 s. Writes succeed, and a killed leader is replaced.
pub fn all_disks_slow(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, declarations) = (driver.unfenced_containers(), driver.fleet.pod_audit.declarations);
    let slow = Faults { sync_takes: (SLOW_SYNC, SLOW_SYNC), ..usual() };
    driver.fleet.sites.iter_mut().for_each(|site| site.set_faults(slow.clone()));
    driver.wait(Duration::from_secs(20))?;
    driver.expect_writes(Duration::from_secs(40))?;
    driver.expect_no_declaration(declarations)?;
    expect_leader(driver)?;
    let former = driver.leader()?;
    driver.fleet.kill(former);
    expect_leader(driver)?;
    driver.expect_writes(Duration::from_secs(40))?;
    driver.fleet.boot(former)?;
    driver.wait(Duration::from_secs(10))?;
    driver.fleet.sites.iter_mut().for_each(|site| site.set_faults(usual()));
    driver.expect_survivors(&before)
}

/// The wall clock of each machine steps in turn. The last step happens while a node is away within its restart grace.
pub fn clock_steps(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, declarations) = (driver.unfenced_containers(), driver.fleet.pod_audit.declarations);
    for slot in driver.slots() {
        let offset_seconds = CLOCK_OFFSETS_SECONDS.choose(&mut driver.rng).copied().unwrap_or_default();
        set_clock(driver, slot, offset_seconds)?;
        driver.wait(Duration::from_secs(8))?;
        driver.expect_writes(Duration::from_secs(5))?;
        set_clock(driver, slot, 0)?;
    }
    driver.expect_no_declaration(declarations)?;
    let away = driver.follower()?;
    driver.fleet.kill(away);
    driver.wait(Duration::from_secs(5))?;
    driver.slots().try_for_each(|slot| set_clock(driver, slot, 3_600))?;
    driver.wait(Duration::from_secs(15))?;
    driver.slots().try_for_each(|slot| set_clock(driver, slot, 0))?;
    driver.fleet.boot(away)?;
    driver.expect_survivors(&before)
}

/// Checks the failover times, and that only Deployment pods and fenced pods leave the dead machine.
fn dies(driver: &mut OutageDriver<'_>, victim: Slot) -> Result<(), String> {
    let (stranded, elsewhere): (Containers, Containers) =
        driver.unfenced_containers().into_iter().partition(|(slot, ..)| *slot == victim);
    let (node, died) = (format!("n{victim}"), driver.now());
    driver.fleet.lose_power(victim);
    driver.expect_by(died + WITHDRAWN_WITHIN, TIMELY, "traffic is withdrawn", |fleet| is_withdrawn(fleet, &node))?;
    driver.expect_by(died + NOT_READY_WITHIN, TIMELY, "the node is not Ready", |fleet| {
        fleet.pod_audit.declared.contains(&node)
    })?;
    driver.expect_by(died + REPLACED_WITHIN, TIMELY, "all Deployment pods run elsewhere", |fleet| {
        web_pods(fleet).len() >= WEB_REPLICAS
    })?;
    if stranded.iter().any(|(_, _, pod)| pod.starts_with(WEB)) {
        driver.fleet.shared.met(reached::REPLACED, victim);
    }
    driver.wait(Duration::from_secs(20))?;
    for (_, id, name) in stranded.into_iter().filter(|(_, _, name)| !name.starts_with(WEB)) {
        if driver.fleet.pod_audit.pods.get(&id.pod_uid).is_none_or(|pod| pod.deleted) {
            return Err(format!("{PODS_STAY}: pod {name} was deleted before its toleration of 300 s expired"));
        }
    }
    driver.fleet.boot(victim)?;
    driver.expect_survivors(&elsewhere)
}

/// Whether every running node excludes the pods of `node` from its Service rules.
fn is_withdrawn(fleet: &Fleet, node: &str) -> bool {
    let mut running = fleet.sites.iter().filter_map(Site::node);
    running.all(|handles| handles.cache.snapshot().doubted(node))
}

fn expect_leader(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let deadline = driver.now() + Duration::from_secs(30);
    driver.expect_by(deadline, AVAILABLE, "a leader is elected", |fleet| leader(fleet).is_some())
}

fn set_clock(driver: &mut OutageDriver<'_>, slot: Slot, offset_seconds: i64) -> Result<(), String> {
    driver.site(slot)?.clock.set_offset(offset_seconds * 1_000_000);
    driver.fleet.shared.trace.note(format!("the clock of n{slot} is off by {offset_seconds} s"));
    Ok(())
}
