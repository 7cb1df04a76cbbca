//! The mount namespace that a container is made in: a copy of the node's that nothing passes into or out of, but for the
//! volumes that ask for it.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use libcontainer::syscall::Syscall;
use libcontainer::syscall::linux::{AT_RECURSIVE, LinuxSyscall, MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH};
use nix::libc::{AT_FDCWD, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::overlay;
use super::wire::{Start, Volume};

const NONE: Option<&str> = None;

/// Moves this process into the namespace and mounts the root there: it goes by itself with the container's last process.
pub(super) fn prepare(start: &Start, bundle: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Taken before the ties to the node's namespace are cut.
    let volumes = start.volumes.iter().map(|volume| Ok((volume, copy(&volume.source)?)));
    let volumes = volumes.collect::<io::Result<Vec<_>>>()?;
    // Where the node's mounts are shared, as systemd makes them, it would otherwise see each of ours, and keep it.
    mount(NONE, "/", NONE, MsFlags::MS_PRIVATE | MsFlags::MS_REC, NONE)?;
    for (volume, tree) in volumes {
        place(volume, &tree).map_err(|error| io::Error::other(format!("{}: {error}", volume.source.display())))?;
    }
    overlay::mount(start, &bundle.join("rootfs"))
}

/// A copy of the mounts at `source` that still hears of what is mounted there, and tells of it.
fn copy(source: &Path) -> io::Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE;
    LinuxSyscall.open_tree(AT_FDCWD, source.to_str(), flags).map_err(io::Error::other)
}

fn place(volume: &Volume, tree: &OwnedFd) -> io::Result<()> {
    if let Some(above) = volume.target.parent() {
        fs::create_dir_all(above)?;
    }
    if fs::metadata(&volume.source)?.is_dir() {
        fs::create_dir_all(&volume.target)?;
    } else {
        fs::File::create(&volume.target)?;
    }
    let target = fs::File::open(&volume.target)?;
    let both = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
    LinuxSyscall.move_mount(tree.as_fd(), None, target.as_fd(), None, both).map_err(io::Error::other)?;
    if !volume.tells {
        mount(NONE, &volume.target, NONE, MsFlags::MS_SLAVE | MsFlags::MS_REC, NONE)?;
    }
    Ok(())
}
