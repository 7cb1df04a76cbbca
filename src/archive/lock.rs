//! Locks that keep pruning apart from backups, restores and checks.
//!
//! As in restic, a process writes its lock file and then looks for conflicting ones, so of two rivals at least one sees
//! the other. The file holds the time of its last renewal.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustic_core::Id;

use crate::directory::DRAFT_SUFFIX;
use crate::error::Error;
use crate::files::{ByteRange, FileStore, read_if_present};

const LOCKS: &str = "locks";
const RENEW_INTERVAL: Duration = Duration::from_secs(30);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// A holder that could not renew its lock for this long stops writing.
const VALID_FOR: SignedDuration = SignedDuration::from_mins(5);
/// Other processes remove a lock of this age. The difference allows for slow requests and for clocks that differ.
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

/// A held lock. Dropping it waits briefly until its file is removed.
pub(crate) struct RepositoryLock {
    guarded: Arc<GuardedStore>,
    stop: mpsc::Sender<()>,
    finished: Mutex<mpsc::Receiver<()>>,
}

/// A store that refuses changes once its lock may have been broken.
struct GuardedStore {
    store: Arc<dyn FileStore>,
    path: String,
    /// By the wall clock, which also advances while the machine is suspended.
    renewed: Mutex<Timestamp>,
}

impl RepositoryLock {
    /// Takes the lock, or fails with [`Error::Locked`] at once.
    pub(crate) fn acquire(store: &Arc<dyn FileStore>, mode: LockMode) -> Result<Self, Error> {
        let kind = if mode == LockMode::Shared { "shared" } else { "exclusive" };
        let path = format!("{LOCKS}/{kind}-{}", Id::random().to_hex().as_str());
        let now = Timestamp::now();
        store.write(&path, now.to_string().into())?;
        let guarded = Arc::new(GuardedStore { store: store.clone(), path, renewed: Mutex::new(now) });
        let (stop, stopped) = mpsc::channel();
        let (finish, finished) = mpsc::channel::<()>();
        let held = guarded.clone();
        std::thread::Builder::new().name("backup-lock".into()).spawn(move || {
            held.hold(&stopped);
            drop(finish);
        })?;
        let lock = Self { guarded, stop, finished: Mutex::new(finished) };
        check_conflicts(&**store, mode, &lock.guarded.path)?;
        Ok(lock)
    }

    /// The store to use while the lock is held.
    pub(crate) fn store(&self) -> Arc<dyn FileStore> {
        self.guarded.clone()
    }

    /// Confirms that no other process has broken the lock, whatever the clocks say.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        self.guarded.renew()
    }
}

impl Drop for RepositoryLock {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.finished.lock().recv_timeout(RELEASE_TIMEOUT);
    }
}

impl GuardedStore {
    /// Renews the lock until `stopped` receives a message, and then removes it.
    fn hold(&self, stopped: &mpsc::Receiver<()>) {
        while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Err(error) = self.renew() {
                tracing::warn!(%error, "failed to renew the lock on the backup repository");
            }
        }
        *self.renewed.lock() = Timestamp::UNIX_EPOCH;
        if let Err(error) = self.store.remove(&self.path) {
            tracing::warn!(%error, "failed to release the lock on the backup repository");
        }
    }

    fn check(&self) -> io::Result<()> {
        if Timestamp::now().duration_since(*self.renewed.lock()) > VALID_FOR {
            return Err(io::Error::other("the lock on the repository was lost; run the command again"));
        }
        Ok(())
    }

    fn renew(&self) -> io::Result<()> {
        if read_if_present(&*self.store, &self.path)?.is_none() {
            *self.renewed.lock() = Timestamp::UNIX_EPOCH;
        }
        let now = Timestamp::now();
        self.write(&self.path, now.to_string().into())?;
        self.check()?;
        *self.renewed.lock() = now;
        Ok(())
    }
}

impl FileStore for GuardedStore {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.store.list(directory)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.store.directories(directory)
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        self.store.read(path, range)
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.check()?;
        self.store.write(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.check()?;
        self.store.remove(path)
    }
}

/// Fails if a live lock other than `own` conflicts with `mode`, and removes the stale locks that conflict.
fn check_conflicts(store: &dyn FileStore, mode: LockMode, own: &str) -> Result<(), Error> {
    for (path, _) in store.list(LOCKS)? {
        let is_exclusive = path.starts_with("locks/exclusive-");
        let conflicts = is_exclusive || (mode == LockMode::Exclusive && path.starts_with("locks/shared-"));
        if !conflicts || path == own || path.ends_with(DRAFT_SUFFIX) {
            continue;
        }
        let Some(content) = read_if_present(store, &path)? else { continue };
        let renewed = String::from_utf8_lossy(&content).trim().parse::<Timestamp>().ok();
        if renewed.is_some_and(|renewed| Timestamp::now().duration_since(renewed) < STALE_AFTER) {
            let holder = if is_exclusive { "is being pruned" } else { "is in use by another backup, restore or check" };
            let minutes = STALE_AFTER.as_mins();
            return Err(Error::Locked(format!(
                "the repository {holder} ({path}); the lock of a killed process expires after {minutes} minutes"
            )));
        }
        store.remove(&path)?;
    }
    Ok(())
}
