//! The edge process of a node under test. It outlives the node process, so tests find it by its PID file.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The PID file, relative to a data directory that has the default run directory.
const PID_FILE: &str = "run/edge.pid";
/// Interval and number of checks for the exit of a killed process.
const POLL: Duration = Duration::from_millis(10);
const MAX_POLLS: usize = 6000;

/// The running edge process of the node in `data`. The PID file may be absent or stale.
pub fn pid(data: &Path) -> Option<Pid> {
    let pid = Pid::from_raw(fs::read_to_string(data.join(PID_FILE)).ok()?.trim().parse().ok()?);
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let command_line = String::from_utf8_lossy(&command_line);
    (command_line.contains("edge") && command_line.contains(data.to_str()?)).then_some(pid)
}

/// Sends a signal to the edge process, if there is one.
pub fn signal(data: &Path, signal: Signal) {
    if let Some(pid) = pid(data) {
        // It may have exited since the check.
        let _ = kill(pid, signal);
    }
}

/// Kills the edge process, if there is one, and waits until its sockets are closed.
pub fn kill_9(data: &Path) {
    let Some(pid) = pid(data) else { return };
    let _ = kill(pid, Signal::SIGKILL);
    for _ in 0..MAX_POLLS {
        if !is_running(pid) {
            return;
        }
        sleep(POLL);
    }
    assert!(std::thread::panicking(), "the edge process {pid} still runs after SIGKILL");
}

/// Whether any thread of a process has not exited yet. A zombie does not count.
pub fn is_running(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    states.any(|status| !status.contains("State:\tZ"))
}
