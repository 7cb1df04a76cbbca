//! The data of deleted local volumes, kept so that `shoal undo` can bring it back.
//!
//! ```text
//! <root>/.trash/<name>[.img]   the volume's directory or image
//! <root>/.trash/<name>.note    when it was deleted, and its size
//! ```
//!
//! Only data with a note is complete. The note is written before the data arrives, and removed before any of it is deleted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::quota;
use crate::directory;
use crate::volume::persistent::{unless_missing, write_durably};
use shoal_model::{SharedSort as _, Timestamp};

/// The name of the trash among the areas of the volumes directory.
pub const TRASH_AREA: &str = "trash";
/// Maximum number of volumes in the trash.
const MAX_VOLUMES: usize = 1000;
const NOTE_VERSION: u32 = 1;

/// The settings `undo.keep` and `undo.max_volume_bytes`. By default nothing is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrashLimits {
    pub keep: Duration,
    pub max_bytes: u64,
}

/// One node's trash. Its methods block, except for `changed` and those that only read memory.
pub struct VolumeTrash {
    path: PathBuf,
    limits: Mutex<TrashLimits>,
    /// The names that have a [`TrashSlot`].
    busy: Arc<Mutex<BTreeSet<String>>>,
    /// Held while data is released, so that a caller that needs space waits for space that is being freed.
    releasing: Mutex<()>,
    changes: Notify,
}

/// Exclusive access to one volume's place in the trash.
pub struct TrashSlot {
    /// The path of a directory. The other paths add an extension.
    base: PathBuf,
    name: String,
    busy: Arc<Mutex<BTreeSet<String>>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Note {
    version: u32,
    deleted_at: Timestamp,
    /// `None` until it has been measured.
    bytes: Option<u64>,
}

struct Trashed {
    name: String,
    deleted_at: Timestamp,
    bytes: u64,
}

impl VolumeTrash {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            limits: Mutex::default(),
            busy: Arc::default(),
            releasing: Mutex::default(),
            changes: Notify::new(),
        }
    }

    pub fn set_limits(&self, limits: TrashLimits) {
        *self.limits.lock() = limits;
    }

    pub fn is_enabled(&self) -> bool {
        let limits = *self.limits.lock();
        !limits.keep.is_zero() && limits.max_bytes > 0
    }

    /// `None` while another slot of this name exists. `name` must be a valid volume name.
    pub fn slot(&self, name: &str) -> Option<TrashSlot> {
        let is_free = self.busy.lock().insert(name.to_owned());
        is_free.then(|| TrashSlot { base: self.path.join(name), name: name.to_owned(), busy: Arc::clone(&self.busy) })
    }

    /// Reports that a volume has arrived, and that the limits must be checked.
    pub fn notify(&self) {
        self.changes.notify_one();
    }

    /// Waits for [`Self::notify`].
    pub async fn changed(&self) {
        self.changes.notified().await;
    }

    /// The disk space that releasing everything would free.
    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.volumes()?.iter().map(|volume| volume.bytes).sum())
    }

    /// Releases the volumes that have expired, and the oldest ones beyond the limits.
    pub fn expire(&self, now: Timestamp) -> io::Result<()> {
        let _releasing = self.releasing.lock();
        let limits = *self.limits.lock();
        let mut bytes = 0;
        let mut result = Ok(());
        for (newer, volume) in self.volumes()?.iter().rev().enumerate() {
            let reason = if now.since(volume.deleted_at) >= limits.keep {
                "undo.keep has passed"
            } else if volume.bytes > limits.max_bytes.saturating_sub(bytes) || newer >= MAX_VOLUMES {
                "the trash exceeds its limit (undo.max_volume_bytes)"
            } else {
                bytes += volume.bytes;
                continue;
            };
            result = result.and(self.release(&volume.name, reason));
        }
        result
    }

    /// Releases the oldest volumes until `has_space`. Returns whether the trash had any.
    pub(super) fn release_until(&self, has_space: &dyn Fn() -> bool) -> io::Result<bool> {
        let _releasing = self.releasing.lock();
        let volumes = self.volumes()?;
        let needed = volumes.iter().take_while(|_| !has_space());
        let released = needed.map(|volume| self.release(&volume.name, "the node needs the disk space"));
        released.fold(Ok(()), Result::and).map(|()| !volumes.is_empty())
    }

    fn release(&self, name: &str, reason: &str) -> io::Result<()> {
        let Some(slot) = self.slot(name) else { return Ok(()) };
        tracing::info!(volume = name, reason, "deleting the data of a deleted volume for good");
        slot.discard()
    }

    /// The volumes that are not in use, oldest first. What an interrupted release has left counts as the oldest.
    fn volumes(&self) -> io::Result<Vec<Trashed>> {
        let mut names = BTreeSet::new();
        for file in unless_missing(fs::read_dir(&self.path))?.into_iter().flatten() {
            names.extend(file?.path().file_stem().and_then(|stem| stem.to_str()).map(str::to_owned));
        }
        let mut volumes = Vec::new();
        for slot in names.iter().filter_map(|name| self.slot(name)) {
            let note = slot.note()?;
            let bytes = note.and_then(|note| note.bytes).unwrap_or_else(|| slot.measure(note));
            let deleted_at = note.map(|note| note.deleted_at).unwrap_or_default();
            volumes.push(Trashed { name: slot.name.clone(), deleted_at, bytes });
        }
        volumes.shared_sort_by_key(|volume| volume.deleted_at);
        Ok(volumes)
    }
}

impl TrashSlot {
    /// Where the volume's directory or image is.
    pub fn data_path(&self, is_image: bool) -> PathBuf {
        self.base.with_extension(if is_image { "img" } else { "" })
    }

