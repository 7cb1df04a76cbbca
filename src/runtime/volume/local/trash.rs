//! The data of deleted local volumes and replaced data, kept so that users can bring it back.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::label;
use super::trash_entry::{TrashCause, TrashEntry};
use crate::volume::persistent::unless_missing;
use shoal_fault::fault;
use shoal_model::Timestamp;
use shoal_procedure::copies::TrashSelector;
use shoal_procedure::copies::deletion::{CopyFacts, DeletionCause, Disposal, MAX_TRASH_ENTRIES, plan_deletion};

/// The name of the trash among the areas of the volumes directory.
pub const TRASH_AREA: &str = "trash";
/// Maximum number of evictions that wait to become events. Further ones are only logged.
const MAX_EVICTIONS: usize = 100;

/// The settings `undo.keep` and `undo.max_volume_bytes`. By default nothing is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrashLimits {
    pub keep: Duration,
    pub max_bytes: u64,
}

/// Selects entries by the time of their deletion.
pub(super) type AgeFilter<'a> = &'a dyn Fn(Timestamp) -> bool;

/// One node's trash. Its methods block, except for the asynchronous ones and those that only read memory.
pub struct VolumeTrash {
    path: PathBuf,
    limits: Mutex<TrashLimits>,
    /// The names that have a [`TrashSlot`].
    busy: Arc<Mutex<BTreeSet<String>>>,
    /// Held while data is released, so that a caller that needs space waits for space that is being freed.
    releasing: Mutex<()>,
    changes: Notify,
    evictions: Mutex<Vec<String>>,
    evicted: Notify,
}

/// Exclusive access to one volume's entries in the trash.
pub struct TrashSlot {
    /// The base path of the entry of the volume's last deletion.
    base: PathBuf,
    name: String,
    busy: Arc<Mutex<BTreeSet<String>>>,
}

impl VolumeTrash {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            limits: Mutex::default(),
            busy: Arc::default(),
            releasing: Mutex::default(),
            changes: Notify::new(),
            evictions: Mutex::default(),
            evicted: Notify::new(),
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

    /// Waits for messages about data that was deleted before `undo.keep` had passed. Cancel-safe.
    pub async fn evictions(&self) -> Vec<String> {
        self.evicted.notified().await;
        std::mem::take(&mut *self.evictions.lock())
    }

    /// The disk space that a new copy can take from the trash.
    pub fn bytes(&self) -> io::Result<u64> {
        self.releasable_bytes(false)
    }

    /// Releases the entries that have expired or exceed the limits.
    pub fn expire(&self, now: Timestamp) -> io::Result<()> {
        let _releasing = self.releasing.lock();
        let TrashLimits { keep, max_bytes } = *self.limits.lock();
        let entries = self.entries(true)?;
        let planned = plan(&entries, DeletionCause::TrashLimits { now, keep, max_bytes }).into_iter();
        let reason = "the trash exceeds its limit (undo.max_volume_bytes)";
        planned.map(|(entry, disposal)| self.release(entry, disposal, reason)).fold(Ok(()), Result::and)
    }

    pub(super) fn releasable_bytes(&self, includes_replaced: bool) -> io::Result<u64> {
        Ok(self.entries(includes_replaced)?.iter().map(TrashEntry::bytes).sum())
    }

    /// Releases entries until `has_space`. Returns whether the trash had any.
    pub(super) fn release_until(
        &self,
        includes_replaced: bool,
        only: Option<AgeFilter<'_>>,
        has_space: &dyn Fn() -> bool,
    ) -> io::Result<bool> {
        let _releasing = self.releasing.lock();
        let mut entries = self.entries(includes_replaced)?;
        entries.retain(|entry| only.is_none_or(|is_selected| is_selected(entry.note.deleted_at)));
        let needed = plan(&entries, DeletionCause::DiskSpace).into_iter().take_while(|_| !has_space());
        let released = needed.map(|(entry, disposal)| self.release(entry, disposal, "the node needs the disk space"));
        released.fold(Ok(()), Result::and).map(|()| !entries.is_empty())
    }

