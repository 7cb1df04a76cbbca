//! What pods may run out of, looked at now and then: disk, memory, processes. Where there is too little, images go that nobody uses
//! and a registry has, then pods, one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use ractor::ActorRef;
use tokio::time::sleep;

use super::images::ImageImports;
use super::message::{Message, Supervised};
use super::metrics::NodeMetrics;
use super::parts::NodeSettings;
use super::pod::message::PodMessage;
use super::puller::ImagePuller;
use shoal_kube::object::Object;
use shoal_model::CollectTree as _;
use shoal_plan::cluster::disk_cause::{DiskHistory, DiskShare, DiskUser, DiskVerdict};
use shoal_plan::cluster::pressure::{self, Candidate, MEMORY, PROCESSES, Pressure, Scarcity};
use shoal_plan::pod::containers;
use shoal_plan::storage::local::PROVISIONER;
use shoal_runtime::volume::{LocalVolumes, Volumes, space};
use shoal_runtime::{ContainerRuntime, Error, Image};
use shoal_world::clock::Clock;
use shoal_world::directory::disk_usage;
use shoal_world::task::spawn_blocking;

/// How often it is looked at (kubelet's eviction manager looks as often).
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How often unused images are collected, below how many percent of free disk, and until how many are free (kubelet's defaults).
const COLLECT_EVERY: Duration = Duration::from_mins(5);
const COLLECT_BELOW: u64 = 15;
const COLLECT_UNTIL: u64 = 20;

/// The dependencies of eviction and of image garbage collection.
#[derive(Clone)]
pub struct PressureServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub volumes: Arc<dyn Volumes>,
    pub puller: Arc<ImagePuller>,
    pub metrics: Arc<NodeMetrics>,
    pub images: Arc<ImageImports>,
    pub logs: Arc<dyn shoal_runtime::logs::LogSource>,
}

/// What was too little at the last look.
#[derive(Default)]
struct Lacks {
    disk: Option<&'static str>,
    memory: bool,
    processes: bool,
}

/// What the node has found out about its full disk.
#[derive(Default)]
struct DiskSearch {
    history: DiskHistory,
    /// Describes the volume that fills the disk.
    cause: Option<String>,
}

/// Looks after what pods may run out of until the agent is gone.
pub async fn run(parts: PressureServices, agent: ActorRef<Message>) {
    let (mut disk, mut memory, mut processes) = (Pressure::default(), Pressure::default(), Pressure::default());
    let mut search = DiskSearch::default();
    loop {
        sleep(LOOK_EVERY).await;
        let mut lacks = look(&parts).await;
        if lacks.disk.is_some() && release_trash(&parts).await {
            lacks = look(&parts).await;
        }
        if lacks.disk.is_some() && super::deleted_logs::clear(&*parts.logs, parts.clock.now()).await {
            lacks = look(&parts).await;
        }
        let now = parts.clock.now();
        disk.seen(lacks.disk.is_some(), now);
        memory.seen(lacks.memory, now);
        processes.seen(lacks.processes, now);
        search.cause.take_if(|_| !disk.holds(now));
        let scarce = Scarcity {
            disk: disk.holds(now),
            disk_cause: search.cause.clone(),
            memory: memory.holds(now),
            processes: processes.holds(now),
        };
        if agent.cast(Message::Scarce(scarce)).is_err() {
            return;
        }
        // One after the other: who leaves may have had more than one of them. Without memory nothing else can be done.
        let relief = if memory.evicts(now) {
            Relief::Used(MEMORY)
        } else if processes.evicts(now) {
            Relief::Used(PROCESSES)
        } else if let Some(lacks) = lacks.disk.filter(|_| disk.evicts(now)) {
            Relief::Disk(lacks)
        } else {
            continue;
        };
        let pods = ractor::call!(agent, Message::Supervised).unwrap_or_default();
        relief.bring(&parts, &pods, &mut search).await;
    }
}

/// Collects unused images long before the disk is under pressure, until the agent is gone.
pub async fn collect_images(parts: PressureServices, agent: ActorRef<Message>) {
    if parts.node.reserves.least_free_disk == 0 {
        return;
    }
    loop {
        sleep(COLLECT_EVERY).await;
        if !disk_lacks(&parts, COLLECT_BELOW).await {
            continue;
        }
        let Ok(pods) = ractor::call!(agent, Message::Supervised) else { return };
        if let Err(error) = remove_images(&parts, &pods).await {
            tracing::warn!(%error, "image garbage collection failed");
        }
    }
}

