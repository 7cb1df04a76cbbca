//! Shims that are lost or stuck. If the daemon or its client dies during the creation of a task, the shim can stay without a
//! task, or with a task whose exit it never reports. No call of the daemon ends such a shim.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_world::task::spawn_blocking;
use tokio::time::timeout;

use super::api::NAMESPACE;
use crate::cgroup;
use crate::error::Error;

/// How long a shim may take to kill or to delete its task. It waits up to 14 s for the log pump during a deletion.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// Awaits a call that ends the task `id`. While the call hangs, kills the task's processes, and then its shim. The daemon
/// cleans up after a dead shim, and fails the calls to it.
pub(super) async fn kill_if_stuck<T>(id: &str, cgroup: &Path, call: impl Future<Output = T>) -> Result<T, Error> {
    let mut call = Box::pin(call);
    for _ in 0..2 {
        if let Ok(result) = timeout(STUCK_AFTER, &mut call).await {
            return Ok(result);
        }
        let (id, cgroup) = (id.to_owned(), cgroup.to_owned());
        spawn_blocking(move || escalate(&id, &cgroup)).await.map_err(|error| Error::System(error.to_string()))?;
    }
    let result = timeout(STUCK_AFTER, call).await;
    result.map_err(|_| Error::System(format!("timed out waiting for containerd to end the task {id}")))
}

/// The daemon reports an exit if the shim dies, so the shim stays while a process exists, as one that waits for a hung disk.
fn escalate(id: &str, cgroup: &Path) {
    if cgroup::processes(cgroup).is_empty() {
        tracing::warn!(container = id, "killing a containerd shim that does not respond");
        end_leftovers(id);
    } else {
        cgroup::kill_everything(cgroup);
    }
}

/// Kills the shims of a container. Its id holds the pod's uid, so it is no other node's.
pub(super) fn end_leftovers(id: &str) {
    let flags = format!("\0-namespace\0{NAMESPACE}\0-id\0{id}\0");
    let pids = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    for pid in pids {
        let says = |file: &str, text: &str| {
            fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|all| all.contains(text))
        };
        // The name first: reading a command line waits for a process that hangs.
        if says("comm", "containerd-shim") && says("cmdline", &flags) {
            // It may have ended meanwhile.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
