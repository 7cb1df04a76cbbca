//! The mount namespace that a container is made in. Nothing passes into or out of it, but for the volumes that ask for it.
//!
//! It holds only what this container needs. `libcontainer` reads the mount table over a dozen times for one start, and the node's
//! grows by five lines a pod; and root of a user namespace could not pass through the node's directories.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use libcontainer::syscall::Syscall;
use libcontainer::syscall::linux::{AT_RECURSIVE, LinuxSyscall, MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH};
use nix::libc::{AT_FDCWD, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE, S_IFDIR, S_IFMT};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::fstat;

use super::overlay;
use super::wire::{Start, Volume};
use crate::mounts;
use crate::userns::{self, UserNamespace};

const NONE: Option<&str> = None;

/// What `libcontainer` uses of the machine.
const KERNEL: [&str; 3] = ["/proc", "/sys", "/dev"];

/// Moves this process into the namespace and mounts the root there: it goes by itself with the container's last process.
pub(super) fn prepare(start: &Start, pod: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let users = start.users.as_ref();
    let wanted = start.volumes.iter().map(|volume| (volume, users.filter(|_| !volume.keeps_ids)));
    let wanted = wanted.chain(start.namespaces.iter().map(|pin| (pin, None)));
    // Taken before the ties to the node's namespace are cut.
    let trees = wanted.map(|(volume, users)| Ok((volume, copy(&volume.source, users)?)));
    let trees = trees.collect::<io::Result<Vec<_>>>()?;
    // Where the node's mounts are shared, as systemd makes them, it would otherwise see each of ours, and keep it.
    mounts::make_all_private()?;
    if users.is_some() {
        attach(&copy(&start.layers, users)?, &start.layers)?;
    }
    overlay::mount(start, &pod.join(&start.container).join("rootfs"))?;
    if let Some(directories) = super::hooks::host_directories(start, pod) {
        leave_the_node(pod, directories)?;
    }
    // Only now: unmounting the old root with a shared volume in it would unmount on the node what is in that volume.
    trees.iter().try_for_each(|(volume, tree)| place(volume, tree).map_err(|error| about(&volume.source, &error)))
}

/// Changes to an empty root with the kernel's file systems and the pod's directory, each at its usual path.
fn leave_the_node(pod: &Path, directories: Vec<&Path>) -> io::Result<()> {
    let kept = KERNEL.map(Path::new).into_iter().chain(directories).chain([pod]);
    let kept = kept.map(|path| Ok((path, copy(path, None)?)));
    let kept = kept.collect::<io::Result<Vec<_>>>()?;
    mounts::change_to_empty_root(pod)?;
    kept.iter().try_for_each(|(path, tree)| attach(tree, path))?;
    std::env::set_current_dir(pod)
}

/// A copy of the mounts at `source` that still hears of what is mounted there, and tells of it.
fn copy(source: &Path, users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE;
    let tree = LinuxSyscall.open_tree(AT_FDCWD, source.to_str(), flags).map_err(|error| about(source, &error))?;
    if let Some(users) = users {
        userns::map_ids(&tree, &users.path).map_err(|error| about(source, &error))?;
    }
    Ok(tree)
}

/// `libcontainer` takes over how a mount passes on what happens, and cannot change it.
fn place(volume: &Volume, tree: &OwnedFd) -> io::Result<()> {
    attach(tree, &volume.target)?;
    if !volume.tells {
        let propagation = if volume.private { MsFlags::MS_PRIVATE } else { MsFlags::MS_SLAVE };
        mount(NONE, &volume.target, NONE, propagation | MsFlags::MS_REC, NONE)?;
    }
    Ok(())
}

fn attach(tree: &OwnedFd, target: &Path) -> io::Result<()> {
    if fstat(tree)?.st_mode & S_IFMT == S_IFDIR {
        fs::create_dir_all(target)?;
    } else {
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::File::create(target)?;
    }
    let target = fs::File::open(target)?;
    let both = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
    LinuxSyscall.move_mount(tree.as_fd(), None, target.as_fd(), None, both).map_err(io::Error::other)
}

fn about(path: &Path, error: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}
