//! The cluster as a planner sees it: every object at one revision, with the indexes that planners need.
//!
//! Objects that cannot be decoded are in it, but no list shows them: one of them spoils no plan about others. They exist for
//! whoever asks by key, by uid, by owner or by namespace, so that nobody takes them for deleted.

mod failures;
mod inputs;
mod level;
mod objects;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::Node;

use crate::cluster::directory::{NodeDirectory, NodeEntry};
use crate::index::{Index, KeySet, Map};
use crate::net::policies::peers::PodDirectory;
use crate::projection::{self, ObjectChange, Projection, Projections};
use shoal_kube::catalog::SharedCatalog;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Revision};

pub use failures::{DeclaredDead, SilentNodes};
pub use inputs::Input;
pub use level::{ClosedDefaultsLevel, NewResourcesServed, NfsProvisioning};

/// What a worker has in place of objects that are not its own.
#[derive(Debug, Default, Clone)]
pub struct Directories {
    /// `None` where it has the Node objects of all.
    pub nodes: Option<Arc<NodeDirectory>>,
    /// The pods of other nodes, while there is a network policy.
    pub pods: Arc<PodDirectory>,
}

impl Input for Directories {}

/// By node: when it last changed what it offers to pods.
#[derive(Default, Clone)]
struct OfferChanges(Map<Arc<str>, Revision>);

impl Input for OfferChanges {}

/// All objects, followed change by change. A clone costs next to nothing and stays as it is.
#[derive(Default, Clone, shoal_model::ThreadSafe)]
pub struct Snapshot {
    objects: objects::ObjectTree,
    by_owner: Index,
    by_uid: Map<Arc<str>, ObjectKey>,
    pods_by_node: Index,
    unbound_pods: KeySet<ObjectKey>,
    uncontrolled: KeySet<ObjectKey>,
    unreadable: KeySet<ObjectKey>,
    projections: Projections,
    catalog: Arc<SharedCatalog>,
    /// What the Node objects say.
    nodes: Arc<NodeDirectory>,
    inputs: inputs::Inputs,
    revision: Revision,
}

impl Snapshot {
    /// The revision that the snapshot is at.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// All nodes of the cluster, also on a worker, which has no Node object but its own.
    pub fn nodes(&self) -> &Arc<NodeDirectory> {
        self.sent().nodes.as_ref().unwrap_or(&self.nodes)
    }

    /// The pods that a worker knows of without having their objects.
    pub fn sent_pods(&self) -> &Arc<PodDirectory> {
        &self.sent().pods
    }

    /// Takes over a worker's directories; gives those from before.
    pub fn set_sent(&mut self, sent: Directories) -> Directories {
        let before = self.sent().clone();
        self.set_input(sent);
        before
    }

    fn sent(&self) -> &Directories {
        static EMPTY: LazyLock<Directories> = LazyLock::new(Directories::default);
        self.input().unwrap_or(&EMPTY)
    }

    /// The input of type `T`; `None` until its source has published one.
    pub fn input<T: Input>(&self) -> Option<&T> {
        self.inputs.get()
    }

    /// Replaces the input of type `T`.
    pub fn set_input<T: Input>(&mut self, input: T) {
        self.inputs.set(input);
    }

    /// Changes the input of type `T`, which starts as its default.
    pub fn update_input<T: Input + Clone + Default>(&mut self, change: impl FnOnce(&mut T)) {
        self.inputs.update(change);
    }

    /// What is served, as the definitions in the snapshot have it.
    pub fn catalog(&self) -> &Arc<SharedCatalog> {
        &self.catalog
    }

    /// Moves the revision without a change (a bookmark).
    pub fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// The revision at which a node last changed what it offers to pods; `None` where there is no such node.
    pub fn offered(&self, node: &str) -> Option<Revision> {
        self.input::<OfferChanges>()?.0.get(node).copied()
    }

    fn note_offer_change(&mut self, node: Arc<str>, revision: Revision) {
        self.update_input(|changes: &mut OfferChanges| _ = changes.0.insert(node, revision));
    }

    /// What is made of all objects, as it is kept; where nobody keeps it, it is made now.
    pub fn projection<P: Projection>(&self) -> Arc<P> {
        self.projections.get().unwrap_or_else(|| Arc::new(projection::of(self)))
    }

