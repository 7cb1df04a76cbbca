//! What has changed since, of what anybody asks for; and of what that can no longer be told.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Mvcc;
use super::retained::RetainedChange;
use crate::record::is_undo;
use crate::{Change, Error};
use shoal_fault::fault;
use shoal_model::{ResourceName, Revision, Scope};

/// How far changes were forgotten, by resource: whoever waits for one that rarely changes misses nothing while others do.
#[derive(Debug, Default)]
pub struct Forgotten {
    /// Of all resources.
    all: Revision,
    /// The last change that was forgotten of each since.
    of: BTreeMap<ResourceName, Revision>,
}

impl Forgotten {
    /// Everything up to `revision`.
    pub fn all(revision: Revision) -> Self {
        Self { all: revision, of: BTreeMap::new() }
    }

    /// One more change, the newest of them.
    pub fn note(&mut self, change: &RetainedChange) {
        let resource = &change.record.key().resource;
        match self.of.get_mut(resource) {
            Some(last) => *last = change.at,
            None => drop(self.of.insert(resource.clone(), change.at)),
        }
    }

    /// Whether a change of `scope` after `from` may be among them.
    fn holds(&self, scope: &Scope, from: Revision) -> bool {
        let Some(resource) = &scope.resource else { return true };
        from < self.all || self.of.get(resource).is_some_and(|last| from < *last)
    }
}

impl Mvcc {
    /// Changes of `scope` after `from`, at most about `limit` looked at; and how far that reached. Never splits a
    /// revision.
    ///
    /// # Errors
    /// [`Error::Compacted`], where something of `scope` after `from` is forgotten.
    #[fault("drop-event-at-compaction",
        self.history.after(from) => {
            let mut changes = self.history.after(from);
            if from == self.compacted && from > Revision(0) { changes.next(); }
            changes
        })]
    pub fn changes(&self, scope: &Scope, from: Revision, limit: usize) -> Result<(Vec<Arc<Change>>, Revision), Error> {
        if from < self.compacted && self.forgotten.holds(scope, from) {
            return Err(Error::Compacted { oldest: self.compacted });
        }
        let mut found = Vec::new();
        let mut reached = from;
        for (looked, (change, unpack)) in self.history.after(from).enumerate() {
            if looked >= limit && change.at != reached {
                return Ok((found, reached));
            }
            reached = change.at;
            let key = change.record.key();
            if scope.covers(key) && (scope.resource.is_some() || !is_undo(&key.resource)) {
                found.push(unpack());
            }
        }
        Ok((found, self.applied.max(from)))
    }

    /// What entry `revision`, the last one, has changed.
    pub fn changes_at(&self, revision: Revision) -> impl Iterator<Item = &Arc<Change>> {
        self.history.recent().iter().rev().take_while(move |change| change.revision() == revision)
    }

    /// The resources of which something has changed after `revision`; `None` where some of these changes are forgotten.
    pub fn changed_after(&self, revision: Revision) -> Option<Vec<ResourceName>> {
        if revision < self.compacted {
            return None;
        }
        let mut changed: Vec<ResourceName> = Vec::new();
        for change in self.history.all().iter().rev().take_while(|change| change.at > revision) {
            if !changed.contains(&change.record.key().resource) {
                changed.push(change.record.key().resource.clone());
            }
        }
        Some(changed)
    }
}
