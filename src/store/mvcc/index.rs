//! The versions of every key, by resource, namespace and name. A key whose value is in the table takes some 80 bytes here.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::record::{RecordHandle, UNDO_HISTORY, UNDO_SECRETS, is_undo};
use shoal_model::{ObjectKey, ResourceName, Revision, Scope};

/// Keys on each side of a new version that are searched for one that still exists.
const NEIGHBOURS: usize = 4;

/// A version of one key.
#[derive(Debug, Clone)]
pub(super) struct Version {
    pub revision: Revision,
    pub value: ValuePlace,
}

/// Where a version's value is.
#[derive(Debug, Clone)]
pub(super) enum ValuePlace {
    Deleted,
    Memory(RecordHandle),
    /// With what was found out about it: see [`crate::record::Decoded::get`].
    Table(Option<bool>),
}

/// The versions of one key, oldest first; `latest` apart so that most keys need no list.
#[derive(Debug, Clone)]
pub(super) struct Versions {
    #[allow(clippy::box_collection, reason = "a third of the room in each of millions of keys")]
    pub older: Option<Box<Vec<Version>>>,
    pub latest: Version,
}

/// The keys of one resource in one namespace.
#[derive(Debug, Default)]
struct Names {
    versions: BTreeMap<Arc<str>, Versions>,
    /// How many of them exist now: no list walks to its end to say how much remains.
    objects: usize,
    /// Not older than any of their versions.
    newest: Revision,
}

/// Identifies the contents of one resource in one namespace: on one replica, equal versions mean equal objects.
///
/// A create or an update raises `newest`, and a delete lowers `objects`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CollectionVersion {
    objects: usize,
    newest: Revision,
}

impl CollectionVersion {
    /// Whether the collection has no objects.
    pub fn is_empty(self) -> bool {
        self.objects == 0
    }
}

/// The parts of a key.
pub(super) type KeyParts<'a> = (&'a ResourceName, &'a Arc<str>, &'a Arc<str>);

#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    resources: BTreeMap<ResourceName, BTreeMap<Arc<str>, Names>>,
    objects: usize,
}

impl Version {
    pub fn exists(&self) -> bool {
        !matches!(self.value, ValuePlace::Deleted)
    }
}

impl Versions {
    pub fn one(latest: Version) -> Self {
        Self { older: None, latest }
    }

    pub fn newest_in_memory(&self) -> Option<&RecordHandle> {
        if let ValuePlace::Memory(handle) = &self.latest.value { Some(handle) } else { None }
    }

    /// What a read at `revision` sees.
    pub fn at(&self, revision: Revision) -> Option<&Version> {
        let mut all = [&self.latest].into_iter().chain(self.older.iter().flat_map(|older| older.iter().rev()));
        all.find(|version| version.revision <= revision).filter(|version| version.exists())
    }

    /// The one that `revision` made.
    pub fn made_at(&mut self, revision: Revision) -> Option<&mut Version> {
        if self.latest.revision == revision {
            return Some(&mut self.latest);
        }
        let older = self.older.as_mut()?;
        let at = older.binary_search_by_key(&revision, |version| version.revision).ok()?;
        older.get_mut(at)
    }
}

impl KeyIndex {
    pub fn get(&self, key: &ObjectKey) -> Option<&Versions> {
        self.resources.get(&key.resource)?.get(&key.namespace)?.versions.get(&key.name)
    }

    pub fn get_mut(&mut self, key: &ObjectKey) -> Option<&mut Versions> {
        self.resources.get_mut(&key.resource)?.get_mut(&key.namespace)?.versions.get_mut(&key.name)
    }

    /// The same key with the names that are here already: one copy of them is enough.
    pub fn shared(&self, key: &ObjectKey) -> ObjectKey {
        let found = self.resources.get(&key.resource).and_then(|all| all.get_key_value(&key.namespace));
        let Some((namespace, names)) = found else { return key.clone() };
        let name = names.versions.get_key_value(&key.name).map_or(&key.name, |(name, _)| name);
        ObjectKey { resource: key.resource.clone(), namespace: namespace.clone(), name: name.clone() }
    }

    /// Versions that the next one of `key` probably resembles: its last one, and those of its neighbours. The names of
    /// the pods of one template have a common prefix.
    pub fn similar<'a>(&'a self, key: &'a ObjectKey) -> impl Iterator<Item = &'a RecordHandle> {
        let name = &*key.name;
        let names = std::iter::once_with(|| self.resources.get(&key.resource)?.get(&key.namespace)).flatten();
        names.flat_map(move |Names { versions, .. }| {
            let own = versions.get(name).and_then(Versions::newest_in_memory);
            let before = std::iter::once_with(move || {
                let before = versions.range::<str, _>((Bound::Unbounded, Bound::Excluded(name))).rev();
                before.take(NEIGHBOURS).find_map(|(_, all)| all.newest_in_memory())
            });
            let after = std::iter::once_with(move || {
                let after = versions.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
                after.take(NEIGHBOURS).find_map(|(_, all)| all.newest_in_memory())
            });
            own.into_iter().chain(before.chain(after).flatten())
        })
    }

