//! Offers CDI devices as extended resources, ends grace periods, and passes changes on to the Node and the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use ractor::ActorRef;
use tokio::time::{interval, sleep};

use super::{DeviceServices, NodeDevices};
use crate::agent::message::Message;
use crate::agent::pod::message::PodMessage;
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, Quantity};
use shoal_plan::devices::inventory::DeviceSource;
use shoal_plan::devices::offers::{KindOffer, OfferContext, distinct_devices};
use shoal_plan::devices::{PoolDevice, requested_by};
use shoal_world::task::spawn_blocking;
use shoal_world::tick;

/// The interval at which the CDI directories are read. Without CDI files, that is two failed system calls.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each change, so that a plugin that floods the node causes few writes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// The events of one scan. Further problems are reported by later scans.
const MAX_EVENTS: usize = 8;
/// The directories of drivers that are considered.
const MAX_DRIVERS: usize = 1_024;

/// The reason and message of an event.
type Problem = (&'static str, String);

/// The result of reading the CDI directories.
#[derive(Default)]
struct CdiScan {
    offered: BTreeMap<String, BTreeMap<String, PoolDevice>>,
    problems: BTreeSet<Problem>,
}

/// Reports each problem once, and only if two scans in a row find it: a file may be half written.
#[derive(Default)]
struct ProblemLog {
    previous: BTreeSet<Problem>,
    reported: BTreeSet<Problem>,
}

/// Runs until the agent ends.
pub async fn run(parts: DeviceServices, agent: ActorRef<Message>) {
    let mut changes = parts.devices.changes.subscribe();
    changes.mark_changed();
    let mut timer = interval(SCAN_INTERVAL);
    let mut log = ProblemLog::default();
    loop {
        tokio::select! {
            _ = timer.tick() => {
                timer.reset_at(tick::deadline(SCAN_INTERVAL, tick::STEP));
                let problems = offer_cdi_devices(&parts).await;
                log.report(&parts, problems).await;
                expire(&parts, &agent).await;
            }
            _ = changes.changed() => {
                publish(&parts, &agent).await;
                sleep(CHANGE_INTERVAL).await;
            }
        }
    }
}

/// Updates the checkpoint and the Node, and lets pods update their status and retry.
async fn publish(parts: &DeviceServices, agent: &ActorRef<Message>) {
    if let Err(error) = parts.devices.save().await {
        parts.warn("FailedDeviceCheckpoint", error).await;
    }
    let _ = agent.cast(Message::SyncNode);
    let pods = ractor::call!(agent, Message::Supervised).unwrap_or_default();
    for (pod, supervisor) in pods {
        if requests(&pod, |_| true) {
            let _ = supervisor.cast(PodMessage::DevicesChanged);
        }
    }
}

async fn offer_cdi_devices(parts: &DeviceServices) -> BTreeSet<Problem> {
    let own = parts.clone();
    let Ok(CdiScan { offered, mut problems }) = spawn_blocking(move || scan(&own)).await else {
        return BTreeSet::new();
    };
    let mut inventory = parts.devices.inventory.lock();
    let mut has_changed = false;
    for resource in inventory.resources(DeviceSource::Cdi) {
        has_changed |=
            !offered.contains_key(&resource) && inventory.lose(&resource, DeviceSource::Cdi, parts.clock.now());
    }
    for (kind, devices) in offered {
        // A plugin may have registered during the scan.
        if inventory.source(&kind) != Some(DeviceSource::Plugin) {
            match inventory.update(&kind, DeviceSource::Cdi, devices) {
                Ok(is_new) => has_changed |= is_new,
                Err(error) => drop(problems.insert(withheld(&kind, &error))),
            }
        }
    }
    if has_changed {
        parts.devices.notify();
    }
    let recovered = |damage| ("FailedDeviceCheckpoint", format!("{damage}; using the devices in the pods' statuses"));
    problems.extend(parts.devices.damage.as_ref().map(recovered));
    problems
}

/// It blocks.
fn scan(parts: &DeviceServices) -> CdiScan {
    let registry = parts.devices.scan();
    let problems = registry.problems().iter().map(|problem| ("InvalidCDISpec", problem.clone())).collect_tree();
    let mut scan = CdiScan { problems, ..CdiScan::default() };
    let kinds = registry.kinds();
    if kinds.is_empty() {
        return scan;
    }
    let context = offer_context(parts);
    for (kind, is_static) in kinds {
        match context.decide(kind, is_static) {
            KindOffer::Offered => {
                let names = registry.describe(kind);
                let fault = names.iter().find_map(|device| Some((&device.name, device.fault.as_ref()?)));
                let unhealthy = |(name, fault)| ("UnhealthyCDIDevice", format!("{kind}={name}: {fault}"));
                scan.problems.extend(fault.map(unhealthy));
                scan.offered.insert(kind.to_owned(), distinct_devices(names));
            }
            // It is the usual case that a plugin provides the devices of its vendor's file.
            KindOffer::Withheld(_) if context.plugin_resources.iter().any(|resource| resource == kind) => {}
            KindOffer::Withheld(reason) => drop(scan.problems.insert(withheld(kind, &reason))),
            KindOffer::Ignored => {}
        }
    }
    scan
}

fn offer_context(parts: &DeviceServices) -> OfferContext {
    let devices = &parts.devices;
    let drivers = drivers(devices);
    let mut declared = declared_resources(parts);
    let inventory = devices.inventory.lock();
    // Without its checkpoint, the node cannot tell its own earlier resources from an administrator's.
    declared.retain(|resource| !inventory.manages(resource) && devices.damage.is_none());
    let plugin_resources = inventory.resources(DeviceSource::Plugin);
    OfferContext { selected: parts.node.devices.cdi_resources.clone(), plugin_resources, drivers, declared }
}

fn drivers(devices: &NodeDevices) -> Vec<String> {
    let entries = devices.directories.iter().flat_map(|all| std::fs::read_dir(all.root().join("plugins"))).flatten();
    let names = entries.flatten().take(MAX_DRIVERS).map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.collect_tree::<BTreeSet<_>>().into_iter().collect()
}

/// The resources of which the stored Node has a capacity above zero.
fn declared_resources(parts: &DeviceServices) -> BTreeSet<String> {
    let node = parts.own_node().and_then(|node| node.view::<Node>().ok());
    let capacity = node.iter().flat_map(|node| &node.status).flat_map(|status| &status.capacity).flatten();
    let present = capacity.filter(|(_, amount)| Quantity::parse(&amount.0) != Some(Quantity::ZERO));
    present.map(|(resource, _)| resource.clone()).collect_tree()
}

async fn expire(parts: &DeviceServices, agent: &ActorRef<Message>) {
    let devices = &parts.devices;
    let (changed, expired) = {
        let mut inventory = devices.inventory.lock();
        (inventory.expire(parts.clock.now()), inventory.expired())
    };
    for resource in changed {
        devices.notify();
        let source = devices.inventory.lock().source(&resource);
        if source == Some(DeviceSource::Plugin) && !expired.contains(&resource) {
            let message = format!("the device plugin for {resource} has not registered since the node restarted");
            parts.warn("DevicePluginDisconnected", message).await;
        }
    }
    if expired.is_empty() {
        return;
    }
    let Ok(pods) = ractor::call!(agent, Message::Supervised) else { return };
    let declared = declared_resources(parts);
    // Once the resource is forgotten, a stale capacity would pass for an administrator's, and a pod that is waiting
    // would start without its devices.
    for resource in expired.iter().filter(|resource| !declared.contains(*resource)) {
        if !pods.iter().any(|(pod, _)| !pod.is_ended_pod() && requests(pod, |name| name == resource)) {
            devices.inventory.lock().forget(resource);
            devices.turns.lock().remove(resource);
            devices.notify();
        }
    }
}

impl ProblemLog {
    async fn report(&mut self, parts: &DeviceServices, problems: BTreeSet<Problem>) {
        self.reported.retain(|problem| problems.contains(problem));
        let lasting = problems.intersection(&self.previous).filter(|problem| !self.reported.contains(*problem));
        let due: Vec<Problem> = lasting.take(MAX_EVENTS).cloned().collect();
        for (reason, message) in due {
            if parts.warn(reason, message.clone()).await {
                self.reported.insert((reason, message));
            }
        }
        self.previous = problems;
    }
}

fn requests(pod: &Arc<Object>, is_wanted: impl Fn(&str) -> bool) -> bool {
    pod.view::<Pod>().is_ok_and(|pod| requested_by(&pod).any(is_wanted))
}

fn withheld(kind: &str, reason: &str) -> Problem {
    ("CDIDevicesNotOffered", format!("the CDI devices of kind {kind} are not offered, because {reason}"))
}
