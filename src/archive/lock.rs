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
/// A change starts only under a lock that is this fresh, so that its last retry ends within [`VALID_FOR`].
const FRESH_FOR: SignedDuration = SignedDuration::from_mins(2);
/// A holder that could not renew its lock for this long has lost it. This outlasts the retries of a request to a bucket.
const VALID_FOR: SignedDuration = SignedDuration::from_mins(17);
/// A renewal that waited for the end of an outage has written an old time, and must be repeated.
const MAX_RENEWALS: usize = 3;
/// Other processes, also of older releases, remove a lock of this age. The difference allows for clocks that differ.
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
    /// Held while the file changes, so that a slow renewal cannot overwrite a later one or follow the removal.
    renewing: Mutex<()>,
}

impl RepositoryLock {
    /// Takes the lock, or fails with [`Error::Locked`] at once.
    pub(crate) fn acquire(store: &Arc<dyn FileStore>, mode: LockMode) -> Result<Self, Error> {
        let kind = if mode == LockMode::Shared { "shared" } else { "exclusive" };
        let path = format!("{LOCKS}/{kind}-{}", Id::random().to_hex().as_str());
        let now = Timestamp::now();
        store.write(&path, now.to_string().into())?;
        let guarded =
            Arc::new(GuardedStore { store: store.clone(), path, renewed: Mutex::new(now), renewing: Mutex::default() });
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

    /// Ends the lock although others may still refer to it. Their later changes fail.
    pub(crate) fn release(&self) {
        let _ = self.stop.send(());
        let _ = self.finished.lock().recv_timeout(RELEASE_TIMEOUT);
    }
}

impl Drop for RepositoryLock {
    fn drop(&mut self) {
        self.release();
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
        let _renewing = self.renewing.lock();
        *self.renewed.lock() = Timestamp::UNIX_EPOCH;
        if let Err(error) = self.store.remove(&self.path) {
            tracing::warn!(%error, "failed to release the lock on the backup repository");
        }
    }

    /// Renews the lock unless it is fresh.
    fn refresh(&self) -> io::Result<()> {
        for _ in 0..MAX_RENEWALS {
            if self.check_age(FRESH_FOR).is_ok() {
                break;
            }
            self.renew()?;
        }
        self.check_age(FRESH_FOR)
    }

    fn check_age(&self, limit: SignedDuration) -> io::Result<()> {
        if Timestamp::now().duration_since(*self.renewed.lock()) > limit {
            return Err(io::Error::other("the lock on the repository was lost; run the command again"));
        }
        Ok(())
    }

    fn renew(&self) -> io::Result<()> {
        let _renewing = self.renewing.lock();
        if read_if_present(&*self.store, &self.path)?.is_none() {
            *self.renewed.lock() = Timestamp::UNIX_EPOCH;
        }
        self.check_age(VALID_FOR)?;
        let now = Timestamp::now();
        self.store.write(&self.path, now.to_string().into())?;
        self.check_age(VALID_FOR)?;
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
        self.refresh()?;
        self.store.write(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.refresh()?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::DirectoryStore;
    use crate::s3::REQUEST_TIMEOUT;

    #[test]
    fn released_lock_is_removed_and_refuses_changes() {
        let dir = tempfile::tempdir().unwrap();
        let store: Arc<dyn FileStore> = Arc::new(DirectoryStore(dir.path().join("repo")));
        let lock = RepositoryLock::acquire(&store, LockMode::Shared).unwrap();
        lock.release();
        lock.store().write("data/file", "x".into()).unwrap_err();
        assert!(store.list(LOCKS).unwrap().is_empty());
    }

    #[test]
    fn lock_survives_an_outage_unless_it_may_have_been_broken() {
        assert!(FRESH_FOR.unsigned_abs() + REQUEST_TIMEOUT <= VALID_FOR.unsigned_abs());
        for (minutes, is_removed, may_write) in [(15, false, true), (15, true, false), (18, false, false)] {
            let dir = tempfile::tempdir().unwrap();
            let store: Arc<dyn FileStore> = Arc::new(DirectoryStore(dir.path().join("repo")));
            let lock = RepositoryLock::acquire(&store, LockMode::Exclusive).unwrap();
            *lock.guarded.renewed.lock() = Timestamp::now() - SignedDuration::from_mins(minutes);
            if is_removed {
                store.remove(&lock.guarded.path).unwrap();
            }
            assert_eq!(lock.store().write("data/file", "x".into()).is_ok(), may_write, "{minutes} {is_removed}");
        }
    }
}
