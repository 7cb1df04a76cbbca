//! Objects in key order, at any retained revision. They are chosen while the state is locked, and read from the table after.

use std::sync::Arc;

use super::index::{CollectionVersion, ValuePlace};
use super::{Mvcc, Record};
use crate::Error;
use crate::handle::Page;
use crate::persisted::StateView;
use crate::record::RecordHandle;
use shoal_model::{ObjectKey, Revision, Scope};

/// A version that was chosen.
#[derive(Debug, Clone)]
pub enum Selected {
    /// It is at hand.
    Memory(RecordHandle),
    /// It is in the table; and whether it can be decoded, where that is known.
    Table(Box<(ObjectKey, Revision, Option<bool>)>),
}

/// A page whose values may still have to be read.
#[derive(Clone)]
pub struct SelectedPage {
    /// In key order.
    pub versions: Vec<Selected>,
    /// See [`Page::revision`].
    pub revision: Revision,
    /// See [`Page::remaining`].
    pub remaining: usize,
    /// Has those that are not at hand, whatever is compacted meanwhile.
    pub view: Option<Arc<StateView>>,
}

impl Selected {
    /// Whose it is.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Memory(handle) => handle.key(),
            Self::Table(version) => &version.0,
        }
    }
}

impl SelectedPage {
    /// Reads what is not at hand.
    ///
    /// # Errors
    /// Those of the table.
    pub fn read(self) -> Result<Page, Error> {
        let (revision, remaining) = (self.revision, self.remaining);
        Ok(Page { records: self.records().collect::<Result<_, _>>()?, revision, remaining })
    }

    /// Like [`Self::read`], but unpacks nothing.
    ///
    /// # Errors
    /// Those of the table.
    pub fn read_handles(self) -> Result<Page<RecordHandle>, Error> {
        let (revision, remaining) = (self.revision, self.remaining);
        Ok(Page { records: self.handles().collect::<Result<_, _>>()?, revision, remaining })
    }

    /// Reads one after the other.
    pub fn records(self) -> impl Iterator<Item = Result<Arc<Record>, Error>> {
        self.handles().map(|handle| handle.map(|handle| handle.record()))
    }

    fn handles(self) -> impl Iterator<Item = Result<RecordHandle, Error>> {
        self.versions.into_iter().map(move |version| match version {
            Selected::Memory(handle) => Ok(handle),
            Selected::Table(version) => {
                let (key, at, readable) = *version;
                let record = self.view.as_ref().ok_or(Error::Unavailable)?.record(&key, at)?;
                readable.into_iter().for_each(|readable| record.decoded.set(readable));
                Ok(record.into())
            }
        })
    }
}

impl Mvcc {
    /// See [`crate::Store::count`].
    pub fn count(&self, scope: &Scope) -> Option<usize> {
        self.keys.count(scope)
    }

    /// See [`crate::Store::collection_version`].
    pub fn collection_version(&self, resource: &str, namespace: &str) -> CollectionVersion {
        self.keys.collection_version(resource, namespace)
    }

    /// See [`crate::Store::keys`].
    pub fn keys(&self, scope: &Scope, prefix: &str) -> Vec<(ObjectKey, Revision)> {
        let start = scope.resource.clone().zip(scope.namespace.clone());
        let start = start.map(|(resource, namespace)| ObjectKey { resource, namespace, name: prefix.into() });
        let all = self.keys.range(scope, start.as_ref());
        let near = all.take_while(|((_, _, name), _)| start.is_none() || name.starts_with(prefix));
        near.filter(|((_, _, name), versions)| versions.latest.exists() && name.starts_with(prefix))
            .map(|((resource, namespace, name), versions)| {
                let key = ObjectKey { resource: resource.clone(), namespace: namespace.clone(), name: name.clone() };
                (key, versions.latest.revision)
            })
            .collect()
    }

    /// Objects of `scope` at a retained revision; see [`crate::Store::list`].
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    pub fn select(
        &self,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> Result<SelectedPage, Error> {
        let revision = at.unwrap_or(self.applied);
        self.check_retained(revision)?;
        let page = self.select_retained(scope, revision, after, limit);
        let Some(last) = page.versions.last().filter(|_| page.versions.len() == limit) else { return Ok(page) };
        let remaining = match self.keys.count(scope).filter(|_| revision == self.applied && after.is_none()) {
            Some(whole) => whole.saturating_sub(limit),
            None => self.keys.range(scope, Some(last.key())).filter(|(_, all)| all.at(revision).is_some()).count(),
        };
        Ok(SelectedPage { remaining, ..page })
    }

    /// Like [`Self::select`], for who knows that `revision` is retained, and how much remains.
    pub fn select_retained(
        &self,
        scope: &Scope,
        revision: Revision,
        after: Option<&ObjectKey>,
        limit: usize,
    ) -> SelectedPage {
        let found = self.keys.range(scope, after).filter_map(|((resource, namespace, name), versions)| {
            let version = versions.at(revision)?;
            Some(match &version.value {
                ValuePlace::Deleted => return None,
                ValuePlace::Memory(record) => Selected::Memory(record.clone()),
                ValuePlace::Table(readable) => {
                    let key =
                        ObjectKey { resource: resource.clone(), namespace: namespace.clone(), name: name.clone() };
                    Selected::Table(Box::new((key, version.revision, *readable)))
                }
            })
        });
        let versions: Vec<Selected> = found.take(if limit == 0 { usize::MAX } else { limit }).collect();
        let table = self.table.as_ref().filter(|_| versions.iter().any(|one| matches!(one, Selected::Table(_))));
        SelectedPage { versions, revision, remaining: 0, view: table.map(|table| Arc::new(table.view())) }
    }
}