    /// Whether entries of these sizes fit beside those that are not in use.
    pub(super) fn has_capacity(&self, sizes: &[u64]) -> io::Result<bool> {
        let entries = self.entries(true)?;
        let bytes: u64 = entries.iter().map(TrashEntry::bytes).chain(sizes.iter().copied()).sum();
        let max_bytes = self.limits.lock().max_bytes;
        Ok(self.is_enabled() && bytes <= max_bytes && entries.len() + sizes.len() <= MAX_TRASH_ENTRIES)
    }

    pub(super) fn report_eviction(&self, volume: &str, claim: &str, reason: &str) {
        tracing::warn!(volume, claim, reason, "deleting volume data before undo.keep has passed");
        let owner = if claim.is_empty() { String::new() } else { format!(" (claim {claim})") };
        let mut evictions = self.evictions.lock();
        if evictions.len() < MAX_EVICTIONS {
            evictions.push(format!("Former data of volume {volume}{owner} can no longer be recovered: {reason}"));
        }
        self.evicted.notify_one();
    }

    /// The base paths of all entries.
    pub(super) fn bases(&self) -> io::Result<BTreeSet<PathBuf>> {
        bases_in(&self.path)
    }

    fn release(&self, planned: &TrashEntry, disposal: Disposal, reason: &str) -> io::Result<()> {
        let Some(_slot) = self.slot(planned.volume()) else { return Ok(()) };
        // A new deletion may have taken this path since the plan was made.
        let entry = TrashEntry::read(planned.base.clone())?;
        if entry.note.deleted_at != planned.note.deleted_at {
            return Ok(());
        }
        if disposal == Disposal::Evict && entry.data.is_some() {
            self.report_eviction(entry.volume(), &entry.note.claim, reason);
        } else {
            tracing::info!(volume = entry.volume(), "deleting expired volume data for good");
        }
        entry.discard()
    }

    /// The measured entries of the volumes that are not in use.
    fn entries(&self, includes_replaced: bool) -> io::Result<Vec<TrashEntry>> {
        let mut entries = Vec::new();
        for base in self.bases()? {
            let Some(_slot) = self.slot(label::volume_name(&base)) else { continue };
            let mut entry = TrashEntry::read(base)?;
            if let Err(error) = entry.settle() {
                tracing::warn!(volume = entry.volume(), %error, "failed to put back data after an interrupted restore");
            } else if includes_replaced || !entry.is_replaced() {
                entry.measure();
                entries.push(entry);
            }
        }
        Ok(entries)
    }
}

