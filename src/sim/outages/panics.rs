//! An injected panic in every named task, one after another.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::IndexedRandom as _;

use super::driver::{AVAILABLE, OutageDriver};
use crate::cluster::site::Site;
use crate::mesh::net::Slot;
use crate::reached;
use shoal_world::task::{RestartBackoff, TaskReport, TaskState};

/// A task that panics is restarted, or its node process exits and is restarted.
const SUPERVISED: &str = "INV-O4 panics-are-supervised";

/// Makes each task panic on one of the nodes that run it.
pub fn every_task(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let before = driver.unfenced_containers();
    for name in hosts_by_task(driver).into_keys() {
        // An earlier panic may have moved a controller, or ended a task together with its parent.
        let hosts = hosts_by_task(driver).remove(&name).unwrap_or_default();
        if let Some(slot) = hosts.choose(&mut driver.rng) {
            inject(driver, *slot, &name)?;
        }
    }
    driver.expect_writes(Duration::from_secs(15))?;
    driver.expect_survivors(&before)
}

fn inject(driver: &mut OutageDriver<'_>, slot: Slot, name: &str) -> Result<(), String> {
    driver.fleet.shared.trace.note(format!("task {name} panics on n{slot}"));
    driver.fleet.shared.met(reached::PANICS, slot);
    let site = driver.site(slot)?;
    let (life, restarts) = (site.life, report(site, name).map_or(0, |task| task.restarts));
    site.panic_injected = site.process.as_ref().is_some_and(|process| process.tasks.inject_panic(name));
    let deadline = driver.now() + 2 * RestartBackoff::MAX;
    driver.expect_by(deadline, SUPERVISED, &format!("task {name} or its process restarts"), |fleet| {
        let is_restarted = |task: TaskReport| task.restarts > restarts && task.state == TaskState::Running;
        fleet.sites.get(slot).is_some_and(|site| site.life > life || report(site, name).is_some_and(is_restarted))
    })?;
    let site = driver.site(slot)?;
    site.panic_injected = false;
    if site.life == life {
        return driver.wait(Duration::from_millis(300));
    }
    driver.expect_by(deadline, AVAILABLE, "the node starts", |fleet| {
        fleet.sites.iter().all(|site| site.node().is_some())
    })?;
    driver.wait(Duration::from_secs(5))
}

fn hosts_by_task(driver: &OutageDriver<'_>) -> BTreeMap<String, Vec<Slot>> {
    let mut hosts: BTreeMap<String, Vec<Slot>> = BTreeMap::new();
    for site in &driver.fleet.sites {
        reports(site).into_iter().for_each(|task| hosts.entry(task.name).or_default().push(site.slot));
    }
    hosts
}

fn report(site: &Site, name: &str) -> Option<TaskReport> {
    reports(site).into_iter().find(|task| task.name == name)
}

fn reports(site: &Site) -> Vec<TaskReport> {
    // A report reads the clock of the process's runtime.
    site.process.as_ref().map_or_default(|process| process.machine.inside(|| process.tasks.report()))
}
