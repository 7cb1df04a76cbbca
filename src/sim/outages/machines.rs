//! Outages of machines: power, disks and wall clocks.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::driver::{AVAILABLE, Containers, OutageDriver, PODS_STAY, TIMELY, leader, web_pods};
use super::network::{heal, isolate};
use super::restore::on_node;
use crate::cluster::fleet::Fleet;
use crate::cluster::site::{Site, usual};
use crate::mesh::net::Slot;
use crate::nodes::users::{NAMESPACE, UNFENCED_SET, WEB, WEB_REPLICAS};
use crate::{home, reached};
use shoal_world::disk::sim::Faults;

/// From the death of a machine until every other node stops routing to its pods: "about 1 s".
const WITHDRAWN_WITHIN: Duration = Duration::from_millis(1_500);
/// From the death of a machine until its Node is not Ready.
const NOT_READY_WITHIN: Duration = Duration::from_secs(3);
/// From the death of a machine until its Deployment pods run elsewhere.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Duration of every sync of a slow disk.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// Duration of a sync that hangs.
const HUNG_SYNC: Duration = Duration::from_secs(20);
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

/// A machine dies, and an administrator releases its StatefulSet pod. The machine then boots without a network, and
/// with a store in which the pod is still its own.
pub fn boots_without_contact(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let mut before = driver.unfenced_containers();
    let stateful: Vec<_> = before.iter().filter(|(_, _, pod)| pod.starts_with(UNFENCED_SET)).cloned().collect();
    let (victim, _, name) = stateful.choose(&mut driver.rng).cloned().ok_or("no StatefulSet pod runs")?;
    // The taint would also delete the bare pod, which later outages need.
    let has_bare_pod = before.iter().any(|(slot, _, pod)| *slot == victim && pod == "bare");
    let uses_taint = !has_bare_pod && driver.rng.random_bool(0.75);
    before.retain(|(slot, ..)| *slot != victim);
    let survivor = (victim + 1) % driver.slots().end;
    driver.fleet.lose_power(victim);
    driver.wait(NOT_READY_WITHIN)?;
    if uses_taint {
        let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
        set_taints(driver, survivor, victim, taints)?;
    } else {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}?gracePeriodSeconds=0");
        on_node(driver, survivor, |service| async move {
            let response = home::client(service).delete(&path, Value::Null).await;
            response.done().then_some(()).ok_or_else(|| format!("{AVAILABLE}: {response:?}"))
        })?;
    }
    driver.expect_by(driver.now() + REPLACED_WITHIN, TIMELY, "the released pod runs elsewhere", |fleet| {
        fleet.pod_audit.containers().any(|(_, _, pod)| pod.name == name)
    })?;
    isolate(driver, victim);
    driver.fleet.boot(victim)?;
    driver.wait(Duration::from_secs(20))?;
    if uses_taint {
        set_taints(driver, survivor, victim, Value::Null)?;
    }
    heal(driver);
    driver.expect_survivors(&before)
}

/// The syncs of the leader's disk hang, while its process and its network work.
pub fn disk_hangs(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let before = driver.unfenced_containers();
    let victim = driver.leader()?;
    let since = driver.now();
    driver.site(victim)?.set_faults(Faults { sync_takes: (HUNG_SYNC, HUNG_SYNC), ..usual() });
    driver.expect_by(since + HUNG_SYNC, AVAILABLE, "a write succeeds without that disk", |fleet| {
        fleet.shared.history.lock().api_patches.last().is_some_and(|patch| patch.sent > since + SLOW_SYNC)
    })?;
    driver.wait((since + HUNG_SYNC).saturating_sub(driver.now()))?;
    driver.site(victim)?.set_faults(usual());
    driver.expect_survivors(&before)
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
    driver.expect_endpoints()?;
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

/// Replaces the taints of the node on `slot`, through the API of `via`.
fn set_taints(driver: &mut OutageDriver<'_>, via: Slot, slot: Slot, taints: Value) -> Result<(), String> {
    driver.fleet.shared.trace.note(format!("n{slot} gets the taints {taints}"));
    on_node(driver, via, |service| async move {
        let path = format!("/api/v1/nodes/n{slot}");
        let response = home::client(service).patch(&path, json!({"spec": {"taints": taints}})).await;
        response.done().then_some(()).ok_or_else(|| format!("{AVAILABLE}: {response:?}"))
    })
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
