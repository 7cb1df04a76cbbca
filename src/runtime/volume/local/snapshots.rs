//! The snapshots of local volumes on a node's disk.
//!
//! ```text
//! <volumes>/.snapshots/<id>/data[.img]      the copy
//! <volumes>/.snapshots/<id>/snapshot.json   written last and removed first, so the copy is complete while it exists
//! <volumes>/.trash/<id>                     the whole directory, after its deletion
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::contents::LocalVolumes;
use super::exchange::TrashRequest;
use super::label;
use super::trash::TRASH_AREA;
use super::trash_entry::{TrashEntry, TrashNote};
use crate::clock::uptime;
use crate::container::name_of_pod;
use crate::error::Error;
use crate::volume::persistent::{unless_missing, write_durably};
use shoal_model::Timestamp;
use shoal_node::volume::NodeVolume;
use shoal_procedure::copies::CopyLabel;
use shoal_procedure::copies::deletion::{DeletionCause, Disposal};
use shoal_world::task::spawn_blocking;

/// The origin of a snapshot or a clone is this and the name of its source.
pub(super) const SOURCE_PREFIX: &str = "volume:";
pub(super) const AREA: &str = "snapshots";
const MANIFEST: &str = "snapshot.json";
const VERSION: u32 = 1;
/// Attempts at a copy that a starting or stopping pod interrupts.
const MAX_ATTEMPTS: u32 = 3;

/// Takes, restores and deletes snapshots, and clones volumes. The caller makes one call for each ID and target at a time.
pub struct LocalSnapshots(pub Arc<LocalVolumes>);

/// The description of a complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotManifest {
    version: u32,
    /// The instant whose data the snapshot has.
    pub created: Timestamp,
    /// The capacity of the source volume.
    pub size_bytes: u64,
    pub is_image: bool,
    /// How long the pods of the source were frozen.
    pub frozen_ms: u64,
}

impl LocalSnapshots {
    /// `None` if the snapshot does not exist or is incomplete.
    pub async fn find(&self, id: &str) -> Result<Option<SnapshotManifest>, Error> {
        let path = self.directory(id)?.join(MANIFEST);
        let Some(bytes) = blocking(move || unless_missing(fs::read(path))).await? else { return Ok(None) };
        let manifest = serde_json::from_slice::<SnapshotManifest>(&bytes).ok().filter(|found| found.version == VERSION);
        manifest.map(Some).ok_or_else(|| Error::Config(format!("snapshot {id} is damaged, or from a newer release")))
    }

