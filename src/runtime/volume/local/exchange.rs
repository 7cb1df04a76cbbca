//! Moves data between volumes and the trash: deletion, replacement, recovery and purging.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::contents::LocalVolumes;
use super::label;
use super::trash::{TRASH_AREA, TrashSlot};
use super::trash_entry::{TrashCause, TrashEntry, TrashNote};
use crate::error::Error;
use crate::volume::persistent::unless_missing;
use shoal_model::Timestamp;
use shoal_node::volume::{NodeVolume, SET_ASIDE};
use shoal_procedure::copies::deletion::{DeletionCause, Disposal};
use shoal_procedure::copies::{CopyLabel, TrashSelector};

/// How long a volume waits while the trash measures or releases one of its entries.
const SLOT_ATTEMPTS: usize = 600;
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const NO_SPACE: &str = "the node's trash cannot keep the data that would be replaced; free disk space, raise \
    undo.max_volume_bytes and undo.keep, or pass --accept-data-loss";

/// The circumstances in which a volume's data goes to the trash.
#[derive(Debug, Clone, Default)]
pub struct TrashRequest {
    /// `NAMESPACE/NAME`.
    pub claim: String,
    pub now: Timestamp,
    /// Whether data may be replaced although the trash cannot keep it.
    pub accepts_loss: bool,
}

/// What became of the data that a volume had before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    Nothing,
    /// It is the trash entry with this ID.
    Trashed(i64),
    Lost,
}

impl LocalVolumes {
    /// Moves the data of a volume that was released at `revision` to the trash, if `is_kept` and the trash has space.
    ///
    /// The caller deletes what is left before it drops the slot, so that no undo installs data in between.
    pub async fn move_to_trash(
        self: &Arc<Self>,
        volume: &NodeVolume,
        revision: u64,
        is_kept: bool,
        request: TrashRequest,
    ) -> Result<TrashSlot, Error> {
        self.with_slot(volume, move |this, slot, volume, path| {
            let _volume = this.lock_volumes(&[volume]);
            let deleted_at = slot.unused_time(request.now)?;
            let found = label::read(path)?;
            let is_wanted = found.is_some() && is_kept && this.trash().is_enabled();
            let fits_trash = is_wanted && !this.is_below_threshold();
            let cause = DeletionCause::Released { fits_trash };
            let is_image = Self::is_image(volume);
            // A volume that never got data was waiting for a restore, so its data is still that of its last deletion.
            let had_data = found.is_some() || label::is_for_other_data(path, &slot.last()?.data_path(is_image))?;
            let updated = if had_data { slot.retire_last(revision) } else { slot.extend_last(revision) };
            if cause.disposal() == Some(Disposal::Trash) {
                updated?;
                this.check_unused(volume, path)?;
                this.area(TRASH_AREA)?;
                let cause = TrashCause::Deleted(revision, revision);
                let note = TrashNote { deleted_at, claim: request.claim, label: found, cause, ..TrashNote::default() };
                let entry = TrashEntry::create(slot.last()?.base, note)?;
                label::move_data(path, &entry.data_path(is_image), None)?;
                return Ok(slot);
            }
            // A full disk must not stop the deletion that frees it.
            if let Err(error) = updated {
                tracing::warn!(volume = volume.handle, %error, "failed to update the trash");
            }
            if is_wanted {
                this.check_unused(volume, path)?;
                this.trash().report_eviction(&volume.handle, &request.claim, "the node's disk is almost full");
                // An interrupted deletion in place frees space, and its repetition would keep the rest as if it were whole.
                let incomplete = TrashEntry::read(slot.base_at(deleted_at))?;
                if this
                    .area(TRASH_AREA)
                    .and_then(|_| label::move_data(path, &incomplete.data_path(is_image), None))
                    .is_ok()
                {
                    incomplete.discard()?;
                }
            }
            Ok(slot)
        })
        .await
    }

    /// Gives the volume's data, if it has any, a name that no PersistentVolume has, so that it stays as an orphan.
    pub async fn set_aside(self: &Arc<Self>, volume: &NodeVolume, now: Timestamp) -> Result<(), Error> {
        let handle = format!("{}{SET_ASIDE}{}", volume.handle, now.0 / 1_000_000);
        let (path, kept) = (self.path(volume)?, self.path(&NodeVolume { handle, ..volume.clone() })?);
        let volume = volume.clone();
        self.run(move |this, _| {
            let _volume = this.lock_volumes(&[&volume]);
            let Some(found) = label::read(&path)? else { return Ok(()) };
            this.check_unused(&volume, &path)?;
            label::move_data(&path, &kept, Some(found))
        })
        .await
    }

    /// Like [`Self::install`], but the volume's data goes to the trash first. It returns after a failure or a crash.
    pub async fn replace(
        self: &Arc<Self>,
        volume: &NodeVolume,
        from: &Path,
        request: TrashRequest,
    ) -> Result<Replacement, Error> {
        let from = from.to_owned();
        self.with_slot(volume, move |this, slot, volume, _| {
            let _copy = this.lock_copies([&from]);
            this.exchange(&slot, volume, &from, label::read(&from)?, request)
        })
        .await
    }

