//! Kills fenced pods at their deadlines, on every runtime and while the disks hang.
//!
//! The deadlines are in the run directory, which is in memory. A thread of the node process and the `guard` process each
//! enforce them through the cgroup file system. Neither logs, takes a lock or calls a runtime before it kills.
//! See `docs/internals/fencing.md`.

pub(crate) mod deadlines;
pub(crate) mod guard;
mod kill;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_fault::fault;

use crate::clock::uptime;
use crate::container::name_of_pod;
use crate::error::Error;
use deadlines::DeadlineDirectory;
use guard::GuardLauncher;

/// The limits of the wait for a runtime's copy of a deadline.
const MIN_COPY_WAIT: Duration = Duration::from_millis(250);
const MAX_COPY_WAIT: Duration = Duration::from_secs(5);

/// The node's side of the enforcement. Dropping it ends the thread, but not the guard.
pub(crate) struct PodFence {
    deadlines: DeadlineDirectory,
    wake: mpsc::SyncSender<()>,
    guard: Mutex<GuardLauncher>,
    /// Shows the guard that this process maintains the deadlines.
    _lock: File,
}

impl PodFence {
    /// Starts the thread, which also enforces the deadlines of earlier node processes.
    pub fn open(run: &Path, cgroup_root: &Path, binary: &Path) -> Result<Self, Error> {
        let open = || -> io::Result<Self> {
            let deadlines = DeadlineDirectory::create(run, cgroup_root)?;
            let lock = File::open(&deadlines.path)?;
            lock.lock_shared()?;
            let (wake, woken) = mpsc::sync_channel(1);
            let enforced = deadlines.clone();
            std::thread::Builder::new().name("shoal-fence".into()).spawn(move || enforce(&enforced, &woken))?;
            Ok(Self { deadlines, wake, guard: Mutex::new(GuardLauncher::new(binary)), _lock: lock })
        };
        open().map_err(|error| Error::System(format!("failed to prepare fencing in {}: {error}", run.display())))
    }

    /// Sets or cancels a deadline. `copy` passes it to the pod's shim or its equivalent, which enforces it after a rollback.
    pub async fn hold(
        &self,
        pod_uid: &str,
        until: Option<Duration>,
        copy: BoxFuture<'_, Result<(), Error>>,
    ) -> Result<(), Error> {
        let recorded = self.record(pod_uid, until);
        let copied = match until {
            // A copy that waits for a disk must not delay the next renewal.
            Some(until) => {
                let wait = (until.saturating_sub(uptime()) / 8).clamp(MIN_COPY_WAIT, MAX_COPY_WAIT);
                tokio::time::timeout(wait, copy).await.unwrap_or(Ok(()))
            }
            None => copy.await,
        };
        recorded.and(copied)
    }

    /// Drops the deadline of a pod that has no process left.
    pub fn forget(&self, pod_uid: &str) -> Result<(), Error> {
        self.record(pod_uid, None)
    }

    /// The path of a pod's deadline, for [`deadlines::read`].
    pub fn path_of(&self, pod_uid: &str) -> Result<PathBuf, Error> {
        Ok(self.deadlines.path.join(name_of_pod(pod_uid)?))
    }

    #[fault("fence-needs-disk", return Ok(()))]
    fn record(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error> {
        let path = self.path_of(pod_uid)?;
        deadlines::write(&path, until)
            .map_err(|error| Error::System(format!("failed to write {}: {error}", path.display())))?;
        if until.is_some() {
            // If the channel is full, a wake-up is pending.
            let _ = self.wake.try_send(());
            let started = self.guard.lock().ensure(&self.deadlines);
            started.map_err(|error| Error::System(format!("failed to start the fencing guard: {error}")))?;
        }
        Ok(())
    }
}

fn enforce(deadlines: &DeadlineDirectory, woken: &mpsc::Receiver<()>) {
    // A scan can miss an entry that is being replaced. Its writer then wakes the thread.
    while woken.recv_timeout(deadlines.enforce().unwrap_or(Duration::MAX)) != Err(RecvTimeoutError::Disconnected) {}
}