    /// Takes the snapshot, unless it exists. `now` is the time of the call.
    pub async fn take(&self, id: &str, volume: &NodeVolume, now: Timestamp) -> Result<SnapshotManifest, Error> {
        let began = uptime();
        if let Some(manifest) = self.find(id).await? {
            return Ok(manifest);
        }
        self.delete(id).await?;
        let directory = self.directory(id)?;
        let (volumes, created) = (Arc::clone(&self.0), directory.clone());
        blocking(move || {
            let area = volumes.area(AREA)?;
            fs::create_dir(created)?;
            File::open(area)?.sync_all()
        })
        .await?;
        let is_image = LocalVolumes::is_image(volume);
        let target = directory.join(data_name(is_image));
        let mut attempts = 1;
        let copy = loop {
            match self.0.copy_consistently(vec![(volume.clone(), target.clone())]).await {
                Err(Error::Busy(_)) if attempts < MAX_ATTEMPTS => attempts += 1,
                copied => break copied?,
            }
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let waited = i64::try_from(copy.taken_at.saturating_sub(began).as_micros()).unwrap_or_default();
        let manifest = SnapshotManifest {
            version: VERSION,
            created: Timestamp(now.0.saturating_add(waited)),
            size_bytes: volume.size_bytes,
            is_image,
            frozen_ms: millis(copy.frozen_for),
        };
        self.label_copy(volume, &target, manifest.created).await?;
        let written = manifest.clone();
        blocking(move || write_durably(&directory.join(MANIFEST), &serde_json::to_vec(&written)?)).await?;
        Ok(manifest)
    }

    /// Deletes a complete or an incomplete snapshot. One that does not exist is not an error.
    pub async fn delete(&self, id: &str) -> Result<(), Error> {
        let directory = self.directory(id)?;
        let emptied = directory.clone();
        blocking(move || match unless_missing(fs::remove_file(emptied.join(MANIFEST)))? {
            Some(()) => File::open(emptied)?.sync_all(),
            None => Ok(()),
        })
        .await?;
        // This waits for a cancelled copy that is still writing.
        for is_image in [false, true] {
            self.0.remove(&directory.join(data_name(is_image))).await?;
        }
        self.0.remove(&directory).await
    }

    /// Like [`Self::delete`], but a complete snapshot goes to the trash if that is enabled and the disk has space.
    pub async fn move_to_trash(&self, id: &str, request: TrashRequest) -> Result<(), Error> {
        let directory = self.directory(id)?;
        let key = trash_key(id);
        let moved = self.0.with_slot(&key, move |volumes, slot, key, _| {
            if !volumes.trash().is_enabled() || !directory.join(MANIFEST).try_exists()? {
                return Ok(());
            }
            let cause = DeletionCause::Released { fits_trash: !volumes.is_below_threshold() };
            if cause.disposal() != Some(Disposal::Trash) {
                volumes.trash().report_eviction(&key.handle, &request.claim, "the node's disk is almost full");
                return Ok(());
            }
            volumes.area(TRASH_AREA)?;
            let stale = slot.last()?;
            stale.discard()?;
            let note = TrashNote { deleted_at: request.now, claim: request.claim, ..TrashNote::default() };
            label::move_data(&directory, &TrashEntry::create(stale.base, note)?.base, None)
        });
        moved.await?;
        self.0.trash().notify();
        self.delete(id).await
    }

    /// Takes a snapshot back from the trash, unless it exists. `None` if the trash does not have it either.
    pub async fn recover(&self, id: &str) -> Result<Option<SnapshotManifest>, Error> {
        let directory = self.directory(id)?;
        let key = trash_key(id);
        let moved = self.0.with_slot(&key, move |volumes, slot, _, _| {
            let entry = slot.last()?;
            if let Some(data) = &entry.data {
                volumes.area(AREA)?;
                label::move_data(data, &directory, None)?;
            }
            entry.discard()
        });
        moved.await?;
        self.find(id).await
    }

    /// Copies a snapshot to the staged path of `volume`, and returns that path.
    pub async fn stage_restore(&self, id: &str, volume: &NodeVolume) -> Result<PathBuf, Error> {
        let missing = || Error::Config(format!("the data of snapshot {id} is not on this node"));
        let manifest = self.find(id).await?.ok_or_else(missing)?;
        check_format(manifest.is_image, volume)?;
        let staged = self.0.stage(volume).await?;
        let source = self.directory(id)?.join(data_name(manifest.is_image));
        self.0.copy(&source, &staged).await?;
        let data = self.0.label(&source).await?.ok_or_else(missing)?.data;
        self.0.set_label(&staged, CopyLabel { data, time: manifest.created, origin: format!("snapshot:{id}") }).await?;
        // If the snapshot was deleted during the copy, files may be missing.
        self.find(id).await?.ok_or_else(missing)?;
        Ok(staged)
    }

    /// Copies `source` consistently to the staged path of `volume`, and returns that path.
    pub async fn stage_clone(&self, source: &NodeVolume, volume: &NodeVolume) -> Result<PathBuf, Error> {
        check_format(LocalVolumes::is_image(source), volume)?;
        let staged = self.0.stage(volume).await?;
        self.0.copy_consistently(vec![(source.clone(), staged.clone())]).await?;
        let began = self.0.label(&staged).await?.unwrap_or_default().time;
        self.label_copy(source, &staged, began).await?;
        Ok(staged)
    }

    /// Fails if the data that `volume` already has was created empty, or from another snapshot or volume than `source`.
    /// Data that has been moved, restored or recovered since descends from the source, and may be newer.
    pub async fn check_filled(&self, volume: &NodeVolume, source: &str) -> Result<(), Error> {
        let path = self.0.path(volume)?;
        let origin = self.0.label(&path).await?.unwrap_or_default().origin;
        match origin.split_once(':') {
            Some(("new" | "snapshot" | "volume", id)) if id != source => {
                Err(Error::Config(format!("{} already holds other data, which was not replaced", path.display())))
            }
            _ => Ok(()),
        }
    }

    async fn label_copy(&self, source: &NodeVolume, copy: &Path, time: Timestamp) -> Result<(), Error> {
        let data = self.0.label(&self.0.path(source)?).await?.unwrap_or_default().data;
        self.0.set_label(copy, CopyLabel { data, time, origin: format!("{SOURCE_PREFIX}{}", source.handle) }).await
    }

    fn directory(&self, id: &str) -> Result<PathBuf, Error> {
        let id = name_of_pod(id).map_err(|_| Error::Config(format!("{id:?} is not a valid snapshot ID")))?;
        Ok(self.0.area_path(AREA).join(id))
    }
}

fn check_format(is_image: bool, volume: &NodeVolume) -> Result<(), Error> {
    if is_image == LocalVolumes::is_image(volume) {
        return Ok(());
    }
    let (format, class) = if is_image { ("a disk image", "with") } else { ("a directory", "without") };
    Err(Error::Config(format!(
        "the source is {format}; create the claim again with the source's volumeMode and a StorageClass {class} enforce: loop"
    )))
}

/// The trash keeps a snapshot like a volume whose name is the snapshot's ID.
fn trash_key(id: &str) -> NodeVolume {
    NodeVolume { handle: id.to_owned(), ..NodeVolume::default() }
}

fn data_name(is_image: bool) -> &'static str {
    if is_image { "data.img" } else { "data" }
}

async fn blocking<T: Send + 'static>(job: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    let done = spawn_blocking(job).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Error::System(format!("failed to access the snapshot: {error}")))
}