impl TrashSlot {
    /// Also ends a replacement that a crash has interrupted.
    pub(super) fn entries(&self) -> io::Result<Vec<TrashEntry>> {
        let mut entries = Vec::new();
        for base in bases_in(self.base.parent().unwrap_or(&self.base))? {
            if label::volume_name(&base) == self.name {
                let mut entry = TrashEntry::read(base)?;
                entry.settle()?;
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// The complete entry that `selector` names.
    pub(super) fn find(&self, selector: TrashSelector) -> io::Result<Option<TrashEntry>> {
        let (from, to) = selector.revisions().unwrap_or_default();
        let is_selected = |entry: &TrashEntry| match (selector, entry.note.cause) {
            (TrashSelector::Entry(id), _) => entry.note.deleted_at.0 == id,
            (TrashSelector::Last, _) => entry.base == self.base,
            (_, TrashCause::Deleted(first, last)) => from <= last && first <= to,
            (TrashSelector::Earlier(_, _, time), _) if entry.note.deleted_at > time => false,
            (_, TrashCause::Unrecorded) => entry.base == self.base,
            (_, TrashCause::DeletedBefore(next)) => to < next,
            (_, TrashCause::Replacing | TrashCause::Replaced) => false,
        };
        let selected = self.entries()?.into_iter().filter(|entry| entry.data.is_some() && is_selected(entry));
        // An entry with its revision is certain. Of the others, the first that followed the deletion is its own.
        Ok(selected.min_by_key(|entry| (!matches!(entry.note.cause, TrashCause::Deleted(..)), entry.note.deleted_at)))
    }

    /// Frees the path of the last deletion for the one at `revision`.
    #[fault("trash-keyed-by-name", self.last()?.discard()?)]
    pub(super) fn retire_last(&self, revision: u64) -> io::Result<()> {
        let last = self.last()?;
        if let Some(data) = &last.data {
            let mut note = last.note.clone();
            if note.cause == TrashCause::Unrecorded {
                note.cause = TrashCause::DeletedBefore(revision);
            }
            let retired = TrashEntry::create(self.base_at(note.deleted_at), note)?;
            label::move_data(data, &retired.data_path(data.extension().is_some()), None)?;
        }
        last.discard()
    }

    /// Makes the entry of the last deletion that of the deletion at `revision` too.
    pub(super) fn extend_last(&self, revision: u64) -> io::Result<()> {
        let mut entry = self.last()?;
        let TrashCause::Deleted(first, last) = entry.note.cause else { return Ok(()) };
        entry.note.cause = TrashCause::Deleted(first, last.max(revision));
        entry.save()
    }

    pub(super) fn purge(&self, until: Option<Timestamp>) -> io::Result<()> {
        let mut entries = self.entries()?;
        entries.retain(|entry| until.is_none_or(|until| entry.note.deleted_at <= until));
        plan(&entries, DeletionCause::Purged).into_iter().try_for_each(|(entry, _)| entry.discard())
    }

    /// The first instant from `now` on that is not the ID of an entry.
    pub(super) fn unused_time(&self, mut now: Timestamp) -> io::Result<Timestamp> {
        let entries = self.entries()?;
        while entries.iter().any(|entry| entry.note.deleted_at == now || entry.base == self.base_at(now)) {
            now.0 += 1;
        }
        Ok(now)
    }

    pub(super) fn last(&self) -> io::Result<TrashEntry> {
        TrashEntry::read(self.base.clone())
    }

    pub(super) fn base_at(&self, time: Timestamp) -> PathBuf {
        self.base.with_file_name(format!("{}~{}", self.name, time.0))
    }
}

impl Drop for TrashSlot {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.name);
    }
}

fn plan(entries: &[TrashEntry], cause: DeletionCause) -> Vec<(&TrashEntry, Disposal)> {
    let copies = entries.iter().map(|entry| CopyFacts {
        volume: entry.volume(),
        namespace: entry.note.claim.split('/').next().unwrap_or_default(),
        time: entry.note.deleted_at,
        bytes: entry.bytes(),
    });
    let planned = plan_deletion(&copies.collect::<Vec<_>>(), cause);
    planned.into_iter().filter_map(|(index, disposal)| Some((entries.get(index)?, disposal))).collect()
}

fn bases_in(trash: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut bases = BTreeSet::new();
    for file in unless_missing(fs::read_dir(trash))?.into_iter().flatten() {
        bases.insert(file?.path().with_extension(""));
    }
    Ok(bases)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::trash_entry::TrashNote;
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
            let note = TrashNote { deleted_at: at(hour), ..TrashNote::default() };
            let entry = TrashEntry::create(top.path().join(name), note).unwrap();
            fs::create_dir(&entry.base).unwrap();
            fs::write(entry.base.join("rows"), vec![1; *bytes]).unwrap();
        }
        (top, trash)
    }

    fn names(trash: &VolumeTrash) -> Vec<String> {
        trash.entries(true).unwrap().iter().map(|entry| entry.volume().to_owned()).collect()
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
        assert!(trash.release_until(true, None, &|| checks.replace(checks.get() + 1) > 0).unwrap());
        assert!(slot.find(TrashSelector::Last).unwrap().is_some());
        drop(slot);
        assert_eq!(names(&trash), ["b", "restoring"]);
    }

    #[test]
    fn trash_never_offers_data_whose_release_was_interrupted() {
        let (top, trash) = trash_with(&[("half", 1)]);
        fs::remove_file(top.path().join("half.note")).unwrap();
        assert!(trash.slot("half").unwrap().find(TrashSelector::Last).unwrap().is_none());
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
        assert!(trash.slot("pvc-1").unwrap().find(TrashSelector::Last).unwrap().is_some());
    }
}
