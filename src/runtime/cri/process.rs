//! The host processes of containers. CRI has no call that waits for an exit, sends a signal or aborts an exec, so the node
//! uses process descriptors for those. Under gVisor or Kata it finds no process, and callers have to do without.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::cgroup;
use crate::cgroup::pods::PodUsage;
use crate::stats::aliases::{CgroupAliases, runtime_id_of};
use shoal_model::CollectTree as _;

/// The flag in `/proc/PID/stat` of a process that has not called `execve` since its fork (`PF_FORKNOEXEC`).
const FORKED_WITHOUT_EXEC: u64 = 0x40;

/// A process descriptor, which never refers to a later process with the same PID.
pub struct HostProcess(AsyncFd<OwnedFd>);

impl HostProcess {
    /// Opens `pid` if it runs in the cgroup of the container with this ID.
    pub fn open(pid: i32, runtime_id: &str) -> Option<Self> {
        // SAFETY: the call takes two integers.
        let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) }).ok()?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(i32::try_from(fd).ok()?) };
        // After the open: a PID that was reused before it fails this check.
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        groups.split(['/', '\n']).find(|name| runtime_id_of(name) == runtime_id)?;
        // SAFETY: an `OwnedFd` keeps the same descriptor open for as long as it lives.
        unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.ok().map(Self)
    }

    pub async fn exited(&self) {
        // An error means that the reactor is shutting down.
        let _ = self.0.readable().await;
    }

    /// A process that has exited is not an error.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        let no_details = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: the descriptor is open, and the kernel accepts a null pointer.
        let sent = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.0.as_raw_fd(), signal, no_details, 0) };
        match Errno::result(sent) {
            Ok(_) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Recognizes the process of an exec. The caller starts one exec at a time in a container.
pub struct ExecWatch {
    runtime_id: String,
    cgroup: PathBuf,
    earlier: BTreeSet<i32>,
}

impl ExecWatch {
    /// Call it before the exec starts. `None` if the container has no PID namespace of its own on this host: the process
    /// of an exec could not be told from an orphan then.
    pub fn begin(pod_cgroup: &Path, runtime_id: &str) -> Option<Self> {
        let cgroup = container_cgroup(pod_cgroup, runtime_id)?;
        let earlier = processes(&cgroup);
        let is_isolated = earlier.iter().any(|pid| is_in_host_namespace(*pid) == Some(false));
        is_isolated.then(|| Self { runtime_id: runtime_id.to_owned(), cgroup, earlier })
    }

    /// The new process in the container whose parent is outside, once it runs its own program.
    pub fn find(&self) -> Option<HostProcess> {
        processes(&self.cgroup).difference(&self.earlier).find_map(|pid| {
            let process = HostProcess::open(*pid, &self.runtime_id)?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            let parent = fields.nth(1)?.parse().ok()?;
            let flags: u64 = fields.nth(4)?.parse().ok()?;
            let has_entered = !is_in_host_namespace(*pid)? && is_in_host_namespace(parent)?;
            (has_entered && flags & FORKED_WITHOUT_EXEC == 0).then_some(process)
        })
    }
}

/// The cgroup of a container, if it has one below the pod's.
pub fn container_cgroup(pod_cgroup: &Path, runtime_id: &str) -> Option<PathBuf> {
    let names = child_cgroups(pod_cgroup);
    names.iter().find(|name| runtime_id_of(name) == runtime_id).map(|name| pod_cgroup.join(name))
}

/// The names of the cgroups directly below a pod's, in any hierarchy.
pub fn child_cgroups(pod_cgroup: &Path) -> BTreeSet<String> {
    let entries = cgroup::directories(pod_cgroup).into_iter().flat_map(fs::read_dir).flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.filter_map(|entry| entry.file_name().into_string().ok()).collect_tree()
}

/// The usage of a pod and of its running containers.
pub fn pod_usage(pod_cgroup: &Path, aliases: &CgroupAliases) -> PodUsage {
    let containers = child_cgroups(pod_cgroup).into_iter().filter_map(|child| {
        let (name, _) = aliases.container_of(&child)?;
        Some((name, cgroup::usage(&pod_cgroup.join(child))))
    });
    let containers = containers.filter(|(_, usage)| usage.processes > 0).collect_tree();
    PodUsage { whole: cgroup::usage(pod_cgroup), containers }
}

/// With systemd's conventions, crun runs the processes in a child named `container`.
fn processes(cgroup: &Path) -> BTreeSet<i32> {
    cgroup::processes(cgroup).into_iter().chain(cgroup::processes(&cgroup.join("container"))).collect_tree()
}

/// `None` if the process has exited.
fn is_in_host_namespace(pid: i32) -> Option<bool> {
    Some(fs::read_link(format!("/proc/{pid}/ns/pid")).ok()? == fs::read_link("/proc/self/ns/pid").ok()?)
}