    /// Keeps a projection up to date from now on.
    pub fn keep<P: Projection>(&mut self) {
        if self.projections.get::<P>().is_none() {
            let made: P = projection::of(self);
            self.projections.add(made);
        }
    }

    /// Puts in an object's newest version.
    pub fn put(&mut self, object: Arc<Object>) {
        let before = self.objects.insert(Arc::clone(&object));
        self.advance(object.revision);
        if object.key.is(id::NODES) {
            let same = before.as_ref().is_some_and(|before| offers_same(before, &object));
            if !same {
                self.note_offer_change(Arc::clone(&object.key.name), object.revision);
            }
            self.nodes.set(&object.key.name, Some(Arc::new(NodeEntry::of(&object))));
        }
        if object.key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            self.catalog.define(&object);
        }
        self.reindex(&object.key, before.as_ref(), Some(&object));
    }

    /// Changes only the entries that differ between two versions: each change copies a part of its index.
    fn reindex(&mut self, key: &ObjectKey, before: Option<&Arc<Object>>, after: Option<&Arc<Object>>) {
        let [old, new] = [before, after].map(|version| version.map_or_else(BTreeSet::new, |object| entries(object)));
        old.difference(&new).for_each(|entry| self.index(key, *entry, false));
        new.difference(&old).for_each(|entry| self.index(key, *entry, true));
        let [before, after] = [before, after].map(|version| version.filter(|one| one.is_readable()));
        let mut projections = std::mem::take(&mut self.projections);
        projections.change(&ObjectChange { key, before, after }, self);
        self.projections = projections;
    }

    fn index(&mut self, key: &ObjectKey, entry: Entry<'_>, present: bool) {
        let set = |set: &mut KeySet<ObjectKey>| {
            let _ = if present { set.insert(key.clone()) } else { set.remove(key) };
        };
        let group =
            |index: &mut Index, group| if present { index.insert(group, key) } else { index.remove(group, key) };
        match entry {
            Entry::Uid(uid) if present => drop(self.by_uid.insert(uid.into(), key.clone())),
            Entry::Uid(uid) => drop(self.by_uid.remove(&Arc::<str>::from(uid))),
            Entry::Owner(uid) => group(&mut self.by_owner, uid.into()),
            Entry::Node(node) => group(&mut self.pods_by_node, node.into()),
            Entry::Unbound => set(&mut self.unbound_pods),
            Entry::Uncontrolled => set(&mut self.uncontrolled),
            Entry::Unreadable => set(&mut self.unreadable),
        }
    }

    /// Takes a planner's word that an object cannot be decoded, where nothing newer than `seen` is here: from now on no
    /// list shows that version. Gives whether it was readable until then.
    pub fn quarantine(&mut self, fault: &DecodeError, seen: Revision) -> bool {
        let Some(object) = self.objects.get(&fault.key) else { return false };
        if !object.is_readable() || object.revision > seen {
            return false;
        }
        let spoilt = Arc::new(object.unreadable(&fault.reason));
        self.put(spoilt);
        true
    }

    /// Takes an object out.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<Arc<Object>> {
        if key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            self.catalog.undefine(&key.name);
        }
        self.take(key)
    }

    fn take(&mut self, key: &ObjectKey) -> Option<Arc<Object>> {
        let gone = self.objects.remove(key)?;
        self.reindex(key, Some(&gone), None);
        if key.is(id::NODES) {
            self.update_input(|changes: &mut OfferChanges| _ = changes.0.remove(&key.name));
            self.nodes.set(&key.name, None);
        }
        Some(gone)
    }

    /// The same without what is not followed: a planner must come to the same plans from it.
    #[must_use]
    pub fn narrowed(&self, follows: crate::Follows) -> Self {
        let mut narrow = self.clone();
        let others: Vec<_> = self.all().filter(|object| !follows.covers(object)).map(|one| one.key.clone()).collect();
        for key in others {
            narrow.take(&key);
        }
        narrow
    }

    /// Objects that cannot be decoded, in key order.
    pub fn unreadable(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.existing(self.unreadable.iter())
    }

    fn existing<'a>(&'a self, keys: impl Iterator<Item = &'a ObjectKey>) -> impl Iterator<Item = &'a Arc<Object>> {
        keys.filter_map(|key| self.objects.get(key))
    }

    /// One object, readable or not.
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<Object>> {
        self.objects.get(key)
    }

    /// One object by its uid, readable or not.
    pub fn by_uid(&self, uid: &str) -> Option<&Arc<Object>> {
        self.by_uid.get(uid).and_then(|key| self.objects.get(key))
    }

    /// Objects of a resource, in one namespace where given, in key order.
    pub fn list<'a>(
        &'a self,
        resource: ResourceId,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        self.objects.of(&resource.into(), namespace).filter(|object| object.is_readable())
    }

    /// Every object under a resource as keys spell it (`widgets.example.com`), readable or not, in key order.
    pub fn stored_under<'a>(&'a self, resource: &'a str) -> impl Iterator<Item = &'a Arc<Object>> + 'a {
        self.objects.of(&resource.into(), None)
    }

    /// Objects of a resource in a namespace that name no controller, in key order.
    pub fn uncontrolled<'a>(
        &'a self,
        resource: ResourceId,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Object>> + 'a {
        let from = ObjectKey::new(resource, namespace, "");
        self.uncontrolled
            .range((Bound::Included(from.clone()), Bound::Unbounded))
            .take_while(move |key| key.resource == from.resource && key.namespace == from.namespace)
            .filter_map(|key| self.objects.get(key))
    }

    /// Every object in a namespace, readable or not, in key order.
    pub fn in_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Arc<Object>> + 'a {
        let namespace: Option<Arc<str>> = (!namespace.is_empty()).then(|| namespace.into());
        namespace.into_iter().flat_map(|namespace| self.objects.in_namespace(namespace))
    }

    /// Keys that are in the snapshot and not in `keep`.
    pub fn keys_outside(&self, keep: &BTreeSet<ObjectKey>) -> Vec<ObjectKey> {
        self.all().map(|object| &object.key).filter(|key| !keep.contains(key)).cloned().collect()
    }

    /// Pods that no node has been chosen for.
    pub fn unbound_pods(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.existing(self.unbound_pods.iter())
    }

    /// Every object, readable or not, in key order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.all()
    }

    /// Objects that name `uid` among their owners, readable or not.
    pub fn owned_by<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a Arc<Object>> + 'a {
        self.existing(self.by_owner.group(uid))
    }

    /// Pods bound to `node`.
    pub fn pods_on<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Object>> + 'a {
        self.existing(self.pods_by_node.group(node))
    }
}

