//! Ordered changes to subscribers.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

use super::mvcc::Mvcc;
use super::wakes::Wakes;
use super::{Change, Error};
use shoal_model::{Revision, Scope};

/// Changes that one batch looks at, at most about; a revision is never split.
pub const BATCH: usize = 512;
/// Revisions after which an idle subscription is told how far it is.
pub const BOOKMARK_EVERY: u64 = 256;

/// Tells everybody that the store has ended, and wakes the watchers, who look for that when they are woken; the first cause
/// stays.
pub(super) fn fail(
    failed: &watch::Sender<Option<Error>>,
    (applied, wakes): (&watch::Sender<Revision>, &Wakes),
    cause: Error,
) {
    failed.send_if_modified(|failed| {
        let first = failed.is_none();
        failed.get_or_insert(cause);
        first
    });
    applied.send_modify(|_| {});
    wakes.tell_all(*applied.borrow());
}

/// A subscription. A subscriber that falls behind reads from retained history; one that falls behind compaction gets
/// [`Error::Compacted`]. Nothing is buffered per subscriber.
pub struct Watch {
    scope: Scope,
    reached: Revision,
    told: Revision,
    state: Arc<RwLock<Mvcc>>,
    /// The newest revision that concerns its resource.
    news: watch::Receiver<Revision>,
    /// Whether it has not looked at the state since it began, or was woken.
    fresh: bool,
    /// See [`Mvcc::replaced`].
    replaced: u64,
    failed: watch::Receiver<Option<Error>>,
}

/// What a watch yields: the changes after the last batch, and the revision they reach to (a bookmark: nothing of the
/// scope up to it is missing).
#[derive(Debug, Clone)]
pub struct Batch {
    /// In order; empty where only the bookmark moved.
    pub changes: Vec<Arc<Change>>,
    /// Everything up to this revision has been delivered.
    pub revision: Revision,
}

impl Watch {
    pub(super) fn new(
        scope: Scope,
        from: Revision,
        state: Arc<RwLock<Mvcc>>,
        news: watch::Receiver<Revision>,
        failed: watch::Receiver<Option<Error>>,
    ) -> Self {
        let replaced = state.read().replaced();
        Self { scope, reached: from, told: from, state, news, fresh: true, replaced, failed }
    }

    /// Everything of the scope up to this revision has been delivered: the newest such, so that a bookmark can be made from it
    /// at any time.
    pub fn revision(&mut self) -> Revision {
        if let Ok((changes, revision)) = self.state.read().changes(&self.scope, self.reached, BATCH)
            && changes.is_empty()
        {
            self.reached = revision;
        }
        self.reached
    }

    /// Goes on after `revision`, for who knows that nothing up to there is of interest.
    pub fn skip_to(&mut self, revision: Revision) {
        self.reached = self.reached.max(revision);
    }

    /// Waits for the next changes. Cancel-safe. A batch without changes comes about every [`BOOKMARK_EVERY`] revisions.
    ///
    /// # Errors
    /// [`Error::Compacted`] where the subscriber fell too far behind, [`Error::Unavailable`] where the store stopped.
    pub async fn next(&mut self) -> Result<Batch, Error> {
        loop {
            let told = {
                let news = self.news.borrow_and_update();
                self.fresh |= news.has_changed();
                *news
            };
            // After each batch there is mostly nothing more: thousands of watchers need not ask the state for that.
            if self.fresh || told > self.reached {
                if let Some(batch) = self.poll()? {
                    return Ok(batch);
                }
                self.fresh = false;
            }
            // One thing to wait for, not two: thousands of watchers do so at every change. See [`fail`].
            if self.failed.borrow().is_some() {
                return Err(Error::Unavailable);
            }
            self.news.changed().await.map_err(|_| Error::Unavailable)?;
            self.fresh = true;
        }
    }

    /// Reads only these ascending revisions, for a caller that knows that those between them are of no interest.
    ///
    /// # Errors
    /// As [`Self::poll`].
    pub fn read_revisions(&mut self, revisions: &[Revision]) -> Result<Batch, Error> {
        let state = self.state.read();
        if state.replaced() != self.replaced {
            return Err(Error::Compacted { oldest: state.compacted() });
        }
        let mut batch = Batch { changes: Vec::new(), revision: self.reached };
        for revision in revisions {
            if *revision > batch.revision {
                let (changes, reached) = state.changes(&self.scope, Revision(revision.0 - 1), 1)?;
                batch.changes.extend(changes);
                batch.revision = reached;
            }
        }
        self.reached = batch.revision;
        Ok(batch)
    }

    /// What there is now; `None` where the caller must wait.
    ///
    /// # Errors
    /// [`Error::Compacted`] where the subscriber fell too far behind.
    pub fn poll(&mut self) -> Result<Option<Batch>, Error> {
        loop {
            let state = self.state.read();
            if state.replaced() != self.replaced {
                return Err(Error::Compacted { oldest: state.compacted() });
            }
            let (changes, revision) = state.changes(&self.scope, self.reached, BATCH)?;
            let moved = revision > self.reached;
            self.reached = revision;
            // Whoever follows everything waits for revisions that changed no object, too.
            let all = moved && self.scope == Scope::ALL;
            let due = all || revision.0.saturating_sub(self.told.0) >= BOOKMARK_EVERY;
            if !changes.is_empty() || due {
                self.told = revision;
                return Ok(Some(Batch { changes, revision }));
            }
            if !moved {
                return Ok(None);
            }
        }
    }
}
