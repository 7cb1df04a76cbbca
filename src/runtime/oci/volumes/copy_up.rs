//! Copies a directory into an empty volume, so that a crash never leaves a part that looks like the whole.
//!
//! The copy is written to [`PARTIAL`] inside the volume, flushed, and renamed to [`COMPLETE`]. Its entries then move up.
//! Another container may change the volume at any time, so all writes go through descriptors and follow no link.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::fstatat;
use nix::unistd::{Gid, Uid, fchownat, fsync, syncfs};

use crate::directory::{Access, Directory};

pub(super) const PARTIAL: &str = ".shoal-copy-partial";
pub(super) const COMPLETE: &str = ".shoal-copy-complete";
const PRIVATE: Access = Access { mode: 0o700, group: None };
/// Each level holds two descriptors, and the image chooses the depth.
const MAX_DEPTH: usize = 128;

/// Serializes the pods that share a volume. A container could hold a file lock on the volume indefinitely.
static INSTALLING: Mutex<()> = Mutex::new(());

/// Whether the volume is empty or has an unfinished copy. The checks follow the order of a concurrent copy's steps.
pub(super) fn is_needed(volume: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(volume)? {
        if entry?.file_name() != "lost+found" {
            let volume = Directory::open(volume)?;
            return Ok(volume.enter(PARTIAL).is_ok() || volume.enter(COMPLETE).is_ok());
        }
    }
    Ok(true)
}

/// Copies `source` into the volume, or finishes an interrupted copy. Existing entries stay.
pub(super) fn install(source: &Path, volume: &Path) -> io::Result<()> {
    let _guard = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
    if !is_needed(volume)? {
        return Ok(());
    }
    let volume = Directory::open(volume)?;
    volume.remove(PARTIAL)?;
    if volume.enter(COMPLETE).is_err() {
        copy_tree(source, &volume.make(PARTIAL, PRIVATE)?, 0)?;
        // A database's directory is empty in its image, and need not wait for a flush of the whole disk.
        if fs::read_dir(source)?.next().is_some() {
            syncfs(&volume)?;
        }
        volume.rename(PARTIAL, &volume, COMPLETE)?;
        fsync(&volume)?;
    }
    let complete = volume.enter(COMPLETE)?;
    for name in complete.names()? {
        match fstatat(&volume, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(_) => {}
            Err(Errno::ENOENT) => complete.rename(&name, &volume, &name)?,
            Err(error) => return Err(error.into()),
        }
    }
    set_attributes(&as_file(&volume)?, &fs::metadata(source)?)?;
    fsync(&volume)?;
    volume.remove(COMPLETE)?;
    Ok(fsync(&volume)?)
}

/// Leaves out devices, pipes and sockets.
fn copy_tree(source: &Path, target: &Directory, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} deep")));
    }
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let name = entry.file_name();
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            let directory = target.make(&name, PRIVATE)?;
            copy_tree(&entry.path(), &directory, depth + 1)?;
            set_attributes(&as_file(&directory)?, &metadata)?;
        } else if metadata.is_file() {
            let mut file = target.regular_file(&name, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL)?;
            io::copy(&mut File::open(entry.path())?, &mut file)?;
            set_attributes(&file, &metadata)?;
        } else if metadata.is_symlink() {
            target.link(&name, fs::read_link(entry.path())?)?;
            let owner = Some(Uid::from_raw(metadata.uid()));
            let group = Some(Gid::from_raw(metadata.gid()));
            fchownat(target, name.as_os_str(), owner, group, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}

/// The owner comes first, because changing it clears the set-user-ID bit.
fn set_attributes(file: &File, metadata: &Metadata) -> io::Result<()> {
    fchown(file, Some(metadata.uid()), Some(metadata.gid()))?;
    file.set_permissions(metadata.permissions())?;
    file.set_modified(metadata.modified()?)
}

fn as_file(directory: &Directory) -> io::Result<File> {
    directory.as_fd().try_clone_to_owned().map(File::from)
}
