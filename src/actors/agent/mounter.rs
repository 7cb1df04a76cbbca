//! The node's volume manager: which volumes are staged, and published for which pods.
//!
//! A pod is written into a volume's record on disk before a driver is called for it, and leaves it after the calls that undo that.
//! So whatever a crash interrupts is repeated by the pod's supervisor, or undone by the sweep for orphans.
//!
//! Rooms: `in_use` the Node's `volumesInUse`; `expansion` claims that grow; `metrics` usage and the cost of calls.

pub(super) mod expansion;
pub(super) mod in_use;
pub(super) mod metrics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, OwnedMutexGuard};
use tokio::time::{Instant, timeout};

use super::csi::CsiServices;
use super::parts::{NodeSettings, Quorum};
use super::volume_move::marker;
use crate::executor::Executor;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::Command;
use shoal_plan::storage::local::PROVISIONER;
use shoal_registry::identity::NODE_PREFIX;
use shoal_runtime::Error;
use shoal_runtime::volume::{
    NamedLocks, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeRecord, Volumes,
};
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// How long a driver may take for a call (kubelet's bound for CSI), and how long an operation waits for the one before it.
const CALL_DEADLINE: Duration = Duration::from_mins(2);
/// When what has failed outside of a pod's supervisor is tried again.
pub(super) const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The dependencies of volume operations, and of the loops that provision, expand and report volumes.
#[derive(Clone)]
pub struct VolumeServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub volumes: Arc<dyn Volumes>,
    pub mounter: Arc<Mounter>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub quorum: Arc<dyn Quorum>,
    pub csi: CsiServices,
}

/// What the node knows of its volumes, by their unique names.
#[derive(Default)]
pub struct Mounter {
    volumes: OnceCell<Mutex<BTreeMap<String, Known>>>,
    locks: NamedLocks,
    in_use: in_use::InUseReport,
    costs: metrics::CallCosts,
    /// Signals that the last pod has released a volume.
    released: Notify,
    /// Held by whoever will ask for a sweep, after a driver has failed for an orphan.
    pub(super) next_sweep: tokio::sync::Mutex<()>,
}

#[derive(Default, Clone)]
struct Known {
    record: VolumeRecord,
    /// The record's users that this process has seen it published for.
    published: BTreeSet<(String, String)>,
    usage: Arc<metrics::Measurement>,
}

/// The driver of that name.
fn driver(parts: &VolumeServices, name: &str) -> Result<Arc<dyn VolumeDriver>, Error> {
    let found = parts.volumes.driver(name).or_else(|| Some(super::csi::driver(&parts.csi, parts.volumes.csi()?)));
    found.ok_or_else(|| Error::Config(format!("driver name {name} not found in the list of registered CSI drivers")))
}

