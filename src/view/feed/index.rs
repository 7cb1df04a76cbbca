//! What all workers share, what of it has changed lately, and which objects are on which node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, Scope};
use shoal_plan::cluster::directory::NodeEntry;
use shoal_plan::cluster::worker_scope::{Audience, audience};
use shoal_store::watch::Batch;
use shoal_store::{ChangeKind, Error, Record, Store};

/// Changes of shared objects that are remembered; a follower that is further behind gets all objects again.
const MAX_CHANGES: usize = if cfg!(test) { 32 } else { 65_536 };

/// What a batch has changed for all workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SharedChange {
    Nothing,
    OnlyNodes,
    Objects,
}

#[derive(Default)]
pub(super) struct FeedIndex {
    pub revision: Revision,
    shared: BTreeMap<ObjectKey, Arc<Record>>,
    /// What the Nodes among them say.
    entries: BTreeMap<Arc<str>, Arc<NodeEntry>>,
    /// Whether there is a network policy: without one no worker needs the pods of others.
    has_policies: bool,
    /// All changes of what is shown after `oldest`.
    changes: VecDeque<(Revision, ObjectKey)>,
    oldest: Revision,
    nodes_of: BTreeMap<ObjectKey, [Option<Arc<str>>; 2]>,
    on_node: BTreeMap<Arc<str>, BTreeSet<ObjectKey>>,
}

impl FeedIndex {
    pub fn read(store: &Store, at: Revision) -> Result<Self, Error> {
        let mut this = Self::default();
        store.scan(&Scope::ALL, Some(at), |record| {
            let Audience { shared, node, peer } = audience(&record.key, &record.value);
            this.share(&record, shared);
            this.place(&record.key, [node, peer]);
        })?;
        Ok(Self { revision: at, oldest: at, changes: VecDeque::new(), ..this })
    }

    /// Gives what has changed for all, and the nodes that have got or lost an object.
    pub fn apply(&mut self, batch: &Batch) -> (SharedChange, BTreeSet<Arc<str>>) {
        let (before, mut nodes) = (self.changes.len(), BTreeSet::new());
        for change in &batch.changes {
            let record = &change.record;
            let Audience { shared, node, peer } = match change.kind {
                ChangeKind::Deleted => Audience::default(),
                _ => audience(&record.key, &record.value),
            };
            self.share(record, shared);
            nodes.extend(self.place(&record.key, [node, peer]));
        }
        // The deletion of a Node is not delayed, because it revokes the node's WireGuard key.
        let can_wait = |key: &ObjectKey| key.is(id::NODES) && self.shared.contains_key(key);
        let of = |key: &ObjectKey| if can_wait(key) { SharedChange::OnlyNodes } else { SharedChange::Objects };
        let changed = self.changes.range(before..).map(|(_, key)| of(key)).max().unwrap_or(SharedChange::Nothing);
        self.drop_changes(self.changes.len().saturating_sub(MAX_CHANGES));
        self.revision = batch.revision;
        (changed, nodes)
    }

    /// Drops the changes up to and including `revision`.
    pub fn compact(&mut self, revision: Revision) {
        self.drop_changes(self.changes.partition_point(|(at, _)| *at <= revision));
        self.changes.shrink_to(2 * self.changes.len());
    }

    fn drop_changes(&mut self, count: usize) {
        let forgotten = self.changes.drain(..count).next_back();
        self.oldest = forgotten.map_or(self.oldest, |(revision, _)| revision);
    }

    fn share(&mut self, Record { key, modified, .. }: &Record, value: Option<Vec<u8>>) {
        if self.shared.get(key).map(|known| &known.value[..]) == value.as_deref() {
            return;
        }
        let was_shown = self.shown(key).is_some();
        match value {
            Some(value) => self.shared.insert(key.clone(), Record::copied(key.clone(), *modified, value.into())),
            None => self.shared.remove(key),
        };
        if key.is(id::NODES) {
            let node = self.shared.get(key).map(|node| Object::read(key.clone(), *modified, node.value.clone()));
            match node {
                Some(node) => self.entries.insert(Arc::clone(&key.name), Arc::new(NodeEntry::of(&node))),
                None => self.entries.remove(&key.name),
            };
        }
        if was_shown || self.shown(key).is_some() {
            self.changes.push_back((*modified, key.clone()));
        }
        if key.is(id::NETWORK_POLICIES) && self.has_policies != self.of(id::NETWORK_POLICIES).next().is_some() {
            self.has_policies = !self.has_policies;
            let pods: Vec<_> = self.of(id::PODS).map(|pod| (*modified, pod.clone())).collect();
            self.changes.extend(pods);
        }
    }

    /// Gives the nodes that it has left and those that it has come to.
    fn place(&mut self, key: &ObjectKey, nodes: [Option<String>; 2]) -> Vec<Arc<str>> {
        let known = self.nodes_of.get(key).map(|known| known.each_ref().map(Option::as_deref)).unwrap_or_default();
        if known == nodes.each_ref().map(Option::as_deref) {
            return Vec::new();
        }
        let former = self.nodes_of.remove(key).unwrap_or_default();
        for node in former.iter().flatten() {
            if self.on_node.get_mut(node).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.on_node.remove(node);
            }
        }
        let nodes = nodes.map(|node| node.map(Arc::<str>::from));
        for node in nodes.iter().flatten() {
            self.on_node.entry(node.clone()).or_default().insert(key.clone());
        }
        if nodes.iter().any(Option::is_some) {
            self.nodes_of.insert(key.clone(), nodes.clone());
        }
        former.into_iter().chain(nodes).flatten().collect()
    }

    fn of(&self, resource: ResourceId) -> impl Iterator<Item = &ObjectKey> {
        self.shared
            .range(ObjectKey::new(resource, "", "")..)
            .map(|(key, _)| key)
            .take_while(move |key| key.is(resource))
    }

    /// What every worker sees of an object.
    pub fn shown(&self, key: &ObjectKey) -> Option<&Arc<Record>> {
        self.shared.get(key).filter(|record| self.has_policies || !key.is(id::PODS) || record.value.is_empty())
    }

    /// What the directory has of a node.
    pub fn entry(&self, node: &str) -> Option<&Arc<NodeEntry>> {
        self.entries.get(node)
    }

    /// The whole directory.
    pub fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<NodeEntry>)> {
        self.entries.iter()
    }

    /// All that is shown.
    pub fn all(&self) -> impl Iterator<Item = &ObjectKey> {
        self.shared.keys().filter(|key| self.shown(key).is_some())
    }

    /// What is shown otherwise than at `revision`; `None` where that is forgotten.
    pub fn changed_after(&self, revision: Revision) -> Option<impl Iterator<Item = &ObjectKey>> {
        let newer = self.changes.iter().rev().take_while(move |(at, _)| *at > revision);
        (revision >= self.oldest).then(|| newer.map(|(_, key)| key))
    }

    /// The objects that say that they are on `node`.
    pub fn on(&self, node: &str) -> impl Iterator<Item = ObjectKey> {
        self.on_node.get(node).into_iter().flatten().cloned()
    }
}
