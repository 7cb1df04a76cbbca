//! `shoal cri guard`: kills fenced pods at their deadlines. It uses only files and cgroups, so it works while the node
//! process and the runtime are down. A node has one guard, which exits when no pod has a deadline.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::client::io_failure;
use super::process::child_cgroups;
use super::records::PodRecords;
use crate::{Error, cgroup, uptime};

/// The running guard holds a lock on this file.
const LOCK: &str = "guard.lock";
/// The guard's cgroup below the parent of all pods, where `shoal down` finds it.
const CGROUP: &str = "cri-guard";
/// The longest time until a new or shortened deadline is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an expired pod is searched for new processes.
const EXPIRED_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the guard unless it runs. The caller has written the deadline.
pub async fn ensure(binary: &Path, records: &PodRecords, cgroup_root: &Path) -> Result<(), Error> {
    let failed = |error: &dyn std::fmt::Display| io_failure("start the fencing guard", error);
    if is_running(records).map_err(|error| failed(&error))? {
        return Ok(());
    }
    let mut command = tokio::process::Command::new(binary);
    command.args(["cri", "guard"]).arg(&records.root).arg(cgroup_root).env_clear().stdin(Stdio::null());
    let output = command.output().await.map_err(|error| failed(&error))?;
    if output.status.success() { Ok(()) } else { Err(failed(&String::from_utf8_lossy(&output.stderr).trim())) }
}

/// The first process exits once the guard runs in the background.
pub fn run(records: &PodRecords, cgroup_root: &Path) -> io::Result<()> {
    let Some(mut lock) = acquire(records)? else { return Ok(()) };
    cgroup::enter(&cgroup_root.join(CGROUP), std::process::id())?;
    nix::unistd::daemon(false, false)?;
    loop {
        if let Some(wait) = enforce(records) {
            std::thread::sleep(wait);
            continue;
        }
        // The node may have written a deadline since the scan, and seen the lock.
        drop(lock);
        if enforce(records).is_none() {
            return Ok(());
        }
        let Some(again) = acquire(records)? else { return Ok(()) };
        lock = again;
    }
}

/// Kills the pod if its deadline has passed. Returns the time that is left; `None` if it has no deadline.
pub fn enforce_pod(records: &PodRecords, uid: &str) -> Option<Duration> {
    let left = records.deadline(uid)?.saturating_sub(uptime());
    if left.is_zero()
        && let Ok(Some(record)) = records.get(uid)
    {
        kill_pod(&record.cgroup);
    }
    Some(left)
}

/// Returns the time until the next scan; `None` if no pod has a deadline.
fn enforce(records: &PodRecords) -> Option<Duration> {
    let times = records.uids().into_iter().filter_map(|uid| enforce_pod(records, &uid));
    times.map(|left| if left.is_zero() { EXPIRED_INTERVAL } else { left.min(POLL_INTERVAL) }).min()
}

/// The sandbox is killed too, because with gVisor or Kata it contains the containers. CRI-O's monitors survive, so that
/// they record the exit codes.
fn kill_pod(pod: &Path) {
    for name in child_cgroups(pod).iter().filter(|name| !name.contains("conmon")) {
        cgroup::kill_everything(&pod.join(name));
    }
    for pid in cgroup::processes(pod).into_iter().filter(|pid| *pid > 1) {
        // It may have exited.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// The probe takes a shared lock, so that concurrent probes do not take each other for the guard.
fn is_running(records: &PodRecords) -> io::Result<bool> {
    Ok(try_lock(records, FlockArg::LockSharedNonblock)?.is_none())
}

/// `None` if another guard runs.
fn acquire(records: &PodRecords) -> io::Result<Option<Flock<File>>> {
    loop {
        let lock = try_lock(records, FlockArg::LockExclusiveNonblock)?;
        if lock.is_some() || is_running(records)? {
            return Ok(lock);
        }
        // A probe holds the lock for a moment.
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn try_lock(records: &PodRecords, kind: FlockArg) -> io::Result<Option<Flock<File>>> {
    let file = File::options().append(true).create(true).open(records.root.join(LOCK))?;
    match Flock::lock(file, kind) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EWOULDBLOCK)) => Ok(None),
        Err((_, error)) => Err(error.into()),
    }
}
