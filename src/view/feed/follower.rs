//! What one worker has, as the replica that it follows knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;

use super::FeedUpdate;
use super::index::FeedIndex;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision};
use shoal_plan::cluster::directory::DirectoryChanges;
use shoal_plan::cluster::worker_scope::gateway::{Grants, Reference};
use shoal_plan::cluster::worker_scope::{INGRESS_NODES, granted, named, namesakes, requested, serves_ingress};
use shoal_store::{CopyUpdate, Error, Record, Store};

pub(super) struct FollowerState {
    pub wake: Arc<Notify>,
    pub serves_ingress: bool,
    /// Whether it takes the directory in place of other nodes' objects.
    pub takes_directory: bool,
    /// Of its copy, where it has one.
    pub revision: Option<Revision>,
    own: BTreeMap<ObjectKey, OwnObject>,
    /// Whether `own` may have changed.
    touched: bool,
}

/// An object that is named, and may not be there.
#[derive(Clone)]
struct OwnObject {
    record: Option<Arc<Record>>,
    names: Arc<[ObjectKey]>,
    /// The references of an object of Gateway API, which may need a grant.
    requests: Arc<[Reference]>,
    grants: Arc<[Reference]>,
}

impl OwnObject {
    fn read(key: &ObjectKey, record: Option<Arc<Record>>) -> Self {
        let stored = || record.iter().map(|record| &record.value);
        let names = stored().flat_map(|stored| named(key, stored)).collect();
        let requests = stored().flat_map(|stored| requested(key, stored)).collect();
        let grants = stored().flat_map(|stored| granted(key, stored)).collect();
        Self { record, names, requests, grants }
    }
}

/// The requested objects that the grants permit, and that are not among `own` yet.
fn permitted(own: &BTreeMap<ObjectKey, OwnObject>) -> Vec<ObjectKey> {
    let grants: Grants = own.values().flat_map(|object| object.grants.iter().cloned()).collect();
    let requests = own.values().flat_map(|object| object.requests.iter());
    requests.filter(|one| !own.contains_key(&one.to) && grants.permit(one)).map(|one| one.to.clone()).collect()
}

impl FollowerState {
    pub fn new(revision: Option<Revision>, wake: Arc<Notify>) -> Self {
        Self { wake, serves_ingress: false, takes_directory: false, revision, own: BTreeMap::new(), touched: true }
    }

    pub fn touch(&mut self) {
        self.touched = true;
        self.wake.notify_one();
    }

    pub fn reads(&self) -> impl Iterator<Item = &ObjectKey> {
        self.own.keys()
    }

    pub fn owns(&self, key: &ObjectKey) -> bool {
        self.own.contains_key(key)
    }

    /// Finds its own objects at the index's revision; gives those that have come, gone or changed. Only these are decoded.
    pub fn refresh(&mut self, node: &str, index: &FeedIndex, store: &Store) -> Result<Vec<ObjectKey>, Error> {
        if !std::mem::take(&mut self.touched) {
            return Ok(Vec::new());
        }
        let version = |record: &Option<Arc<Record>>| record.as_ref().map(|record| record.modified);
        let (mut own, mut changed) = (BTreeMap::new(), Vec::new());
        let mut open: Vec<ObjectKey> = index.on(node).chain(namesakes(node)).collect();
        // Requests are decided last, when all grants have been read.
        while let Some(key) = open.pop().or_else(|| {
            open = permitted(&own);
            open.pop()
        }) {
            if own.contains_key(&key) {
                continue;
            }
            let record = store.get_at(&key, index.revision)?;
            let known = self.own.get(&key).filter(|known| version(&known.record) == version(&record)).cloned();
            if key.is(id::NODES) {
                if known.is_none() {
                    self.serves_ingress = record.as_ref().is_some_and(|node| serves_ingress(&node.value));
                }
                open.extend(index.on(INGRESS_NODES).take_while(|_| self.serves_ingress));
            }
            let object = known.unwrap_or_else(|| {
                changed.push(key.clone());
                OwnObject::read(&key, record)
            });
            open.extend(object.names.iter().cloned());
            own.insert(key, object);
        }
        changed.extend(std::mem::replace(&mut self.own, own).into_keys().filter(|key| !self.own.contains_key(key)));
        Ok(changed)
    }

    /// What it lacks, where these of its own objects have `changed`; from now on it has that.
    pub fn update(&mut self, mut changed: Vec<ObjectKey>, index: &FeedIndex) -> FeedUpdate {
        let shared = self.revision.replace(index.revision).and_then(|after| index.changed_after(after));
        let whole = shared.is_none();
        let mut nodes = DirectoryChanges::new();
        let mut is_listed = |key: &ObjectKey| {
            let is_listed = self.takes_directory && key.is(id::NODES);
            nodes.extend((is_listed && !whole).then(|| (Arc::clone(&key.name), index.entry(&key.name).cloned())));
            is_listed && !self.owns(key)
        };
        changed.retain(|key| !is_listed(key));
        match shared {
            Some(shared) => changed.extend(shared.filter(|key| !is_listed(key)).cloned()),
            None => changed.extend(index.all().chain(self.own.keys()).filter(|key| !is_listed(key)).cloned()),
        }
        if whole && self.takes_directory {
            nodes = index.entries().map(|(name, entry)| (Arc::clone(name), Some(Arc::clone(entry)))).collect_tree();
        }
        let own = |key: &ObjectKey| self.own.get(key).and_then(|object| object.record.as_ref());
        let objects =
            changed.iter().map(|key| (key.clone(), own(key).or_else(|| index.shown(key)).cloned())).collect_tree();
        // What is shown to all anyway stays when it is no longer named.
        changed.retain(|key| own(key).is_some() && (key.is(id::PODS) || index.shown(key).is_none()));
        let copy = CopyUpdate { revision: index.revision, whole, objects };
        FeedUpdate { copy, own: changed.into_iter().collect_tree(), nodes }
    }
}
