//! User namespaces of pods with `hostUsers: false`: their ranges of ids, making and entering them, and id-mapped mounts.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use libcontainer::syscall::Syscall as _;
use libcontainer::syscall::linux::{AT_EMPTY_PATH, AT_RECURSIVE, LinuxSyscall, MountAttr};
use nix::libc::{AT_FDCWD, MOUNT_ATTR_IDMAP, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE, SIGCHLD};
use nix::sched::{CloneFlags, clone, setns};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{Gid, Pid, Uid, pause, setgid, setgroups, setuid};

pub use shoal_node::pod::UserNamespace;

/// User ids of one pod, and group ids (kubelet's default).
pub const IDS: u32 = 1 << 16;
/// Ids of the machine for all pods: above what `useradd` puts into `/etc/subuid`, within what systemd leaves to containers.
const POOL: Range<u32> = 0x4000_0000..0x7000_0000;
/// Stack of a process that only waits.
const STACK_BYTES: usize = 128 << 10;

/// A process in a new user namespace, killed when dropped: a thread cannot make one.
///
/// It is also killed when the thread that spawned it exits, so do not hold it across an `await`.
pub(crate) struct NamespaceHolder(Pid);

impl NamespaceHolder {
    /// Its root is `first_id` on the machine, and owns the new namespaces `others`.
    pub(crate) fn spawn(first_id: u32, others: CloneFlags) -> io::Result<Self> {
        let parent = Pid::this();
        let wait = Box::new(move || {
            while set_pdeathsig(Signal::SIGKILL).is_ok() && Pid::parent() == parent {
                pause();
            }
            0
        });
        // With descriptors of its own it would keep open what this process closes.
        let flags = others | CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_FILES;
        // SAFETY: the child has a copy of the memory and only makes system calls; the stack is ample for those.
        let holder = Self(unsafe { clone(wait, &mut vec![0; STACK_BYTES], flags, Some(SIGCHLD)) }?);
        for map in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{}/{map}", holder.0), format!("0 {first_id} {IDS}"))?;
        }
        Ok(holder)
    }

    /// The directory of its namespaces.
    pub(crate) fn namespaces(&self) -> PathBuf {
        format!("/proc/{}/ns", self.0).into()
    }
}

impl Drop for NamespaceHolder {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGKILL).and_then(|()| waitpid(self.0, None));
    }
}

/// Whether the kernel makes user namespaces, and id-mapped mounts of the file systems of `directories` (tmpfs: since Linux 6.3).
pub fn is_supported(directories: &[&Path]) -> bool {
    let probe = || {
        let holder = NamespaceHolder::spawn(POOL.start, CloneFlags::empty())?;
        let namespace = holder.namespaces().join("user");
        directories.iter().try_for_each(|directory| {
            let tree = LinuxSyscall.open_tree(AT_FDCWD, directory.to_str(), OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC);
            map_ids(&tree.map_err(io::Error::other)?, &namespace)
        })
    };
    probe().inspect_err(|error| tracing::info!(%error, "user namespaces are unavailable; pods with `hostUsers: false` will be rejected")).is_ok()
}

/// The first id of each range, beginning with the one that `hash` picks.
pub(crate) fn ranges(hash: u64) -> impl Iterator<Item = u32> {
    let all = POOL.step_by(IDS as usize);
    let count = all.len();
    all.cycle().skip(usize::try_from(hash % count as u64).unwrap_or(0)).take(count)
}

/// Makes the ids that files of a detached mount have on disk the ids that they have in `namespace`.
pub(crate) fn map_ids(tree: &OwnedFd, namespace: &Path) -> io::Result<()> {
    let namespace = File::open(namespace)?;
    let userns_fd = namespace.as_raw_fd().cast_unsigned().into();
    let change = MountAttr { attr_set: MOUNT_ATTR_IDMAP, attr_clr: 0, propagation: 0, userns_fd };
    LinuxSyscall
        .mount_setattr(tree.as_fd(), Path::new(""), AT_EMPTY_PATH | AT_RECURSIVE, &change, size_of::<MountAttr>())
        .map_err(|error| {
            io::Error::other(format!("cannot create an ID-mapped mount, which `hostUsers: false` requires: {error}"))
        })
}

/// Moves a process with one thread into `namespace`. It loses its capabilities outside, and keeps its user id until it sets one.
pub(crate) fn enter(namespace: &File) -> io::Result<()> {
    setgroups(&[])?;
    Ok(setns(namespace, CloneFlags::CLONE_NEWUSER)?)
}

/// Makes `id` this process's user and its only group.
pub(crate) fn become_user(id: u32) -> io::Result<()> {
    setgroups(&[])?;
    setgid(Gid::from_raw(id))?;
    Ok(setuid(Uid::from_raw(id))?)
}
