//! The label that records which data a directory or an image holds, and the rename that carries it along.
//!
//! The label of `<name>[.img]` is the file `.<name>.label` beside it. It names the inode that it describes, so it does not
//! apply to other data that an older release or an administrator has put under that name.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};

use super::quota;
use crate::volume::persistent::{unless_missing, write_durably};
use shoal_model::{Timestamp, json_text};
use shoal_procedure::copies::{CopyLabel, DataIdentity};

#[derive(Serialize, Deserialize)]
struct LabelFile {
    inode: Inode,
    label: CopyLabel,
}

/// File systems reuse the number of a deleted inode.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Inode {
    number: u64,
    born: Timestamp,
}

/// `None` if there is no data. Data without a valid label is identified by its name and its birth time.
pub(super) fn read(path: &Path) -> io::Result<Option<CopyLabel>> {
    read_for(path, path)
}

/// Like [`read()`], for data that may have been renamed from `path` to `data` without its label.
pub(super) fn read_for(path: &Path, data: &Path) -> io::Result<Option<CopyLabel>> {
    let Some(inode) = unless_missing(inode_of(data))? else { return Ok(None) };
    if let Some(file) = read_file(path)?.filter(|file| file.inode == inode) {
        return Ok(Some(file.label));
    }
    let data = DataIdentity { volume: volume_name(path).to_owned(), created: inode.born };
    Ok(Some(CopyLabel { data, time: inode.born, origin: String::new() }))
}

/// Labels the data that is at `data` now, and at `path` when the label is read.
pub(super) fn write(path: &Path, data: &Path, label: CopyLabel) -> io::Result<()> {
    write_durably(&label_path(path), &serde_json::to_vec(&LabelFile { inode: inode_of(data)?, label })?)
}

/// Like [`write()`], for steps that a full disk must not stop.
pub(super) fn write_or_warn(path: &Path, data: &Path, label: CopyLabel) {
    if let Err(error) = write(path, data, label) {
        tracing::warn!(%error, path = %path.display(), "failed to record the identity of volume data");
    }
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(label_path(path))).map(drop)
}

/// Whether `path` has a label for other data than is at `data`.
pub(super) fn is_for_other_data(path: &Path, data: &Path) -> io::Result<bool> {
    let inode = unless_missing(inode_of(data))?;
    Ok(read_file(path)?.is_some_and(|file| Some(file.inode) != inode))
}

/// Data that an older release has installed has none. That release also leaves the labels of earlier copies behind.
pub(super) fn has_origin(path: &Path) -> io::Result<bool> {
    Ok(read(path)?.is_some_and(|label| !label.origin.is_empty()))
}

/// Renames data durably. Its label and its quota's note are written first, so that it has them after a crash at any point.
pub(super) fn move_data(from: &Path, to: &Path, label: Option<CopyLabel>) -> io::Result<()> {
    if to.try_exists()? {
        let message = format!("{} already exists and was not replaced", to.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    let project = quota::project(from)?;
    // A note without data is left from a crash, and its project may belong to other data by now.
    unless_missing(fs::remove_file(to.with_extension("project")))?;
    if let Some(project) = project {
        write_durably(&to.with_extension("project"), project.to_string().as_bytes())?;
    }
    if let Some(label) = label {
        write_or_warn(to, from, label);
    }
    renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE)?;
    unless_missing(fs::remove_file(from.with_extension("project")))?;
    remove(from)?;
    sync_parent(to).and(sync_parent(from))
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// The file's name without its extension, and without the ID of a trash entry.
pub(super) fn volume_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()?.split(['.', '~']).next()).unwrap_or_default()
}

/// A damaged label must not make its data unusable.
fn read_file(path: &Path) -> io::Result<Option<LabelFile>> {
    let Some(bytes) = unless_missing(fs::read(label_path(path)))? else { return Ok(None) };
    let file = json_text::read::<LabelFile>(&bytes);
    if let Err(error) = &file {
        tracing::warn!(%error, path = %path.display(), "ignoring a damaged label of volume data");
    }
    Ok(file.ok())
}

fn inode_of(path: &Path) -> io::Result<Inode> {
    let metadata = fs::metadata(path)?;
    let born = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(Inode { number: metadata.ino(), born: Timestamp(0) + born.unwrap_or_default() })
}

fn label_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.label", path.file_stem().unwrap_or_default().display()))
}