/// An object's entry in one of the indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entry<'o> {
    Uid(&'o str),
    Owner(&'o str),
    Node(&'o str),
    Unbound,
    Uncontrolled,
    Unreadable,
}

fn entries(object: &Object) -> BTreeSet<Entry<'_>> {
    let mut entries: BTreeSet<_> = object.owner_uids().map(Entry::Owner).collect_tree();
    entries.extend(Some(object.uid()).filter(|uid| !uid.is_empty()).map(Entry::Uid));
    if object.is_readable() {
        entries.extend((!is_controlled(object)).then_some(Entry::Uncontrolled));
        entries.extend(object.key.is(id::PODS).then(|| object.pod_node().map_or(Entry::Unbound, Entry::Node)));
    } else {
        entries.insert(Entry::Unreadable);
    }
    entries
}

fn is_controlled(object: &Object) -> bool {
    object.meta.owner_references.iter().flatten().any(|owner| owner.controller == Some(true))
}

/// Whether two versions of a node are the same to a pod that looks for a place.
fn offers_same(before: &Object, after: &Object) -> bool {
    let (Ok(before), Ok(after)) = (before.view::<Node>(), after.view::<Node>()) else { return false };
    let room = |node: &Node| {
        node.status
            .as_ref()
            .map(|status| (status.allocatable.clone(), status.capacity.clone(), status.declared_features.clone()))
    };
    before.spec == after.spec
        && before.metadata.labels == after.metadata.labels
        && before.metadata.annotations == after.metadata.annotations
        && before.metadata.deletion_timestamp == after.metadata.deletion_timestamp
        && room(&before) == room(&after)
}