/// Stages and publishes a volume for a pod, and grows it where its claim waits for that. Sets the paths of `publication`.
/// A refresh of a mounted volume only publishes it.
pub(super) async fn set_up(
    parts: &VolumeServices,
    volume: &NodeVolume,
    claim: Option<String>,
    is_refresh: bool,
    publication: &mut Publication,
) -> Result<PublishedVolume, Error> {
    let (name, user, driver) = (volume.unique_name(), publication.at.user(), driver(parts, &volume.driver)?);
    let (_held, mut known) = lock(parts, &name).await?;
    let record = &mut known.record;
    if volume.is_for_one_pod() && !record.users.contains(&user) && record.users.iter().any(|(uid, _)| *uid != user.0) {
        return Err(Error::Busy(
            "volume uses the ReadWriteOncePod access mode and is already in use by another pod".to_owned(),
        ));
    }
    if let Some(local) = parts.volumes.local().filter(|_| volume.driver == PROVISIONER) {
        let object = || Some(parts.objects.get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", &volume.handle))?.object());
        marker::admit(&local, volume, record.users.contains(&user), object).await?;
    }
    let volume = &mut volume.clone();
    if !record.users.is_empty() {
        let (wanted, mounted) = (volume.selinux_context.as_deref(), record.volume.selinux_context.as_deref());
        let joined = shoal_plan::pod::selinux::join_mount(wanted, mounted, record.users.contains(&user));
        volume.selinux_context = joined.map_err(Error::Busy)?;
    }
    let volume = &*volume;
    let is_published = is_refresh && known.published.contains(&user);
    if !is_published {
        record.volume = volume.clone();
        record.claim = claim.map(|claim| (publication.namespace.clone(), claim));
        record.attachable |= driver.is_attachable(volume);
        // Under one lock: the pod's other volumes choose their targets concurrently.
        let mut all = volumes(parts).await?.lock();
        record.add_user(&user.0, &user.1, |target| all.values().any(|other| other.record.has_target(&user.0, target)));
        all.insert(name, known.clone());
    }
    publication.at = parts.volumes.paths(&known.record, &user.0, &user.1);
    if !is_published {
        call(parts, volume, "volume_record", parts.volumes.save(&known.record)).await?;
        if known.record.attachable {
            call(parts, volume, "report_in_use", in_use::announce(parts)).await?;
            super::csi::attached(&parts.csi, volume, publication).await?;
        }
        call(parts, volume, "mount_device", driver.stage(volume, publication)).await?;
    }
    let published = call(parts, volume, "volume_mount", driver.publish(volume, publication)).await?;
    known.published.insert(user);
    remember(parts, &known).await?;
    expansion::grow(parts, known).await;
    Ok(published)
}

/// Takes the volume `only`, or all, from a pod of which no container runs. Needs neither objects nor the quorum.
pub(super) async fn tear_down(parts: &VolumeServices, pod_uid: &str, only: Option<&str>) -> Result<(), Error> {
    let mut held = Vec::new();
    for (volume, known) in &*volumes(parts).await?.lock() {
        let users =
            known.record.users.iter().filter(|(uid, name)| uid == pod_uid && only.is_none_or(|only| only == name));
        held.extend(users.map(|(_, name)| (volume.clone(), name.clone())));
    }
    let mut outcome = Ok(());
    for (volume, name) in held {
        outcome = outcome.and(release(parts, &volume, pod_uid, &name).await);
    }
    outcome
}

/// Uids of the pods that have a volume.
pub(super) async fn pods(parts: &VolumeServices) -> Result<BTreeSet<String>, Error> {
    Ok(volumes(parts)
        .await?
        .lock()
        .values()
        .flat_map(|known| &known.record.users)
        .map(|(uid, _)| uid.clone())
        .collect_tree())
}

/// Makes a volume. Answers whether its size is enforced.
pub(super) async fn provision(parts: &VolumeServices, volume: &NodeVolume) -> Result<bool, Error> {
    let (_held, _) = lock(parts, &volume.unique_name()).await?;
    call(parts, volume, "volume_provision", driver(parts, &volume.driver)?.provision(volume)).await
}

/// Deletes one that no pod has. The containers of a pod that was deleted by force outlive its claim.
pub(super) async fn delete(parts: &VolumeServices, volume: &NodeVolume) -> Result<(), Error> {
    let (_held, known) = lock(parts, &volume.unique_name()).await?;
    if let Some((uid, _)) = known.record.users.first() {
        return Err(Error::Busy(format!("pod {uid} still uses the volume; nothing was deleted")));
    }
    call(parts, volume, "volume_delete", driver(parts, &volume.driver)?.delete(volume)).await
}

/// Until the guard is dropped, no pod gets or releases the volume.
pub(super) async fn exclusive(parts: &VolumeServices, volume: &NodeVolume) -> Result<OwnedMutexGuard<()>, Error> {
    lock(parts, &volume.unique_name()).await.map(|(held, _)| held)
}

/// Like [`exclusive`], once no pod has the volume and it is unstaged. It may wait forever.
pub(super) async fn exclusive_when_unused(
    parts: &VolumeServices,
    volume: &NodeVolume,
) -> Result<OwnedMutexGuard<()>, Error> {
    loop {
        let released = parts.mounter.released.notified();
        let (held, known) = lock(parts, &volume.unique_name()).await?;
        if known.record.users.is_empty() {
            return Ok(held);
        }
        drop(held);
        released.await;
    }
}

/// Writes as the node, up to the first refusal.
pub(super) async fn write(parts: &VolumeServices, commands: Vec<Command>) -> Result<(), Error> {
    let identity = format!("{NODE_PREFIX}{}", parts.node.name);
    for command in commands {
        parts.executor.execute(&identity, 0, command).await.map_err(|status| Error::System(status.to_string()))?;
    }
    Ok(())
}

async fn release(parts: &VolumeServices, unique_name: &str, pod_uid: &str, name: &str) -> Result<(), Error> {
    let (_held, mut known) = lock(parts, unique_name).await?;
    let volume = &known.record.volume.clone();
    let at = parts.volumes.paths(&known.record, pod_uid, name);
    if !known.record.users.contains(&at.user()) {
        return Ok(());
    }
    known.published.remove(&at.user());
    remember(parts, &known).await?;
    // Its `subPath` mounts would keep it busy.
    parts.volumes.tear_down(pod_uid, name).await?;
    let driver = driver(parts, &volume.driver)?;
    call(parts, volume, "volume_unmount", driver.unpublish(volume, &at)).await?;
    known.record.remove_user(pod_uid, name);
    if known.record.users.is_empty() {
        call(parts, volume, "unmount_device", driver.unstage(volume, &at.staging)).await?;
    }
    match parts.volumes.save(&known.record).await {
        // A full disk must not keep pods from ending. A user too many on disk is only unpublished once more.
        Err(error) if !known.record.users.is_empty() => {
            tracing::warn!(%error, "failed to write the record of a volume");
        }
        saved => saved?,
    }
    remember(parts, &known).await?;
    if known.record.attachable {
        parts.mounter.in_use.changed.notify_one();
    }
    Ok(())
}

/// Waits until nothing else is done to a volume, and gives what is known of it.
async fn lock(parts: &VolumeServices, name: &str) -> Result<(OwnedMutexGuard<()>, Known), Error> {
    let held = timeout(CALL_DEADLINE, parts.mounter.locks.lock(name)).await;
    let held = held.map_err(|_| Error::Busy("another operation on the volume is still in progress".to_owned()))?;
    let known = volumes(parts).await?.lock().get(name).cloned();
    Ok((held, known.unwrap_or_default()))
}

async fn remember(parts: &VolumeServices, known: &Known) -> Result<(), Error> {
    let (mut all, name) = (volumes(parts).await?.lock(), known.record.volume.unique_name());
    if known.record.users.is_empty() {
        all.remove(&name);
        parts.mounter.released.notify_waiters();
    } else {
        all.insert(name, known.clone());
    }
    Ok(())
}

/// All volumes; read from the disk when they are first asked for.
async fn volumes(parts: &VolumeServices) -> Result<&Mutex<BTreeMap<String, Known>>, Error> {
    let known = |record: VolumeRecord| (record.volume.unique_name(), Known { record, ..Known::default() });
    let load = || async { Ok(Mutex::new(parts.volumes.records().await?.into_iter().map(known).collect_tree())) };
    parts.mounter.volumes.get_or_try_init(load).await
}

/// One call with its deadline, counted under the name `operation`.
async fn call<T>(
    parts: &VolumeServices,
    volume: &NodeVolume,
    operation: &'static str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let began = Instant::now();
    let late = |_| Err(Error::System(format!("{operation} timed out after {}s", CALL_DEADLINE.as_secs())));
    let outcome = timeout(CALL_DEADLINE, work).await.unwrap_or_else(late);
    let (took, ok) = (began.elapsed(), outcome.is_ok());
    tracing::debug!(volume = volume.handle, operation, ?took, ok, "a volume operation finished");
    parts.mounter.costs.count(&volume.driver, operation, ok, took);
    outcome
}
