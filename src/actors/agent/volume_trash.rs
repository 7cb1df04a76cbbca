//! Moves deleted local volumes into the node's trash, and back for `shoal undo`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::mounter::{self, VolumeServices};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope};
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::node_volume;
use shoal_plan::{select, write};
use shoal_procedure::undo::resources::{EPHEMERAL, FROM_TRASH, PURGE};
use shoal_runtime::Error;
use shoal_runtime::volume::{LocalVolumes, NodeVolume, TRASH_AREA, TrashSlot};
use shoal_view::{Stored as _, WatchEvent, Watcher};
use shoal_world::task::spawn_blocking;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a volume waits while the trash measures or releases an earlier one of its name.
const SLOT_ATTEMPTS: usize = 100;
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Deletes a released volume. Its data goes to the trash if that is enabled and the disk has space.
pub(super) async fn delete(parts: &VolumeServices, volume: &Object, source: &NodeVolume) -> Result<(), Error> {
    let Some(volumes) = parts.volumes.local() else { return mounter::delete(parts, source).await };
    // Held to the end, so that no restore installs data between the check and the deletion.
    let mut slot = slot(&volumes, source).await?;
    if local::source(volume).is_some_and(|(kind, _)| kind == PURGE) {
        return on_slot(slot, TrashSlot::discard).await.map(drop);
    }
    // A volume without data may have been waiting for a restore, so the trash keeps what it has under that name.
    let has_data = volumes.path(source)?.try_exists().map_err(|error| failed(&error))?;
    if has_data {
        // An earlier volume of this name must not be restored in place of this one, even if this one is not kept.
        (slot, ()) = on_slot(slot, TrashSlot::discard).await?;
    }
    let is_kept = has_data && volumes.trash().is_enabled() && select::annotation(volume, EPHEMERAL).is_none();
    if is_kept && volumes.spare_bytes().is_ok_and(|bytes| bytes == 0) {
        tracing::warn!(
            volume = source.handle,
            "the disk is almost full, so the deletion of this volume cannot be undone"
        );
    } else if is_kept {
        let now = parts.clock.now();
        volumes.area(TRASH_AREA).map_err(|error| failed(&error))?;
        (slot, ()) = on_slot(slot, move |slot| slot.prepare(now)).await?;
        volumes.set_aside(source, &slot.data_path(LocalVolumes::is_image(source))).await?;
    }
    let deleted = mounter::delete(parts, source).await;
    drop(slot);
    volumes.trash().notify();
    deleted
}

/// Fills the volumes that an undo has created, until the agent ends.
pub(super) async fn run(parts: VolumeServices, volumes: Arc<LocalVolumes>) {
    let scope = Scope::resource(id::PERSISTENT_VOLUMES, None);
    let mut watcher = Watcher::new(parts.objects.clone(), scope.clone());
    let mut due: BTreeSet<ObjectKey> = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            event = watcher.next() => match event {
                WatchEvent::Listed(records) => due.extend(records.iter().map(|record| record.key.clone())),
                WatchEvent::Changed(batch) => {
                    due.extend(batch.changes.iter().map(|change| &change.record.key).filter(|key| scope.covers(key)).cloned());
                }
            },
            () = tokio::time::sleep(RETRY_INTERVAL), if !due.is_empty() => {}
        }
        for key in std::mem::take(&mut due) {
            if let Err(error) = Box::pin(restore(&parts, &volumes, &key)).await {
                tracing::warn!(volume = %key.name, %error, "failed to restore a volume from the trash; retrying");
                due.insert(key);
            }
        }
    }
}

async fn restore(parts: &VolumeServices, volumes: &Arc<LocalVolumes>, key: &ObjectKey) -> Result<(), Error> {
    let waiting = || {
        let volume = parts.objects.get(key)?.object();
        let is_from_trash =
            local::is_populating(&volume) && local::source(&volume).is_some_and(|(kind, _)| kind == FROM_TRASH);
        let is_released = VolumeTask::of(&volume, &parts.node.name).is_some();
        (is_from_trash && local::is_on(&volume, &parts.node.name) && !is_released).then_some(volume)
    };
    if waiting().is_none() {
        return Ok(());
    }
    // This replica may be behind: the volume may have been restored and deleted again long ago.
    if !parts.quorum.answers().await {
        return Err(Error::Busy("the cluster has no quorum".to_owned()));
    }
    let Some(volume) = waiting() else { return Ok(()) };
    let Ok(source) = node_volume::of_persistent(&volume) else { return Ok(()) };
    let is_image = LocalVolumes::is_image(&source);
    let (slot, is_complete) = on_slot(slot(volumes, &source).await?, move |slot| slot.is_complete(is_image)).await?;
    // The volume has its data already if an earlier attempt was interrupted before its report.
    let is_installed = volumes.path(&source)?.try_exists().map_err(|error| failed(&error))?;
    let is_released = waiting().is_none();
    if is_complete && !is_installed && !is_released {
        volumes.install(&source, &slot.data_path(is_image)).await?;
        on_slot(slot, TrashSlot::discard).await?;
    }
    let commands = if is_complete || is_installed {
        vec![VolumeTask::Provision.report(&volume, Ok(()))]
    } else {
        let message =
            "the node's trash no longer has the data: it has expired, was purged, or was released for disk space";
        vec![VolumeTask::Delete.report(&volume, Ok(())), write::event(&volume, true, "ProvisioningFailed", message)]
    };
    let reported = if is_released { Ok(()) } else { mounter::write(parts, commands).await };
    // The watch delivers a newer version, which is then reported on.
    reported
        .or_else(|error| if waiting().is_some_and(|now| now.revision == volume.revision) { Err(error) } else { Ok(()) })
}

async fn slot(volumes: &LocalVolumes, source: &NodeVolume) -> Result<TrashSlot, Error> {
    // Rejects a handle that is not a plain name.
    volumes.path(source)?;
    for _ in 0..SLOT_ATTEMPTS {
        if let Some(slot) = volumes.trash().slot(&source.handle) {
            return Ok(slot);
        }
        tokio::time::sleep(SLOT_POLL_INTERVAL).await;
    }
    Err(Error::Busy("the trash is still measuring or deleting a volume of this name".to_owned()))
}

/// Runs `job` on a blocking thread, and returns the slot with its result.
async fn on_slot<T: Send + 'static>(
    slot: TrashSlot,
    job: impl FnOnce(&TrashSlot) -> io::Result<T> + Send + 'static,
) -> Result<(TrashSlot, T), Error> {
    let done = spawn_blocking(move || job(&slot).map(|result| (slot, result))).await;
    done.unwrap_or_else(|error| Err(error.into())).map_err(|error| failed(&error))
}

fn failed(error: &io::Error) -> Error {
    Error::System(format!("failed to access the volume trash: {error}"))
}
