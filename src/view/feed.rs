//! What a replica sends to workers. Each change of the store is looked at once, and wakes only those whom it concerns.
//!
//! A worker's copy is a function of the store at one revision (`plan::cluster::worker_scope`), so any replica can go on where
//! another has ended. Nothing is queued for a worker: one that reads slowly is sent the newest versions when it reads again.
//!
//! Rooms: `index` what is shared and what is on which node, `follower` what one worker has.

mod follower;
mod index;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::Notify;

use self::follower::FollowerState;
use self::index::{FeedIndex, SharedChange};
use shoal_model::{ObjectKey, Revision, Scope};
use shoal_plan::cluster::directory::DirectoryChanges;
use shoal_plan::cluster::worker_scope::INGRESS_NODES;
use shoal_store::watch::Batch;
use shoal_store::{CopyUpdate, Error, Store, Watch};

/// With more followers than this, changes of Nodes wait for [`Feed::wake_for_nodes`]: each of many nodes has news for all.
const FEW_FOLLOWERS: usize = 16;

/// The followers of one replica; at most one a node.
pub struct Feed {
    store: Store,
    index: FeedIndex,
    followers: BTreeMap<Arc<str>, FollowerState>,
    /// Objects, there or not, and the nodes whose own they are.
    readers: BTreeSet<(ObjectKey, Arc<str>)>,
    /// Nodes that wait for a revision.
    waiting: BTreeMap<Arc<str>, Revision>,
    /// Whether Nodes have changed and followers were not woken.
    nodes_changed: bool,
}

/// A follower's place in a [`Feed`].
pub struct FeedCursor {
    node: Arc<str>,
    /// Told when there may be something to send.
    pub wake: Arc<Notify>,
}

/// What is sent.
#[derive(Debug, Default)]
pub struct FeedUpdate {
    /// For the worker's store.
    pub copy: CopyUpdate,
    /// Those of its objects that are the worker's own. The first update of a cursor has all that are.
    pub own: BTreeSet<ObjectKey>,
    /// For the worker's directory, where it takes one; whole where the copy is.
    pub nodes: DirectoryChanges,
}

impl FeedUpdate {
    /// The worker's side: `held` are its own objects so far, and from now on. A replica that it has just come to (`first`) does
    /// not know them, so those that it does not send are gone.
    pub fn into_copy(mut self, held: &mut BTreeSet<ObjectKey>, first: bool) -> CopyUpdate {
        if first || self.copy.whole {
            for key in std::mem::take(held) {
                self.copy.objects.entry(key).or_default();
            }
        }
        held.retain(|key| !self.copy.objects.contains_key(key));
        held.append(&mut self.own);
        self.copy
    }
}

impl Feed {
    /// Reads the store with all its history. What the watch yields is for [`Self::apply`].
    ///
    /// # Errors
    /// [`Error::Compacted`] where the store was compacted meanwhile.
    pub fn open(store: Store) -> Result<(Self, Watch), Error> {
        let index = FeedIndex::read(&store, Revision(store.stats().compacted))?;
        let mut watch = store.watch(Scope::ALL, index.revision)?;
        let (followers, readers, waiting) = Default::default();
        let mut this = Self { store, index, followers, readers, waiting, nodes_changed: false };
        let until = this.store.revision();
        while this.revision() < until
            && let Some(batch) = watch.poll()?
        {
            this.apply(&batch);
        }
        Ok((this, watch))
    }

    /// How far it is.
    pub fn revision(&self) -> Revision {
        self.index.revision
    }

    /// Who follows.
    pub fn followers(&self) -> impl ExactSizeIterator<Item = &Arc<str>> {
        self.followers.keys()
    }