    /// Adds the next version of a key.
    pub fn push(&mut self, key: &ObjectKey, version: Version) {
        let names = self.resources.entry(key.resource.clone()).or_default().entry(key.namespace.clone()).or_default();
        names.newest = names.newest.max(version.revision);
        let (mut existed, exists) = (0, usize::from(version.exists()));
        match names.versions.get_mut(&key.name) {
            Some(versions) => {
                existed = usize::from(versions.latest.exists());
                versions.older.get_or_insert_default().push(std::mem::replace(&mut versions.latest, version));
            }
            None => drop(names.versions.insert(key.name.clone(), Versions::one(version))),
        }
        names.objects = names.objects + exists - existed;
        self.objects = self.objects + exists - existed;
    }

    /// Adds objects of the resource and namespace of `key` at once, which fills the map's nodes.
    pub fn extend(&mut self, key: &ObjectKey, objects: Vec<(Arc<str>, Versions)>) {
        let names = self.resources.entry(key.resource.clone()).or_default().entry(key.namespace.clone()).or_default();
        names.newest = objects.iter().map(|(_, all)| all.latest.revision).fold(names.newest, Revision::max);
        names.versions.append(&mut objects.into_iter().collect());
        self.objects += names.versions.len() - names.objects;
        names.objects = names.versions.len();
    }

    /// Forgets a key.
    pub fn remove(&mut self, key: &ObjectKey) {
        let Some(namespaces) = self.resources.get_mut(&key.resource) else { return };
        let Some(names) = namespaces.get_mut(&key.namespace) else { return };
        let existed = usize::from(names.versions.remove(&key.name).is_some_and(|versions| versions.latest.exists()));
        names.objects -= existed;
        self.objects -= existed;
        if names.versions.is_empty() {
            namespaces.remove(&key.namespace);
        }
        if namespaces.is_empty() {
            self.resources.remove(&key.resource);
        }
    }

    /// How many keys exist now, those of the undo history included.
    pub fn total(&self) -> usize {
        self.objects
    }

    /// How many objects `scope` has now; `None` where that must be counted.
    pub fn count(&self, scope: &Scope) -> Option<usize> {
        match (&scope.resource, scope.namespace.as_deref(), &scope.name) {
            (None, None, None) => {
                let undo = [UNDO_HISTORY, UNDO_SECRETS].into_iter().filter_map(|name| self.resources.get(name));
                Some(self.objects - undo.flat_map(BTreeMap::values).map(|names| names.objects).sum::<usize>())
            }
            (Some(resource), namespace, None) => {
                let all =
                    self.resources.get(resource).into_iter().flat_map(|all| within(all, namespace, Bound::Unbounded));
                Some(all.map(|(_, names)| names.objects).sum())
            }
            _ => None,
        }
    }

    /// See [`crate::Store::collection_version`].
    pub fn collection_version(&self, resource: &str, namespace: &str) -> CollectionVersion {
        let names = self.resources.get(resource).and_then(|all| all.get(namespace));
        names.map(|names| CollectionVersion { objects: names.objects, newest: names.newest }).unwrap_or_default()
    }

    /// The keys of `scope` after a key, in order.
    pub fn range<'a>(
        &'a self,
        scope: &'a Scope,
        after: Option<&'a ObjectKey>,
    ) -> impl Iterator<Item = (KeyParts<'a>, &'a Versions)> {
        let from = after.map_or(Bound::Unbounded, |after| Bound::Included(&*after.resource));
        let resources = within(&self.resources, scope.resource.as_deref(), from);
        let resources = resources.filter(move |(resource, _)| scope.resource.is_some() || !is_undo(resource));
        resources.flat_map(move |(resource, namespaces)| {
            let after = after.filter(|after| after.resource == *resource);
            let from = after.map_or(Bound::Unbounded, |after| Bound::Included(&*after.namespace));
            within(namespaces, scope.namespace.as_deref(), from).flat_map(move |(namespace, names)| {
                let after = after.filter(|after| after.namespace == *namespace);
                let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(&*after.name));
                let names = within(&names.versions, scope.name.as_deref(), from);
                names.map(move |(name, versions)| ((resource, namespace, name), versions))
            })
        })
    }
}

/// The entries from a key on; of them `only` one, where it is given.
fn within<'a, K: Borrow<str> + Ord, V>(
    map: &'a BTreeMap<K, V>,
    only: Option<&'a str>,
    from: Bound<&'a str>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let from = match (only, from) {
        (Some(only), Bound::Included(at) | Bound::Excluded(at)) if at >= only => from,
        (Some(only), _) => Bound::Included(only),
        (None, _) => from,
    };
    let is_wanted = move |key: &K| only.is_none_or(|only| key.borrow() == only);
    map.range::<str, _>((from, Bound::Unbounded)).take_while(move |(key, _)| is_wanted(key))
}