    /// Discards an earlier volume of this name, and prepares for data that is deleted at `now`.
    pub fn prepare(&self, now: Timestamp) -> io::Result<()> {
        self.discard()?;
        self.write_note(Note { version: NOTE_VERSION, deleted_at: now, bytes: None })
    }

    /// Whether the trash has all of the volume's data.
    pub fn is_complete(&self, is_image: bool) -> io::Result<bool> {
        Ok(self.note()?.is_some() && self.data_path(is_image).try_exists()?)
    }

    /// Deletes the data for good, if there is any.
    pub fn discard(&self) -> io::Result<()> {
        if unless_missing(fs::remove_file(self.base.with_extension("note")))?.is_some() {
            self.base.parent().map_or(Ok(()), |trash| File::open(trash)?.sync_all())?;
        }
        // Without a directory, the project's note is left from a move, and the project belongs to the moved data.
        if self.base.try_exists()? {
            directory::remove(&self.base)?;
            quota::release(&self.base)?;
        }
        let remove = |extension| unless_missing(fs::remove_file(self.base.with_extension(extension))).map(drop);
        ["img", "project", "draft"].into_iter().try_for_each(remove)
    }

    /// A note is replaced atomically, so one that cannot be decoded is damaged, or from a later release.
    fn note(&self) -> io::Result<Option<Note>> {
        let path = self.base.with_extension("note");
        let Some(bytes) = unless_missing(fs::read(&path))? else { return Ok(None) };
        if let Ok(note) = serde_json::from_slice(&bytes) {
            return Ok(Some(note));
        }
        let age = fs::metadata(&path)?.modified()?.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Ok(Some(Note { version: NOTE_VERSION, deleted_at: Timestamp(0) + age, bytes: None }))
    }

    /// Data that cannot be measured counts as empty: it still expires, and is still released for space.
    fn measure(&self, note: Option<Note>) -> u64 {
        let sizes =
            [false, true].into_iter().filter_map(|is_image| shoal_transfer::used_bytes(&self.data_path(is_image)).ok());
        let bytes = sizes.sum();
        if let Some(Err(error)) = note.map(|note| self.write_note(Note { bytes: Some(bytes), ..note })) {
            tracing::debug!(volume = self.name, %error, "failed to record the size of a deleted volume");
        }
        bytes
    }

    fn write_note(&self, note: Note) -> io::Result<()> {
        write_durably(&self.base.with_extension("note"), &serde_json::to_vec(&note)?)
    }
}

impl Drop for TrashSlot {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MIB: usize = 1 << 20;

    fn at(hours: u64) -> Timestamp {
        Timestamp(0) + Duration::from_hours(hours)
    }

    /// A trash of 24 h and 4 MiB with volumes of these sizes, deleted at the hours 1, 2 and so on.
    fn trash_with(sizes: &[(&str, usize)]) -> (tempfile::TempDir, VolumeTrash) {
        let top = tempfile::tempdir().unwrap();
        let trash = VolumeTrash::new(top.path().to_owned());
        trash.set_limits(TrashLimits { keep: Duration::from_hours(24), max_bytes: 4 << 20 });
        for (hour, (name, bytes)) in (1..).zip(sizes) {
            let slot = trash.slot(name).unwrap();
            slot.prepare(at(hour)).unwrap();
            fs::create_dir(slot.data_path(false)).unwrap();
            fs::write(slot.data_path(false).join("rows"), vec![1; *bytes]).unwrap();
        }
        (top, trash)
    }

    fn names(trash: &VolumeTrash) -> Vec<String> {
        trash.volumes().unwrap().into_iter().map(|volume| volume.name).collect()
    }

    #[test]
    fn trash_releases_expired_oldest_and_oversized_volumes() {
        let (top, trash) = trash_with(&[("old", 2 * MIB), ("a", MIB), ("b", 2 * MIB), ("huge", 5 * MIB)]);
        trash.expire(at(5)).unwrap();
        assert_eq!(names(&trash), ["a", "b"]);
        trash.expire(at(26)).unwrap();
        assert_eq!(names(&trash), ["b"]);
        trash.expire(at(27)).unwrap();
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0);
    }

    #[test]
    fn trash_releases_only_what_space_needs_and_spares_a_volume_in_use() {
        let (_top, trash) = trash_with(&[("restoring", 1), ("a", 1), ("b", 1)]);
        let slot = trash.slot("restoring").unwrap();
        let checks = Cell::new(0);
        assert!(trash.release_until(&|| checks.replace(checks.get() + 1) > 0).unwrap());
        assert!(slot.is_complete(false).unwrap());
        drop(slot);
        assert_eq!(names(&trash), ["restoring", "b"]);
    }

    #[test]
    fn trash_never_offers_data_whose_release_was_interrupted() {
        let (top, trash) = trash_with(&[("half", 1)]);
        fs::remove_file(top.path().join("half.note")).unwrap();
        assert!(!trash.slot("half").unwrap().is_complete(false).unwrap());
        trash.expire(at(25)).unwrap();
        assert!(!top.path().join("half").exists());
    }

    #[test]
    fn trash_reads_the_note_format_of_version_1() {
        let (top, trash) = trash_with(&[]);
        fs::write(top.path().join("pvc-1.note"), r#"{"version":1,"deletedAt":3600000000,"bytes":7}"#).unwrap();
        fs::write(top.path().join("pvc-1.img"), "image").unwrap();
        trash.expire(at(24)).unwrap();
        assert_eq!(trash.bytes().unwrap(), 7);
        assert!(trash.slot("pvc-1").unwrap().is_complete(true).unwrap());
    }
}
