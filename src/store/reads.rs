//! Reads of this replica's state: one object, a count, a page, all of a scope.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use tokio::time::Instant;

use super::handle::Page;
use super::mvcc::{CollectionVersion, Mvcc};
use super::{Error, Record, RecordHandle, Store, WORKER};
use shoal_model::{ObjectKey, Revision, Scope};

/// Reads versions for whoever keeps their keys and not their values. It does not keep the store open.
pub struct VersionReader {
    state: Weak<RwLock<Mvcc>>,
    is_resident: fn(&str) -> bool,
}

impl VersionReader {
    /// Whether the store keeps the objects of a resource in memory anyway.
    pub fn is_resident(&self, resource: &str) -> bool {
        (self.is_resident)(resource)
    }

    /// The version that `revision` made. Where that was replaced and is compacted away, the newest one; `None` where the object is gone.
    pub fn get(&self, key: &ObjectKey, revision: Revision) -> Option<Arc<Record>> {
        let state = self.state.upgrade()?;
        let state = state.read();
        state.read(key, revision).or_else(|| state.get(key))
    }
}

impl Store {
    /// `None` on a worker, whose copy is in memory.
    pub fn versions(&self) -> Option<VersionReader> {
        let is_resident = self.inner.consensus.machine().home().is_resident;
        (self.inner.raft_id != WORKER).then(|| VersionReader { state: Arc::downgrade(&self.inner.state), is_resident })
    }

    /// One object, now.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<Record>> {
        self.inner.state.read().get(key)
    }

    /// How many objects a resource or one of its namespaces has now; `None` for scopes that have no counter.
    pub fn count(&self, scope: &Scope) -> Option<usize> {
        self.inner.state.read().count(scope)
    }

    /// The current version of the objects of `resource` (as keys spell it) in `namespace`, which is empty for a
    /// cluster-scoped resource. Reads no object.
    pub fn collection_version(&self, resource: &str, namespace: &str) -> CollectionVersion {
        self.inner.state.read().collection_version(resource, namespace)
    }

    /// The keys in `scope` whose names extend `prefix`, in order, each with its newest revision. Reads no value.
    pub fn keys(&self, scope: &Scope, prefix: &str) -> Vec<(ObjectKey, Revision)> {
        self.inner.state.read().keys(scope, prefix)
    }

    /// Objects in key order: of `scope`, `at` a retained revision (now where `None`), after the key `after`, at most
    /// `limit` (all where 0). Who has had the first page here gets the others whatever is compacted meanwhile, for some minutes.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`]; those of the table.
    pub fn list(
        &self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<Page, Error> {
        let page = self.inner.pins.page(&self.inner.state.read(), scope, at, after, limit, Instant::now())?;
        page.read()
    }

    /// Like [`Store::list`], but unpacks nothing. Use it for lists that can be long.
    ///
    /// # Errors
    /// As [`Store::list`].
    pub fn list_handles(
        &self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<Page<RecordHandle>, Error> {
        let page = self.inner.pins.page(&self.inner.state.read(), scope, at, after, limit, Instant::now())?;
        page.read_handles()
    }

    /// Shows `visit` every object of `scope` at one revision, which is given back, without all of them being in memory.
    ///
    /// # Errors
    /// As [`Store::list`].
    pub fn scan(
        &self,
        scope: &Scope,
        at: Option<Revision>,
        mut visit: impl FnMut(Arc<Record>),
    ) -> Result<Revision, Error> {
        let all = self.inner.state.read().select(scope, at, None, 0)?;
        let revision = all.revision;
        all.records().try_for_each(|record| record.map(&mut visit))?;
        Ok(revision)
    }
}