    /// Like [`Self::replace`], with a trash entry. `None` if neither the trash nor the volume has that data.
    pub async fn recover(
        self: &Arc<Self>,
        volume: &NodeVolume,
        selector: TrashSelector,
        request: TrashRequest,
    ) -> Result<Option<Replacement>, Error> {
        self.with_slot(volume, move |this, slot, volume, path| {
            let origin = format!("trash:{}{selector}", volume.handle);
            let entry = slot.find(selector)?;
            // An older release installs the data of a deletion without a label.
            let may_lack_label = entry.is_none() && !matches!(selector, TrashSelector::Entry(_));
            if label::read(path)?
                .is_some_and(|live| live.origin == origin || (may_lack_label && live.origin.is_empty()))
            {
                return Self::finish_install(volume, path).map(|_| Some(Replacement::Nothing));
            }
            let Some(entry) = entry else { return Ok(None) };
            let found = entry.label()?.map(|found| CopyLabel { origin, ..found });
            let replaced = this.exchange(&slot, volume, &entry.data_path(Self::is_image(volume)), found, request)?;
            entry.discard()?;
            Ok(Some(replaced))
        })
        .await
    }

    /// Deletes the volume's entries in the trash for good, except those that entered it after `until`.
    pub async fn purge(self: &Arc<Self>, volume: &NodeVolume, until: Option<Timestamp>) -> Result<(), Error> {
        self.with_slot(volume, move |_, slot, _, _| slot.purge(until)).await
    }

    /// Whether the trash could keep the data of all these volumes now.
    pub async fn fits_trash(self: &Arc<Self>, volumes: &[NodeVolume]) -> Result<bool, Error> {
        let paths = volumes.iter().map(|volume| self.path(volume)).collect::<Result<Vec<_>, Error>>()?;
        self.run(move |this, _| {
            let mut sizes = Vec::new();
            for path in paths.iter().filter(|path| !is_empty_directory(path)) {
                sizes.extend(unless_missing(shoal_transfer::used_bytes(path))?);
            }
            Ok(sizes.is_empty() || this.can_keep(&sizes)?)
        })
        .await
    }

    fn exchange(
        &self,
        slot: &TrashSlot,
        volume: &NodeVolume,
        from: &Path,
        new_label: Option<CopyLabel>,
        request: TrashRequest,
    ) -> io::Result<Replacement> {
        let path = self.path(volume).map_err(io::Error::other)?;
        Self::prepare_install(volume, from, true)?;
        let lock = self.lock_volumes(&[volume]);
        let deleted_at = slot.unused_time(request.now)?;
        let Some(old_label) = label::read(&path)? else {
            label::move_data(from, &path, new_label)?;
            return Self::finish_install(volume, &path).map(|_| Replacement::Nothing);
        };
        self.check_unused(volume, &path)?;
        // Damaged data that cannot be measured must still be replaceable.
        let bytes = shoal_transfer::used_bytes(&path).unwrap_or_default();
        let mut sizes = vec![bytes];
        for mut entry in slot.entries()?.into_iter().filter(|entry| entry.data.as_deref() != Some(from)) {
            entry.measure();
            sizes.push(entry.bytes());
        }
        let is_empty = is_empty_directory(&path);
        let accepts_loss = request.accepts_loss || is_empty;
        let cause = DeletionCause::Replaced { fits_trash: self.can_keep(&sizes)?, accepts_loss };
        let disposal = cause.disposal().ok_or_else(|| io::Error::other(NO_SPACE))?;
        self.area(TRASH_AREA)?;
        let note = TrashNote {
            deleted_at,
            bytes: Some(bytes),
            claim: request.claim,
            label: Some(old_label),
            cause: TrashCause::Replacing,
            ..TrashNote::default()
        };
        let old = TrashEntry::create(slot.base_at(deleted_at), note)?;
        let moved = label::move_data(&path, &old.data_path(Self::is_image(volume)), None)
            .and_then(|()| label::move_data(from, &path, new_label));
        let mut old = TrashEntry::read(old.base)?;
        moved.and(old.settle())?;
        Self::finish_install(volume, &path)?;
        drop(lock);
        if disposal == Disposal::Trash {
            return Ok(Replacement::Trashed(deleted_at.0));
        }
        old.discard().map(|()| if is_empty { Replacement::Nothing } else { Replacement::Lost })
    }

    fn can_keep(&self, sizes: &[u64]) -> io::Result<bool> {
        Ok(self.spare_bytes()? > 0 && self.trash().has_capacity(sizes)?)
    }

    /// Runs `job` to its end on a blocking thread, with the volume's slot and its path.
    pub(super) async fn with_slot<T: Send + 'static>(
        self: &Arc<Self>,
        volume: &NodeVolume,
        job: impl FnOnce(&Self, TrashSlot, &NodeVolume, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.path(volume)?;
        let volume = volume.clone();
        for _ in 0..SLOT_ATTEMPTS {
            if let Some(slot) = self.trash().slot(&volume.handle) {
                return self.run(move |this, _| job(this, slot, &volume, &path)).await;
            }
            tokio::time::sleep(SLOT_POLL_INTERVAL).await;
        }
        Err(Error::Busy("the trash is still measuring or deleting a volume of this name".to_owned()))
    }
}

fn is_empty_directory(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

#[cfg(test)]
mod tests;
