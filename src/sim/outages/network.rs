//! Outages of the network: cuts and long distances.

use std::time::Duration;

use super::driver::{AVAILABLE, OutageDriver, TIMELY, leader};
use crate::mesh::net::Slot;
use crate::mesh::net::weather::{Sky, Weather};
use crate::nodes::users::{FENCED_SET, WEB};

/// One-way latency between regions: a round trip takes about 300 ms.
const BETWEEN_REGIONS: (Duration, Duration) = (Duration::from_millis(145), Duration::from_millis(155));
/// How many times the leader is isolated in one outage.
const ISOLATIONS: usize = 4;

/// Every link is cut for 30 s, as by the reboot of a switch.
pub fn all_links_cut(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let before = driver.unfenced_containers();
    driver.slots().for_each(|slot| isolate(driver, slot));
    driver.wait(Duration::from_secs(30))?;
    heal(driver);
    driver.expect_writes(Duration::from_secs(20))?;
    driver.expect_survivors(&before)
}

/// The leader is isolated for a few seconds, and returns with the suspicions that it formed meanwhile.
pub fn leader_isolated(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let mut before = driver.unfenced_containers();
    // The isolated node may be declared dead, and then loses the pods of the Deployment.
    before.retain(|(_, _, pod)| !pod.starts_with(WEB));
    for _ in 0..ISOLATIONS {
        isolate(driver, driver.leader()?);
        driver.wait_random(2_000..5_000)?;
        heal(driver);
        driver.expect_survivors(&before)?;
    }
    Ok(())
}

/// The node of a fenced `StatefulSet` pod is isolated for 30 s. That pod moves; the unfenced ones stay.
pub fn fenced_pod_isolated(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let mut before = driver.unfenced_containers();
    let fenced = driver.fleet.pod_audit.containers().find(|(_, _, pod)| pod.name.starts_with(FENCED_SET));
    let (victim, name) = fenced.map(|(slot, _, pod)| (slot, pod.name.clone())).ok_or("no fenced pod runs")?;
    before.retain(|(slot, _, pod)| *slot != victim || !pod.starts_with(WEB));
    isolate(driver, victim);
    let cut = driver.now();
    driver.expect_by(cut + Duration::from_secs(15), TIMELY, "the fenced pod runs on another node", |fleet| {
        fleet.pod_audit.containers().any(|(slot, _, pod)| slot != victim && pod.name == name)
    })?;
    driver.wait((cut + Duration::from_secs(30)).saturating_sub(driver.now()))?;
    heal(driver);
    driver.expect_survivors(&before)
}

/// All nodes are 300 ms apart. The leader is stable, writes succeed, and a killed leader is replaced.
pub fn three_regions(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let (before, declarations) = (driver.unfenced_containers(), driver.fleet.pod_audit.declarations);
    let elections = |driver: &OutageDriver<'_>| driver.fleet.shared.history.lock().reigns.len();
    let elected = elections(driver);
    driver.fleet.net.sky(|sky| sky.usual = Weather { latency: BETWEEN_REGIONS, ..Weather::CALM });
    for _ in 0..4 {
        driver.wait(Duration::from_secs(5))?;
        driver.expect_writes(Duration::from_secs(15))?;
    }
    if elections(driver) != elected {
        return Err(format!("{AVAILABLE}: the leader changed without a failure"));
    }
    driver.expect_no_declaration(declarations)?;
    let former = driver.leader()?;
    driver.fleet.kill(former);
    let deadline = driver.now() + Duration::from_secs(10);
    driver.expect_by(deadline, AVAILABLE, "another leader is elected", |fleet| leader(fleet).is_some())?;
    driver.expect_writes(Duration::from_secs(15))?;
    driver.fleet.boot(former)?;
    driver.expect_writes(Duration::from_secs(30))?;
    driver.expect_survivors(&before)?;
    heal(driver);
    Ok(())
}

/// Cuts every link of a machine in both directions.
pub fn isolate(driver: &OutageDriver<'_>, slot: Slot) {
    let others = driver.slots().filter(|other| *other != slot);
    driver.fleet.net.sky(|sky| sky.cuts.extend(others.flat_map(|other| [(slot, other), (other, slot)])));
    driver.fleet.shared.trace.note(format!("n{slot} is isolated"));
}

/// Restores every link.
pub fn heal(driver: &OutageDriver<'_>) {
    driver.fleet.net.sky(Sky::heal);
    driver.fleet.shared.trace.note("the network heals");
}
