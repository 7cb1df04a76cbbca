//! Locks by name, which exist while somebody holds them or waits.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::Error;
use shoal_world::task::spawn_blocking;

/// One holder a name at a time, in the order of asking.
#[derive(Debug, Default)]
pub struct NamedLocks(parking_lot::Mutex<BTreeMap<String, Weak<Mutex<()>>>>);

impl NamedLocks {
    /// Waits for the lock `name`.
    pub async fn lock(&self, name: &str) -> OwnedMutexGuard<()> {
        self.find(name).lock_owned().await
    }

    /// `None` if the lock `name` is held.
    pub(super) fn try_lock(&self, name: &str) -> Option<OwnedMutexGuard<()>> {
        self.find(name).try_lock_owned().ok()
    }

    /// Runs blocking work under the lock. The thread holds it, not the caller: where that gives up, the next job still waits, and
    /// a disk that hangs takes one thread a name.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        name: &str,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let held = self.lock(name).await;
        let done = spawn_blocking(move || {
            let _held = held;
            job()
        });
        done.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| Error::System(error.to_string()))
    }

    fn find(&self, name: &str) -> Arc<Mutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all.get(name).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}
