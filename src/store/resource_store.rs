//! The objects of one resource, wherever they are kept: in the state that the log makes, or in a side store.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::handle::Page;
use super::side::{SideStats, SideStore};
use super::{Committed, Error, Freshness, Record, RecordHandle, Store, Txn, Watch};
use shoal_model::{ObjectKey, ResourceId, Revision, Scope};

/// Reads, watches and writes of one resource. Each method is that of [`Store`], with its errors; the revisions of a side store
/// are a sequence of their own.
#[derive(Clone, Copy)]
pub struct ResourceStore<'a> {
    store: &'a Store,
    side: Option<&'a Arc<SideStore>>,
}

impl Store {
    /// Where the objects of `resource` are.
    pub fn of(&self, resource: ResourceId) -> ResourceStore<'_> {
        let side = self.inner.sides.iter().find(|side| side.retention.resource == resource);
        ResourceStore { store: self, side }
    }

    /// Figures of the side stores that are in use.
    pub fn side_stats(&self) -> Vec<SideStats> {
        self.inner.sides.iter().filter(|side| side.is_in_use()).map(|side| side.stats(self.leader())).collect()
    }
}

impl<'a> ResourceStore<'a> {
    fn side(self) -> Option<&'a SideStore> {
        self.side.map(|side| &**side).filter(|side| side.is_in_use())
    }

    /// Whether they are in a side store.
    pub fn is_off_the_log(self) -> bool {
        self.side().is_some()
    }

    /// Where they are in the log and will leave it: what waits for that. A watch of the log sees nothing of them afterwards.
    pub fn leaves_the_log(self) -> Option<BoxFuture<'static, ()>> {
        let side = self.side.filter(|side| !side.is_in_use())?.clone();
        Some(Box::pin(async move { side.comes_into_use().await }))
    }

    /// See [`Store::revision`].
    pub fn revision(self) -> Revision {
        self.side().map_or_else(|| self.store.revision(), SideStore::revision)
    }

    /// See [`Store::get`].
    pub fn get(self, key: &ObjectKey) -> Option<Arc<Record>> {
        let Some(side) = self.side() else { return self.store.get(key) };
        let copy = side.copy.lock();
        copy.state.read().get(key)
    }

    /// See [`Store::count`].
    pub fn count(self, scope: &Scope) -> Option<usize> {
        let Some(side) = self.side() else { return self.store.count(scope) };
        let copy = side.copy.lock();
        copy.state.read().count(scope)
    }

    /// See [`Store::list`].
    ///
    /// # Errors
    /// As there.
    pub fn list(
        self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<Page, Error> {
        let Some(side) = self.side() else { return self.store.list(scope, at, after, limit) };
        let copy = side.copy.lock();
        at.map_or(Ok(()), |at| copy.check_not_lost(at))?;
        let page = copy.pins.page(&copy.state.read(), scope, at, after, limit, Instant::now())?;
        drop(copy);
        page.read()
    }

    /// See [`Store::list_handles`].
    ///
    /// # Errors
    /// As there.
    pub fn list_handles(
        self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<Page<RecordHandle>, Error> {
        if self.side().is_none() {
            return self.store.list_handles(scope, at, after, limit);
        }
        let Page { records, revision, remaining } = self.list(scope, at, after, limit)?;
        Ok(Page { records: records.into_iter().map(RecordHandle::from).collect(), revision, remaining })
    }

    /// See [`Store::scan`]; at the newest revision.
    ///
    /// # Errors
    /// As there.
    pub fn scan(self, scope: &Scope, mut visit: impl FnMut(Arc<Record>)) -> Result<Revision, Error> {
        let Some(side) = self.side() else { return self.store.scan(scope, None, visit) };
        let all = side.copy.lock().state.read().select(scope, None, None, 0)?;
        let revision = all.revision;
        all.records().try_for_each(|record| record.map(&mut visit))?;
        Ok(revision)
    }

    /// See [`Store::get_at`].
    ///
    /// # Errors
    /// As there.
    pub fn get_at(self, key: &ObjectKey, at: Revision) -> Result<Option<Arc<Record>>, Error> {
        let Some(side) = self.side() else { return self.store.get_at(key, at) };
        let copy = side.copy.lock();
        copy.check_not_lost(at)?;
        copy.state.read().get_at(key, at)
    }

    /// See [`Store::watch`]. A revision that was lost counts as compacted.
    ///
    /// # Errors
    /// As there.
    pub fn watch(self, scope: Scope, from: Revision) -> Result<Watch, Error> {
        let Some(side) = self.side() else { return self.store.watch(scope, from) };
        let copy = side.copy.lock();
        copy.check_retained(from)?;
        Ok(Watch::new(scope, from, copy.state.clone(), copy.subscribe(), self.store.inner.failed.subscribe()))
    }

    /// See [`Store::commit`]. In a side store it changes one object, and is not durable when it is answered.
    pub fn commit(self, txn: Txn) -> BoxFuture<'a, Result<Committed, Error>> {
        let Some(side) = self.side() else { return self.store.commit(txn) };
        Box::pin(async move {
            self.store.check_alive()?;
            self.store.refuse_lost()?;
            side.commit(txn).await.map_err(|error| self.store.explained(error))
        })
    }

    /// See [`Store::barrier`].
    pub fn barrier(self) -> BoxFuture<'a, Result<Revision, Error>> {
        if self.side.is_none() {
            return self.store.barrier();
        }
        Box::pin(async move {
            // That shows who leads, and the feature level.
            self.store.barrier().await?;
            self.catch_up().await
        })
    }

    /// See [`Store::refresh`].
    ///
    /// # Errors
    /// As there.
    pub async fn refresh(self) -> Result<Freshness, Error> {
        match self.store.refresh().await? {
            Freshness::Newest(_) if self.is_off_the_log() => Box::pin(self.catch_up()).await.map(Freshness::Newest),
            Freshness::Stale(_) if self.revision() == Revision(0) => Err(Error::Unavailable),
            freshness => Ok(freshness),
        }
    }

    /// See [`Store::reach`].
    ///
    /// # Errors
    /// As there.
    pub async fn reach(self, revision: Revision, within: Duration) -> Result<(), Error> {
        let Some(side) = self.side() else { return self.store.reach(revision, within).await };
        // A copy that has nothing yet answers no read.
        let is_here = || side.revision() >= revision.max(Revision(1));
        if !is_here() {
            let _ = tokio::time::timeout(within, Box::pin(side.catch_up())).await;
        }
        if is_here() { Ok(()) } else { Err(Error::Future { newest: side.revision() }) }
    }

    async fn catch_up(self) -> Result<Revision, Error> {
        if let Some(side) = self.side() {
            side.catch_up().await?;
        }
        Ok(self.revision())
    }
}
