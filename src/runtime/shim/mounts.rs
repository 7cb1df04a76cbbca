//! The mount namespace that a container is made in. Nothing passes into or out of it, but for the volumes that ask for it.
//!
//! It holds only what this container needs: the node's mount table grows by five lines a pod, `libcontainer` reads and copies the
//! table, and root of a user namespace could not pass through the node's directories.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::Path;

use libcontainer::syscall::Syscall;
use libcontainer::syscall::linux::{AT_RECURSIVE, LinuxSyscall, MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH};
use nix::libc::{AT_FDCWD, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE, S_IFDIR, S_IFMT};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::stat::fstat;
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, fork};

use super::overlay;
use super::wire::{Start, Volume, receive, send};
use crate::mounts;
use crate::userns::{self, UserNamespace};

const NONE: Option<&str> = None;

/// What `libcontainer` uses of the machine.
const KERNEL: [&str; 3] = ["/proc", "/sys", "/dev"];
/// Where the image store's layers and the container's writable directories are attached below the empty root.
const LAYERS: &str = "/.layers";
const SCRATCH: &str = "/.scratch";
/// The only directory of an [`EmptyNamespace`].
const NEW_ROOT: &str = "/new";

/// A mount namespace with one empty file system, which all shims share and never change.
///
/// A start copies it instead of the node's namespace, whose copy takes longer with every pod.
#[derive(Default)]
pub(super) struct EmptyNamespace(Option<OwnedFd>);

impl EmptyNamespace {
    /// Creates it in a child. If that fails, each start empties a copy of the node's namespace, and reports the cause.
    pub(super) fn create() -> Self {
        let create = || -> io::Result<Option<OwnedFd>> {
            let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
            // SAFETY: the zygote has one thread, so the child may run any code.
            let ForkResult::Parent { child } = unsafe { fork() }? else {
                let sent = empty_own_namespace().and_then(|own| {
                    // In a chroot, `setns` leads to another root, and the namespace is of no use.
                    setns(&own, CloneFlags::CLONE_NEWNS)?;
                    fs::metadata(NEW_ROOT)?;
                    send(theirs.as_fd(), &(), &[own.as_raw_fd()])
                });
                // SAFETY: ends this process, nothing else.
                unsafe { nix::libc::_exit(i32::from(sent.is_err())) }
            };
            drop(theirs);
            let received = receive::<()>(ours.as_fd());
            // This fails if the zygote inherited an ignored SIGCHLD, and then the kernel reaps the child.
            let _ = waitpid(child, None);
            Ok(received?.and_then(|((), mut namespace)| namespace.pop()))
        };
        Self(create().unwrap_or(None))
    }

    /// Moves this process into a new mount namespace with an empty root of its own.
    fn enter_copy(&self) -> io::Result<()> {
        match &self.0 {
            Some(namespace) => {
                setns(namespace, CloneFlags::CLONE_NEWNS).and_then(|()| unshare(CloneFlags::CLONE_NEWNS))?
            }
            None => drop(empty_own_namespace()?),
        }
        mounts::change_to_empty_root(Path::new(NEW_ROOT))
    }
}

/// Moves this process into the namespace and mounts the root there: it goes by itself with the container's last process.
pub(super) fn prepare(start: &Start, pod: &Path, empty: &EmptyNamespace) -> io::Result<()> {
    let users = start.users.as_ref();
    let wanted = start.volumes.iter().map(|volume| (volume, users.filter(|_| !volume.keeps_ids)));
    let wanted = wanted.chain(start.namespaces.iter().map(|pin| (pin, None)));
    // Taken before this process leaves the node's namespace.
    let trees = wanted.map(|(volume, users)| Ok((volume, copy(&volume.source, users)?)));
    let trees = trees.collect::<io::Result<Vec<_>>>()?;
    let rootfs = pod.join(&start.container).join("rootfs");
    if let Some(directories) = super::hooks::host_directories(start, pod) {
        let same = KERNEL.map(Path::new).into_iter().chain(directories).chain([pod]).map(|path| (path, None, path));
        let root = [(&*start.layers, users, Path::new(LAYERS)), (overlay::scratch(start)?, None, Path::new(SCRATCH))];
        leave_the_node(same.chain(root), empty)?;
        std::env::set_current_dir(pod)?;
        overlay::mount_from(start, Path::new(LAYERS), Path::new(SCRATCH), &rootfs)?;
    } else {
        unshare(CloneFlags::CLONE_NEWNS)?;
        // If the node's mounts are shared, as systemd makes them, it would otherwise see each of ours, and keep it.
        mounts::make_all_private()?;
        overlay::mount(start, &rootfs)?;
    }
    trees.iter().try_for_each(|(volume, tree)| place(volume, tree).map_err(|error| about(&volume.source, &error)))
}

/// Changes to an empty root with only the `kept` directories of the node: source, ID mapping and target.
fn leave_the_node<'a>(
    kept: impl Iterator<Item = (&'a Path, Option<&'a UserNamespace>, &'a Path)>,
    empty: &EmptyNamespace,
) -> io::Result<()> {
    let kept = kept.map(|(source, users, target)| Ok((copy(source, users)?, target)));
    let kept = kept.collect::<io::Result<Vec<_>>>()?;
    empty.enter_copy()?;
    for (tree, target) in kept {
        attach(&tree, target)?;
        // The copy is still a peer of the node's mount, and the next target may be inside it.
        mount(NONE, target, NONE, MsFlags::MS_PRIVATE | MsFlags::MS_REC, NONE)?;
    }
    Ok(())
}

/// Moves this process into a new mount namespace that has only [`NEW_ROOT`], and returns the namespace.
fn empty_own_namespace() -> io::Result<fs::File> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let own = fs::File::open("/proc/self/ns/mnt")?;
    mounts::make_all_private()?;
    mounts::change_to_empty_root(Path::new("/proc"))?;
    fs::create_dir(NEW_ROOT)?;
    Ok(own)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_root_is_entered_from_a_chroot() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let in_chroot = || {
            // This also gives the thread its own root and working directory.
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mounts::make_all_private().unwrap();
            // `pivot_root` requires the current root to be a mount point.
            mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
            fs::create_dir(root.join("proc")).unwrap();
            mount(Some("/proc"), &root.join("proc"), NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE).unwrap();
            nix::unistd::chroot(root).unwrap();
            std::env::set_current_dir("/").unwrap();
            let empty = EmptyNamespace::create();
            assert!(empty.0.is_none(), "`setns` would leave the chroot");
            empty.enter_copy().unwrap();
            assert_eq!(fs::read_dir("/").unwrap().count(), 0);
        };
        std::thread::scope(|scope| scope.spawn(in_chroot).join().unwrap());
    }
}
