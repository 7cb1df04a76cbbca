//! Directories that outlive pods: making and removing those of the `local` provisioner, and `fsGroup` on what is in them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use nix::fcntl::{AtFlags, OFlag};
use nix::libc::{S_IFDIR, S_IFMT, S_IFREG};
use nix::sys::stat::{Mode, fchmod, fstat, fstatat};
use nix::unistd::{Gid, fchown};

use crate::directory::{self, Access, Directory};
use crate::mounts;

/// Deepest tree whose group is changed: each level holds a descriptor, and containers choose the depth.
const MAX_DEPTH: usize = 256;
/// What `fsGroup` adds to the mode of a file, and of a directory.
const FILE_BITS: u32 = 0o660;
const DIRECTORY_BITS: u32 = 0o2770;

/// Makes the directory `name` below `root`, durably.
pub(super) fn provision(root: &Path, name: &str) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    let all = Directory::open(root)?;
    // One that is in use keeps the mode that its owner gave it.
    if !all.enter(name).and_then(|there| there.names()).is_ok_and(|names| !names.is_empty()) {
        all.make(name, Access { mode: 0o777, group: None })?;
    }
    root.join(name).ancestors().take(3).try_for_each(|directory| File::open(directory)?.sync_all())
}

/// Removes it with all that is in it, unless something is mounted at it or inside: that would be somebody else's data.
pub(super) fn delete(root: &Path, name: &str) -> io::Result<()> {
    let path = match root.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        root => root?.join(name),
    };
    match mounts::below(&root.canonicalize()?)?.iter().find(|point| point.starts_with(&path)) {
        Some(point) => Err(io::Error::other(format!("{} is mounted; nothing was deleted", point.display()))),
        None => directory::remove(&path),
    }
}

/// Creates the directory atomically. An existing one is left alone, because containers may have changed its mode.
pub(super) fn empty(volumes: &Directory, name: &str, access: Access) -> io::Result<()> {
    match volumes.enter(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other.map(drop),
    }
    let draft = format!("{name}.new");
    volumes.make(&draft, access)?;
    volumes.rename(draft, volumes, name)
}

/// Replaces a file: after a crash it has the old content or the new.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("draft");
    fs::write(&draft, bytes).and_then(|()| rename_durably(&draft, path)).inspect_err(|_| drop(fs::remove_file(&draft)))
}

pub(super) fn rename_durably(draft: &Path, path: &Path) -> io::Result<()> {
    File::open(draft)?.sync_all()?;
    fs::rename(draft, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

pub(crate) fn unless_missing<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Gives everything in a volume to `group`. Unless `always`, a volume whose root has it already is left alone.
pub(super) fn share(volume: &Directory, group: u32, always: bool) -> io::Result<()> {
    let root = fstat(volume)?;
    let is_shared = root.st_gid == group && root.st_mode & DIRECTORY_BITS == DIRECTORY_BITS;
    if always || !is_shared { share_tree(volume, group, MAX_DEPTH) } else { Ok(()) }
}

/// Follows no link. A directory comes after its content, so the root tells whether the work was finished.
fn share_tree(directory: &Directory, group: u32, levels: usize) -> io::Result<()> {
    let levels =
        levels.checked_sub(1).ok_or_else(|| io::Error::other(format!("deeper than {MAX_DEPTH} directories")))?;
    for name in directory.names()? {
        let kind =
            fstatat(directory, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW).map(|found| found.st_mode & S_IFMT);
        let shared = match kind {
            Ok(S_IFDIR) => directory.enter(&name).and_then(|inner| share_tree(&inner, group, levels)),
            Ok(S_IFREG) => {
                directory.regular_file(&name, OFlag::O_RDONLY).and_then(|file| give(&file, group, FILE_BITS))
            }
            other => other.map(drop).map_err(io::Error::from),
        };
        // Another pod may be at work in it.
        shared.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    give(directory, group, DIRECTORY_BITS)
}

fn give(file: &impl std::os::fd::AsFd, group: u32, bits: u32) -> io::Result<()> {
    fchown(file, None, Some(Gid::from_raw(group)))?;
    Ok(fchmod(file, Mode::from_bits_truncate(fstat(file)?.st_mode | bits))?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn nothing_outside_of_a_volume_is_changed_through_a_link_or_deleted_through_a_mount() {
        let at = tempfile::tempdir().unwrap();
        let (root, volume, outside) = (at.path().join("all"), at.path().join("all/v"), at.path().join("outside"));
        provision(&root, "v").unwrap();
        fs::write(&outside, "").unwrap();
        fs::write(volume.join("file"), "").unwrap();
        symlink(&outside, volume.join("to-file")).unwrap();
        symlink(at.path(), volume.join("to-directory")).unwrap();
        share(&Directory::open(&volume).unwrap(), 4242, false).unwrap();
        assert_eq!(
            [&volume.join("file"), &outside].map(|file| fs::metadata(file).unwrap().gid() == 4242),
            [true, false]
        );

        let mounted = volume.join("mounted");
        mounts::memory(&mounted, Access { mode: 0o700, group: None }, None).unwrap();
        fs::write(mounted.join("theirs"), "").unwrap();
        let kept = delete(&root, "v").is_err() && mounted.join("theirs").exists() && volume.join("file").exists();
        mounts::detach(&mounted).unwrap();
        delete(&root, "v").unwrap();
        assert_eq!((kept, volume.exists(), outside.exists()), (true, false, true));
    }
}