    /// Takes in changes of the store.
    pub fn apply(&mut self, batch: &Batch) {
        let (shared, mut nodes) = self.index.apply(batch);
        for key in batch.changes.iter().map(|change| &change.record.key) {
            let readers = self.readers.range((key.clone(), Arc::from(""))..).take_while(|(read, _)| read == key);
            nodes.extend(readers.map(|(_, node)| node.clone()));
        }
        if nodes.contains(INGRESS_NODES) {
            self.followers.values_mut().filter(|one| one.serves_ingress).for_each(FollowerState::touch);
        }
        for node in &nodes {
            self.followers.get_mut(node).into_iter().for_each(FollowerState::touch);
        }
        self.waiting.keys().filter_map(|node| self.followers.get(node)).for_each(|one| one.wake.notify_one());
        self.waiting.retain(|_, revision| *revision > batch.revision);
        match shared {
            SharedChange::Nothing => {}
            SharedChange::OnlyNodes if self.followers.len() > FEW_FOLLOWERS => self.nodes_changed = true,
            SharedChange::OnlyNodes | SharedChange::Objects => self.wake_all(),
        }
    }

    /// Wakes the followers where changes of Nodes wait for that; gives whether any did.
    pub fn wake_for_nodes(&mut self) -> bool {
        let waited = self.nodes_changed;
        if waited {
            self.wake_all();
        }
        waited
    }

    /// Drops the changes that the store's history no longer has, unless a connected worker still needs them.
    pub fn compact(&mut self) {
        let copies = self.followers.values().filter_map(|follower| follower.revision);
        self.index.compact(copies.fold(Revision(self.store.stats().compacted), Revision::min));
    }

    fn wake_all(&mut self) {
        self.nodes_changed = false;
        self.followers.values().for_each(|one| one.wake.notify_one());
    }

    /// Lets `node` follow, in place of its former cursor. `after`: the revision of its copy, at most [`Self::revision`]; `None`
    /// for all objects.
    pub fn join(&mut self, node: &str, after: Option<Revision>) -> FeedCursor {
        let cursor = FeedCursor { node: node.into(), wake: Arc::default() };
        self.forget(&cursor.node);
        self.followers.insert(cursor.node.clone(), FollowerState::new(after, cursor.wake.clone()));
        cursor
    }

    /// Like [`Self::join`], for a worker that takes the directory of nodes in place of their objects.
    pub fn join_with_directory(&mut self, node: &str, after: Option<Revision>) -> FeedCursor {
        let cursor = self.join(node, after);
        self.followers.get_mut(node).into_iter().for_each(|one| one.takes_directory = true);
        cursor
    }

    /// Ends a cursor.
    pub fn leave(&mut self, cursor: &FeedCursor) {
        if self.followers.get(&cursor.node).is_some_and(|one| Arc::ptr_eq(&one.wake, &cursor.wake)) {
            self.forget(&cursor.node);
        }
    }

    fn forget(&mut self, node: &Arc<str>) {
        self.waiting.remove(node);
        let Some(former) = self.followers.remove(node) else { return };
        for key in former.reads() {
            self.readers.remove(&(key.clone(), node.clone()));
        }
        former.wake.notify_one();
    }

    /// What brings a follower to [`Self::revision`]. Until that is `awaited`, it is woken by every revision.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where the cursor was replaced, [`Error::Compacted`] where the feed is behind the store's history.
    /// The cursor is of no use then.
    pub fn next(&mut self, cursor: &FeedCursor, awaited: Revision) -> Result<FeedUpdate, Error> {
        let follower = self.followers.get_mut(&cursor.node).filter(|one| Arc::ptr_eq(&one.wake, &cursor.wake));
        let follower = follower.ok_or(Error::Unavailable)?;
        if awaited > self.index.revision {
            self.waiting.insert(cursor.node.clone(), awaited);
        }
        let changed = follower.refresh(&cursor.node, &self.index, &self.store)?;
        for key in &changed {
            let reader = (key.clone(), cursor.node.clone());
            if follower.owns(key) {
                self.readers.insert(reader)
            } else {
                self.readers.remove(&reader)
            };
        }
        Ok(follower.update(changed, &self.index))
    }
}
