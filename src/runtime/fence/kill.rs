//! Kills a pod's processes, in the same way on cgroup v1 and v2.
//!
//! The pod is not frozen first. A process that waits for a disk never freezes, and the wait would delay the other pods.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cgroup::{self, freezer::CLASSES};
use crate::pause;

/// The maximum number of open pidfds.
const BATCH: usize = 64;

/// Returns whether the pod has a cgroup. Its sandbox is killed too, because with gVisor or Kata it contains the containers.
pub fn kill_pod(cgroup_root: &Path, uid: &str) -> bool {
    let mut exists = false;
    for class in CLASSES {
        let pod = cgroup_root.join(class).join(format!("pod{uid}"));
        let mut signalled = BTreeSet::new();
        for hierarchy in cgroup::directories(&pod).iter().filter(|directory| directory.exists()) {
            exists = true;
            for group in cgroup::below(hierarchy) {
                let child = group.strip_prefix(hierarchy).ok().and_then(|path| path.iter().next()).map(PathBuf::from);
                if child.as_ref().is_some_and(|name| is_spared(&name.to_string_lossy())) {
                    continue;
                }
                // Only a group that keeps forking has new processes in every round.
                if (0..3).all(|_| kill_new_processes(&group, &mut signalled)) {
                    cgroup::kill_everything(&pod.join(child.unwrap_or_default()));
                }
            }
        }
        if !signalled.is_empty() {
            // On cgroup v1, a pod that is frozen for a snapshot exits only after a thaw.
            cgroup::thaw(&pod);
        }
    }
    exists
}

/// The holder of a shared PID namespace stays, and so do CRI-O's monitors, which record the exit codes.
fn is_spared(child: &str) -> bool {
    let is_container = child.rsplit_once('.').is_some_and(|(_, attempt)| attempt.parse::<u32>().is_ok());
    child == pause::GROUP || (child.contains("conmon") && !is_container)
}

/// Returns whether the group had a process that was not in `signalled`.
fn kill_new_processes(group: &Path, signalled: &mut BTreeSet<i32>) -> bool {
    let new: Vec<i32> = processes(group).into_iter().filter(|pid| !signalled.contains(pid)).collect();
    for batch in new.chunks(BATCH) {
        let handles: Vec<_> = batch.iter().map(|pid| (*pid, open_pidfd(*pid))).collect();
        // A PID may have been reused before its pidfd was open, but then it has left the group.
        let members = processes(group);
        for (pid, handle) in handles.into_iter().filter(|(pid, _)| members.contains(pid)) {
            signalled.insert(pid);
            if let Ok(handle) = handle {
                kill_pidfd(&handle);
            } else {
                // Linux before 5.3, or no free descriptor.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
    !new.is_empty()
}

fn processes(group: &Path) -> Vec<i32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 1).collect()
}

fn open_pidfd(pid: i32) -> nix::Result<OwnedFd> {
    // SAFETY: the call takes no pointer, and returns a new descriptor.
    unsafe { Errno::result(libc::syscall(libc::SYS_pidfd_open, pid, 0)).map(|fd| OwnedFd::from_raw_fd(fd as RawFd)) }
}

fn kill_pidfd(process: &OwnedFd) {
    let info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open, and `info` may be null. The call fails if the process has exited.
    unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), libc::SIGKILL, info, 0) };
}

#[cfg(test)]
mod tests {
    use super::is_spared;

    #[test]
    fn no_container_name_escapes_the_kill() {
        assert!(["pause", "crio-conmon-1f", "crio-conmon-1f.scope"].into_iter().all(is_spared));
        assert!(!["pause.0", "crio-conmon-1f.2", "POD.0", "crio-1f"].into_iter().any(is_spared));
    }
}
