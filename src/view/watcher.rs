//! The list-and-watch loop for tasks that read the store directly instead of through the cache.
//!
//! A [`Watcher`] lists, then watches from the revision of the list. After any interruption it lists
//! again, because the store may have been compacted or replaced by a snapshot in between.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep_until};

use shoal_kube::resource::id;
use shoal_model::{Backoff, ObjectKey, Revision, Scope};
use shoal_store::record::{NODE_NAME_FIELD, RecordHandle};
use shoal_store::watch::Batch;
use shoal_store::{Error, Record, Store, Watch};

/// The delays between consecutive failures.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// A watch that lasted this long resets the back-off.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Read access to the local store.
pub trait Objects: Send + Sync + 'static {
    /// The newest version of one object.
    fn get(&self, key: &ObjectKey) -> Option<Arc<Record>>;

    /// The newest applied revision.
    fn revision(&self) -> Revision;

    /// All objects of a scope, and the revision of the list.
    fn list(&self, scope: &Scope) -> Result<(Vec<Arc<Record>>, Revision), Error>;

    /// The pods that may be bound to `node`. On a replica of a large cluster this is much less than a list of all pods.
    fn pods_near(&self, _node: &str) -> Result<Vec<Arc<Record>>, Error> {
        Ok(self.list(&Scope::resource(id::PODS, None))?.0)
    }

    /// The changes after `from`.
    fn watch(&self, scope: Scope, from: Revision) -> Result<Box<dyn ChangeStream>, Error>;
}

/// An open watch.
#[async_trait]
pub trait ChangeStream: Send {
    /// Waits for the next changes. Cancel-safe.
    async fn next(&mut self) -> Result<Batch, Error>;
}

/// What a [`Watcher`] yields.
#[derive(Debug)]
pub enum WatchEvent {
    /// The complete state, at the start and after each interruption. Changes since the previous event
    /// were missed: an object that is absent from the list has been deleted.
    Listed(Vec<Arc<Record>>),
    /// The changes since the previous event. A batch without changes is a bookmark.
    Changed(Batch),
}

/// A watch that never ends. It logs errors and retries with back-off.
pub struct Watcher {
    objects: Arc<dyn Objects>,
    watched: Scope,
    listed: Option<Scope>,
    stream: Option<Box<dyn ChangeStream>>,
    /// When the last list was attempted.
    opened_at: Instant,
    retry_at: Option<Instant>,
    failures: u32,
}

impl Watcher {
    /// Lists and watches `scope`, starting with the first call of [`Self::next`].
    pub fn new(objects: Arc<dyn Objects>, scope: Scope) -> Self {
        Self {
            objects,
            listed: Some(scope.clone()),
            watched: scope,
            stream: None,
            opened_at: Instant::now(),
            retry_at: None,
            failures: 0,
        }
    }

    /// Lists only `scope`, a part of the watched scope.
    #[must_use]
    pub fn listing(self, scope: Scope) -> Self {
        Self { listed: Some(scope), ..self }
    }

    /// Leaves every [`WatchEvent::Listed`] empty, for a task that reads the objects itself.
    #[must_use]
    pub fn without_list(self) -> Self {
        Self { listed: None, ..self }
    }

    /// Waits for the next event. Cancel-safe: neither an event nor a running back-off is lost.
    pub async fn next(&mut self) -> WatchEvent {
        self.next_gated(|| std::future::ready(())).await
    }

    /// Like [`Self::next`], but awaits `gate` immediately before each list.
    pub async fn next_gated<F: Future<Output = ()>>(&mut self, gate: impl Fn() -> F) -> WatchEvent {
        loop {
            let result = if let Some(stream) = &mut self.stream {
                stream.next().await.map(WatchEvent::Changed)
            } else {
                if let Some(retry_at) = self.retry_at {
                    sleep_until(retry_at).await;
                }
                gate().await;
                self.open().map(WatchEvent::Listed)
            };
            match result {
                Ok(event) => return event,
                Err(error) => self.schedule_retry(&error),
            }
        }
    }

    /// Waits until an object may have changed, skipping bookmarks. The first call starts the watch and
    /// returns at once. Cancel-safe.
    pub async fn changed(&mut self) {
        while matches!(self.next().await, WatchEvent::Changed(batch) if batch.changes.is_empty()) {}
    }

    fn open(&mut self) -> Result<Vec<Arc<Record>>, Error> {
        self.opened_at = Instant::now();
        let (records, revision) = match &self.listed {
            Some(scope) => self.objects.list(scope)?,
            None => (Vec::new(), self.objects.revision()),
        };
        self.stream = Some(self.objects.watch(self.watched.clone(), revision)?);
        Ok(records)
    }

    fn schedule_retry(&mut self, error: &Error) {
        let was_open = self.stream.take().is_some();
        if was_open && self.opened_at.elapsed() >= STABLE_AFTER {
            self.failures = 0;
        }
        // A single compaction is routine: every snapshot that the node receives causes one.
        if self.failures == 0 && matches!(error, Error::Compacted { .. }) {
            tracing::debug!(scope = ?self.watched, "the watch revision was compacted; relisting");
            self.retry_at = None;
        } else {
            let delay = RETRY.delay(self.failures);
            // A node that stops closes its store first, which ends every watch once.
            if self.failures > 0 || !matches!(error, Error::Unavailable) {
                tracing::warn!(scope = ?self.watched, %error, ?delay, "failed to watch the store; retrying");
            }
            self.retry_at = Some(Instant::now() + delay);
        }
        self.failures = self.failures.saturating_add(1);
    }
}

impl Objects for Store {
    fn get(&self, key: &ObjectKey) -> Option<Arc<Record>> {
        Store::get(self, key)
    }

    fn revision(&self) -> Revision {
        Store::revision(self)
    }

    fn list(&self, scope: &Scope) -> Result<(Vec<Arc<Record>>, Revision), Error> {
        let page = Store::list(self, scope, None, None, 0)?;
        Ok((page.records, page.revision))
    }

    fn pods_near(&self, node: &str) -> Result<Vec<Arc<Record>>, Error> {
        let pods = self.list_handles(&Scope::resource(id::PODS, None), None, None, 0)?.records;
        let near = pods.iter().filter(|pod| pod.known_field(NODE_NAME_FIELD).is_none_or(|name| name == node));
        Ok(near.map(RecordHandle::record).collect())
    }

    fn watch(&self, scope: Scope, from: Revision) -> Result<Box<dyn ChangeStream>, Error> {
        Ok(Box::new(Store::watch(self, scope, from)?))
    }
}

#[async_trait]
impl ChangeStream for Watch {
    async fn next(&mut self) -> Result<Batch, Error> {
        Watch::next(self).await
    }
}

#[cfg(test)]
mod tests;
