//! Objects in key order, at any retained revision, and how many there are now.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::{Mvcc, Record};
use crate::Error;
use crate::handle::Page;
use shoal_model::{ObjectKey, ResourceName, Revision, Scope};

/// How many objects exist now, by resource and namespace: no list walks to its end to say how much remains.
#[derive(Debug, Default)]
pub(super) struct Counts {
    all: usize,
    of: BTreeMap<(ResourceName, Arc<str>), usize>,
}

impl Counts {
    /// How many there are together.
    pub fn all(&self) -> usize {
        self.all
    }

    /// One more.
    pub fn more(&mut self, key: &ObjectKey) {
        self.all += 1;
        *self.of.entry((key.resource.clone(), Arc::clone(&key.namespace))).or_default() += 1;
    }

    /// One less.
    pub fn less(&mut self, key: &ObjectKey) {
        self.all = self.all.saturating_sub(1);
        let place = (key.resource.clone(), Arc::clone(&key.namespace));
        if let Some(count) = self.of.get_mut(&place) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.of.remove(&place);
            }
        }
    }

    /// How many a scope covers; `None` where that must be counted.
    fn covered(&self, scope: &Scope) -> Option<usize> {
        match (&scope.resource, &scope.namespace, &scope.name) {
            (None, None, None) => Some(self.all),
            (Some(resource), None, None) => {
                let from = (resource.clone(), Arc::from(""));
                Some(self.of.range(from..).take_while(|((of, _), _)| of == resource).map(|(_, count)| *count).sum())
            }
            (Some(resource), Some(namespace), None) => {
                Some(self.of.get(&(resource.clone(), Arc::clone(namespace))).copied().unwrap_or_default())
            }
            _ => None,
        }
    }
}

impl Mvcc {
    /// See [`crate::Store::count`].
    pub fn count(&self, scope: &Scope) -> Option<usize> {
        self.counts.covered(scope)
    }

    /// Objects of `scope` at a retained revision; see [`crate::Store::list`].
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    pub fn list(
        &self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<Page, Error> {
        let revision = at.unwrap_or(self.applied);
        self.check_retained(revision)?;
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut all = self.records(scope, revision, after);
        let records: Vec<Arc<Record>> = all.by_ref().take(limit).cloned().collect();
        let known = self.counts.covered(scope).filter(|_| revision == self.applied && after.is_none());
        let remaining = known.map_or_else(|| all.count(), |whole| whole.saturating_sub(records.len()));
        Ok(Page { records, revision, remaining })
    }

    /// Objects of `scope` after a key, as they were at a revision that is retained.
    pub fn records<'a>(
        &'a self,
        scope: &'a Scope,
        at: Revision,
        after: Option<&ObjectKey>,
    ) -> impl Iterator<Item = &'a Arc<Record>> + 'a {
        let within = |key: &ObjectKey| {
            let Some(resource) = &scope.resource else { return true };
            let up_to_name = || scope.name.as_ref().is_none_or(|name| key.name <= *name);
            let up_to = |namespace: &Arc<str>| key.namespace <= *namespace && up_to_name();
            key.resource == *resource && scope.namespace.as_ref().is_none_or(up_to)
        };
        let all = self.keys.range((start_of(scope, after), Bound::Unbounded));
        let covered = all.take_while(move |(key, _)| within(key)).filter(|(key, _)| scope.covers(key));
        covered.filter_map(move |(_, versions)| versions.at(at))
    }
}

/// Where a range that covers `scope` starts.
fn start_of(scope: &Scope, after: Option<&ObjectKey>) -> Bound<ObjectKey> {
    let empty = || Arc::<str>::from("");
    let start = match &scope.resource {
        None => ObjectKey { resource: "".into(), namespace: empty(), name: empty() },
        Some(resource) => ObjectKey {
            resource: resource.clone(),
            namespace: scope.namespace.clone().unwrap_or_else(empty),
            name: match scope.namespace {
                Some(_) => scope.name.clone().unwrap_or_else(empty),
                None => empty(),
            },
        },
    };
    match after {
        Some(after) if *after >= start => Bound::Excluded(after.clone()),
        _ => Bound::Included(start),
    }
}
