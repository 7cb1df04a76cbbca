//! The files of one entry in the trash.
//!
//! ```text
//! <root>/.trash/<name>[.img]        the data of the volume's last deletion, where older releases look for it
//! <root>/.trash/<name>~<id>[.img]   the data of an earlier deletion, or replaced data; older releases only expire it
//! <root>/.trash/<name>[~<id>].note  which data it is, when it arrived, and its size
//! ```
//!
//! Only data with a note is complete. The note is written before the data arrives, and removed before any of it is deleted.

use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{label, quota};
use crate::directory;
use crate::volume::persistent::{unless_missing, write_durably};
use shoal_model::{Timestamp, json_text};
use shoal_procedure::copies::CopyLabel;

const NOTE_VERSION: u32 = 1;

pub(super) struct TrashEntry {
    /// The path of a directory. The other paths add an extension.
    pub base: PathBuf,
    /// The default if the entry has none, so that what an interrupted release has left counts as the oldest.
    pub note: TrashNote,
    /// The directory or the image, if it is complete.
    pub data: Option<PathBuf>,
}

/// Older releases write only the first three fields, and ignore the others.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TrashNote {
    pub version: u32,
    /// Also the ID of the entry among those of its volume.
    pub deleted_at: Timestamp,
    /// `None` until it has been measured.
    pub bytes: Option<u64>,
    /// `NAMESPACE/NAME`.
    #[serde(default)]
    pub claim: String,
    pub label: Option<CopyLabel>,
    #[serde(default)]
    pub cause: TrashCause,
}

/// Why the data is in the trash.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum TrashCause {
    /// An older release deleted the volume.
    #[default]
    Unrecorded,
    /// An older release deleted the volume, which was deleted again at this revision.
    DeletedBefore(u64),
    /// The first and the last revision at which the PersistentVolume was released without getting other data in between.
    Deleted(u64, u64),
    /// Other data is about to take its place. It returns if that does not happen.
    Replacing,
    Replaced,
}

impl TrashEntry {
    pub fn read(base: PathBuf) -> io::Result<Self> {
        let path = base.with_extension("note");
        let Some(bytes) = unless_missing(fs::read(&path))? else {
            return Ok(Self { base, note: TrashNote::default(), data: None });
        };
        // A note is replaced atomically, so one that cannot be decoded is damaged, or from a later release.
        let note = match json_text::read::<TrashNote>(&bytes) {
            Ok(note) => note,
            Err(_) => {
                let age = fs::metadata(&path)?.modified()?.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
                TrashNote { deleted_at: Timestamp(0) + age, ..TrashNote::default() }
            }
        };
        let data = if base.try_exists()? { base.clone() } else { base.with_extension("img") };
        Ok(Self { base, note, data: data.try_exists()?.then_some(data) })
    }

    /// Prepares for the arrival of data.
    pub fn create(base: PathBuf, note: TrashNote) -> io::Result<Self> {
        let entry = Self { base, note, data: None };
        entry.save()?;
        Ok(entry)
    }

    pub fn save(&self) -> io::Result<()> {
        let note = TrashNote { version: NOTE_VERSION, ..self.note.clone() };
        write_durably(&self.base.with_extension("note"), &serde_json::to_vec(&note)?)
    }

    /// Deletes the data for good, if there is any.
    pub fn discard(&self) -> io::Result<()> {
        if unless_missing(fs::remove_file(self.base.with_extension("note")))?.is_some() {
            label::sync_parent(&self.base)?;
        }
        // Without a directory, the project's note is left from a move, and the project belongs to the moved data.
        if self.base.try_exists()? {
            directory::remove(&self.base)?;
            quota::release(&self.base)?;
        }
        let remove = |extension| unless_missing(fs::remove_file(self.base.with_extension(extension))).map(drop);
        ["img", "project", "draft"].into_iter().try_for_each(remove)
    }

    /// Ends a replacement: the data returns to its volume, unless other data has arrived there.
    pub fn settle(&mut self) -> io::Result<()> {
        if self.note.cause != TrashCause::Replacing {
            return Ok(());
        }
        let (Some(data), Some(trash)) = (&self.data, self.base.parent()) else { return self.discard() };
        let live = trash.with_file_name(self.volume()).with_extension(data.extension().unwrap_or_default());
        if live.try_exists()? {
            self.note.cause = TrashCause::Replaced;
            self.save_or_log();
            return Ok(());
        }
        label::move_data(data, &live, self.note.label.clone())?;
        self.data = None;
        self.discard()
    }

    /// Data that cannot be measured counts as empty: it still expires, and is still released for space.
    pub fn measure(&mut self) {
        if self.note.bytes.is_some() && self.data.is_some() {
            return;
        }
        let paths = [false, true].map(|is_image| self.data_path(is_image));
        self.note.bytes = Some(paths.iter().filter_map(|path| shoal_transfer::used_bytes(path).ok()).sum());
        if self.data.is_some() {
            self.save_or_log();
        }
    }

    /// The label of complete data, as of its arrival in the trash.
    pub fn label(&self) -> io::Result<Option<CopyLabel>> {
        let (Some(data), Some(trash)) = (&self.data, self.base.parent()) else { return Ok(None) };
        // An older release leaves the label beside the volume's path.
        let found = self.note.label.clone().or(label::read_for(&trash.with_file_name(self.volume()), data)?);
        Ok(found.map(|found| CopyLabel { time: self.note.deleted_at, ..found }))
    }

    pub fn data_path(&self, is_image: bool) -> PathBuf {
        self.base.with_extension(if is_image { "img" } else { "" })
    }

    pub fn volume(&self) -> &str {
        label::volume_name(&self.base)
    }

    pub fn bytes(&self) -> u64 {
        self.note.bytes.unwrap_or_default()
    }

    pub fn is_replaced(&self) -> bool {
        matches!(self.note.cause, TrashCause::Replacing | TrashCause::Replaced)
    }

    /// For changes that the next reader repeats, and that a full disk must not stop.
    fn save_or_log(&self) {
        if let Err(error) = self.save() {
            tracing::debug!(volume = self.volume(), %error, "failed to update a note in the trash");
        }
    }
}
