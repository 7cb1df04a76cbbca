//! Parts of volumes: found once, through a descriptor, and mounted from it, so that nobody can put something else there
//! between the check and the mount.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use nix::mount::{MsFlags, mount};

use super::SubPath;
use crate::directory::{Access, Directory};
use crate::mounts;

/// Mounts `part` as `part.mount` in `mounts_of_pod`, whose path is `at`.
pub(super) fn bind(part: &SubPath, mounts_of_pod: &Directory, at: &Path) -> io::Result<()> {
    let found = File::from(find(&Directory::open(&part.volume)?, &part.path)?);
    let target = at.join(&part.mount);
    mounts::detach(&target)?;
    mounts_of_pod.remove(&part.mount)?;
    if found.metadata()?.is_dir() {
        mounts_of_pod.make(&part.mount, Access { mode: 0o700, group: None })?;
    } else {
        mounts_of_pod.create(&part.mount, b"", Access { mode: 0o600, group: None })?;
    }
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    let none: Option<&str> = None;
    Ok(mount(Some(source.as_str()), &target, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?)
}

/// Finds `path`, or makes it with the rights of the volume's own directory.
fn find(volume: &Directory, path: &Path) -> io::Result<OwnedFd> {
    if path.components().any(|part| !matches!(part, Component::Normal(_))) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path must stay inside the volume"));
    }
    match volume.resolve(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    let root = File::from(volume.resolve(Path::new("."))?).metadata()?;
    let mode = root.permissions().mode() & 0o7777;
    // Directories of a group's own volume belong to the group by themselves.
    let group = (mode & 0o2000 != 0).then(|| root.gid());
    volume.make_all(path, Access { mode, group }).map_err(|error| match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            io::Error::new(error.kind(), "the path does not exist in the read-only volume")
        }
        _ => error,
    })?;
    volume.resolve(path)
}
