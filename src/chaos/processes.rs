//! The processes of a machine, found by its network namespace: the node process, the edge process, shims and containers.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::test_bed::program::pin;
use shoal_cli::failure::Failure;
use shoal_cli::sandbox::program::parents;

/// How long a killed process may take to exit, and the interval between checks.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL: Duration = Duration::from_millis(5);

/// The processes in a node's network namespace: the node process, the edge process and the shims. With `containers`, also
/// their descendants.
///
/// # Errors
/// If the namespace does not exist.
pub fn of_machine(namespace: &str, containers: bool) -> Result<Vec<u32>, Failure> {
    let identity = |path: PathBuf| std::fs::metadata(path).map(|file| (file.dev(), file.ino()));
    let network = identity(pin(namespace))?;
    let all = parents();
    let inside = |pid: &u32| identity(format!("/proc/{pid}/ns/net").into()).is_ok_and(|other| other == network);
    let mut met: Vec<u32> = all.keys().copied().filter(inside).collect();
    let mut looked = 0;
    while containers && looked < met.len() {
        let parent = met.get(looked).copied();
        let fresh = all.iter().filter(|(pid, of)| Some(**of) == parent && !met.contains(pid));
        let fresh: Vec<u32> = fresh.map(|(pid, _)| *pid).collect();
        met.extend(fresh);
        looked += 1;
    }
    Ok(met)
}

/// Sends a signal to each process that still exists.
pub fn signal(pids: &[u32], signal: Signal) {
    for pid in pids.iter().filter_map(|pid| i32::try_from(*pid).ok()) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Kills processes and waits until all their threads have exited, so that their sockets and locks are free.
///
/// # Errors
/// If a process does not exit in time.
pub fn kill_and_wait(pids: &[u32]) -> Result<(), Failure> {
    signal(pids, Signal::SIGKILL);
    for _ in 0..EXIT_TIMEOUT.as_millis() / EXIT_POLL.as_millis() {
        if !pids.iter().copied().any(is_running) {
            return Ok(());
        }
        std::thread::sleep(EXIT_POLL);
    }
    Err(Failure::new(format!("one of the processes {pids:?} still runs {EXIT_TIMEOUT:?} after SIGKILL")))
}

fn is_running(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
    states.any(|status| !status.contains("State:\tZ"))
}