/// Deletes the data of deleted volumes until the disk has space. Returns whether there may be more space now.
async fn release_trash(parts: &PressureServices) -> bool {
    let Some(volumes) = parts.volumes.local() else { return false };
    let released = spawn_blocking(move || volumes.release_trash_for(0)).await;
    if let Err(error) = released.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "failed to release the data of deleted volumes");
    }
    true
}

async fn disk_lacks(parts: &PressureServices, percent: u64) -> bool {
    let disks = [parts.volumes.disk().await, parts.volumes.image_disk().await];
    disks.iter().flatten().any(|disk| disk.lacks(percent).is_some())
}

async fn look(parts: &PressureServices) -> Lacks {
    let reserves = &parts.node.reserves;
    let room = parts.runtime.room().await;
    let disk = match parts.volumes.disk().await {
        Ok(disk) => disk.lacks(reserves.least_free_disk),
        Err(error) => {
            tracing::warn!(%error, "failed to check disk usage");
            None
        }
    };
    Lacks { disk, memory: room.free_memory < reserves.least_free_memory, processes: room.lacks_processes() }
}

/// What is done about too little of something.
enum Relief {
    /// Of what processes use: [`MEMORY`] or [`PROCESSES`].
    Used(&'static str),
    /// Of the disk, and what that lacks.
    Disk(&'static str),
}

impl Relief {
    async fn bring(self, parts: &PressureServices, pods: &[Supervised], search: &mut DiskSearch) {
        match self {
            Self::Used(lacks) => evict(parts, pods, users(parts, pods, lacks).await, lacks),
            Self::Disk(lacks) => {
                tracing::warn!(lacks, "the node's disk is almost full");
                match remove_images(parts, pods).await {
                    Ok(images @ 1..) => return tracing::info!(images, "removed unused images"),
                    Ok(0) => {}
                    Err(error) => tracing::warn!(%error, "image garbage collection failed"),
                }
                let asked = pods.iter().map(|(_, pod)| async { ractor::call!(pod, PodMessage::Measure).ok() });
                let candidates: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
                if lacks == "inodes" || search.blames_pods(parts, pods, &candidates, lacks).await {
                    evict(parts, pods, candidates, lacks);
                }
            }
        }
    }
}

impl DiskSearch {
    /// Whether the pods' own files fill the disk. If a volume is about to, this evicts its pods.
    async fn blames_pods(
        &mut self,
        parts: &PressureServices,
        pods: &[Supervised],
        candidates: &[Candidate],
        lacks: &str,
    ) -> bool {
        let disk = parts.volumes.disk().await.unwrap_or_default();
        let claims = measure_claims(parts).await;
        let of_pod = |one: &Candidate| {
            let share = DiskShare { used_bytes: one.used, requested_bytes: one.asked };
            (DiskUser::Pod(one.pod.metadata.uid.clone().unwrap_or_default()), share)
        };
        let shares = claims.iter().map(|(claim, (share, _))| (DiskUser::Claim(claim.clone()), *share));
        let shares = shares.chain(candidates.iter().map(of_pod)).collect_tree();
        match self.history.decide(shares, disk, parts.node.reserves.least_free_disk, parts.clock.now()) {
            DiskVerdict::Wait => false,
            DiskVerdict::EvictPod => pressure::can_relieve_disk(candidates, disk),
            DiskVerdict::Volume { claim, message, must_stop } => {
                let uids = claims.get(&claim).filter(|_| must_stop).map_or_default(|(_, uids)| uids.clone());
                let is_evictable = |pod: &Object| pod.view::<Pod>().is_ok_and(|pod| pressure::is_evictable(&pod));
                for (pod, supervisor) in pods.iter().filter(|(pod, _)| uids.contains(pod.uid()) && is_evictable(pod)) {
                    tracing::warn!(pod = %pod.key, claim, "evicting pod because its volume fills the disk");
                    parts.metrics.record_eviction(lacks);
                    let _ = supervisor.cast(PodMessage::Evict(format!("The node's disk is almost full: {message}.")));
                }
                // The first size stays, so that the Node is not written after each measurement.
                let is_same = self.cause.as_ref().is_some_and(|cause| cause.contains(&format!(" {claim} ")));
                if !is_same {
                    self.cause = Some(message);
                }
                false
            }
        }
    }
}

/// The mounted local volumes that can grow on the disk of the pods, by claim, with the UIDs of their pods.
async fn measure_claims(parts: &PressureServices) -> BTreeMap<String, (DiskShare, BTreeSet<String>)> {
    let mut claims = BTreeMap::new();
    // The volumes may have a file system of their own.
    let is_on_disk = |local: &Arc<LocalVolumes>| {
        space::is_same_disk(local.root(), &local.root().with_file_name("pods")).unwrap_or(true)
    };
    let Some(local) = parts.volumes.local().filter(is_on_disk) else { return claims };
    for record in parts.volumes.records().await.unwrap_or_default() {
        let is_directory = record.volume.driver == PROVISIONER && !LocalVolumes::is_image(&record.volume);
        let (true, Some((namespace, name)), Ok(path)) = (is_directory, record.claim, local.path(&record.volume)) else {
            continue;
        };
        match disk_usage(path).await {
            Ok(used_bytes) => {
                let share = DiskShare { used_bytes, requested_bytes: record.volume.size_bytes };
                let uids = record.users.into_iter().map(|(uid, _)| uid).collect_tree();
                claims.insert(format!("{namespace}/{name}"), (share, uids));
            }
            Err(error) => tracing::warn!(%error, namespace, claim = name, "failed to measure a volume"),
        }
    }
    claims
}

/// The pods that run, with what they use.
async fn users(parts: &PressureServices, pods: &[Supervised], lacks: &str) -> Vec<Candidate> {
    let mut users = Vec::new();
    for (object, _) in pods.iter().filter(|(object, _)| !object.is_terminating() && !object.is_ended_pod()) {
        let (Ok(used), Ok(pod)) = (parts.runtime.usage(object.uid()).await, object.view::<Pod>()) else { continue };
        users.push(match lacks {
            PROCESSES => Candidate::of_processes(pod, used.whole.processes),
            _ => Candidate::of_memory(pod, used.whole.memory_bytes),
        });
    }
    users
}

fn evict(parts: &PressureServices, pods: &[Supervised], candidates: Vec<Candidate>, lacks: &str) {
    let Some(victim) = pressure::victim(&candidates) else { return };
    let uid = victim.pod.metadata.uid.as_deref().unwrap_or_default();
    if let Some((pod, supervisor)) = pods.iter().find(|(pod, _)| pod.uid() == uid) {
        tracing::warn!(pod = %pod.key, used = victim.used, lacks, "evicting pod because of node pressure");
        parts.metrics.record_eviction(lacks);
        let _ = supervisor.cast(PodMessage::Evict(pressure::reason(victim, lacks)));
    }
}

/// Removes the images that no container was made of and no pod here names. Those that no registry has are kept: nobody could
/// fetch them again. The least recently used go first, until the disk has room. Answers how many went.
async fn remove_images(parts: &PressureServices, pods: &[Supervised]) -> Result<usize, Error> {
    let containers = parts.runtime.containers().await?;
    let mut used: BTreeSet<String> = containers.into_iter().map(|container| container.image_id).collect_tree();
    for pod in pods.iter().filter_map(|(pod, _)| pod.view::<Pod>().ok()) {
        for reference in super::volume_images::needed(&*parts.volumes, &pod).await? {
            match parts.runtime.image(&reference).await {
                Err(Error::InvalidReference(_)) => {}
                found => used.extend(found?.map(|image| image.id)),
            }
        }
        for reference in containers::slots(&pod).filter_map(|slot| slot.container.image.as_deref()) {
            used.extend(parts.runtime.image(reference).await?.map(|image| image.id));
        }
    }
    let mut removed = 0;
    let wanted = COLLECT_UNTIL.max(parts.node.reserves.least_free_disk);
    for image in parts.puller.by_last_use().await? {
        if !used.contains(&image.id) && parts.images.is_replaceable(&image) && disk_lacks(parts, wanted).await {
            removed += usize::from(remove(parts, &image).await);
        }
    }
    Ok(removed)
}

/// An image goes with its last name.
async fn remove(parts: &PressureServices, image: &Image) -> bool {
    let names = if image.references.is_empty() { std::slice::from_ref(&image.id) } else { &image.references };
    for name in names {
        if let Err(error) = parts.runtime.remove_image(name).await {
            tracing::warn!(name, %error, "failed to remove an image");
            return false;
        }
    }
    true
}
