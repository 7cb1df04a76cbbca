//! The static pods of this node. [`StaticPods`] takes the place of the API for their supervisors, so that they never
//! wait for a quorum.
//!
//! - `directory` reads the manifests once `writers` finds that they are complete.
//! - `source` feeds them into [`StaticPods`] and keeps its checkpoint.
//! - `mirrors` copies pods, statuses and events to the API when it is reachable.

mod directory;
pub(super) mod mirrors;
pub mod source;
mod writers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::parts::NodeSettings;
use crate::executor::Executor;
use shoal_kube::object::Object;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::Command;
use shoal_plan::pod::static_pod::is_static_uid;
use shoal_plan::pod::static_pod::set::StaticPodSet;
use shoal_runtime::ContainerRuntime;
use shoal_view::Objects;
use shoal_world::clock::Clock;

/// Maximum number of events that wait for the API. The oldest is dropped.
const MAX_EVENTS: usize = 256;

/// The dependencies of the tasks that read static pods and mirror them.
#[derive(Clone)]
pub struct StaticPodServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub static_pods: Arc<StaticPods>,
}

/// The static pods and their statuses. It outlives restarts of the agent.
#[derive(Default)]
pub struct StaticPods {
    state: Mutex<State>,
    changes: watch::Sender<()>,
    /// Wakes the task that writes to the API.
    mirror_work: Notify,
}

#[derive(Default)]
struct State {
    /// `None` until the checkpoint has been read.
    set: Option<StaticPodSet>,
    /// Whether every file has been read without an error.
    is_complete: bool,
    /// Counts the changes of `set`. It is unrelated to the store's revision.
    revision: Revision,
    /// The pods of `set` by UID, with their JSON.
    objects: BTreeMap<String, (Bytes, Arc<Object>)>,
    /// Mirror pods of this node that have changed; bounded by the pods that are bound to it.
    changed_mirrors: BTreeSet<ObjectKey>,
    events: VecDeque<Command>,
}

impl StaticPods {
    /// The pods on this node, including terminating ones.
    pub(super) fn objects(&self) -> Vec<Arc<Object>> {
        self.state.lock().objects.values().map(|(_, object)| Arc::clone(object)).collect()
    }

    /// The static pod with this UID.
    pub(super) fn get(&self, uid: &str) -> Option<Arc<Object>> {
        self.state.lock().objects.get(uid).map(|(_, object)| Arc::clone(object))
    }

    /// Whether the containers with this pod UID belong to a static pod, or to a file that has not been read.
    pub(super) fn may_own(&self, uid: &str) -> bool {
        let state = self.state.lock();
        is_static_uid(uid) && (!state.is_complete || state.objects.contains_key(uid))
    }

    /// Notes that every file has been read, for tests that have no directory.
    #[cfg(test)]
    pub(super) fn set_complete(&self) {
        self.state.lock().is_complete = true;
    }

    /// Whether a static pod has this namespace and name.
    pub(super) fn has_key(&self, key: &ObjectKey) -> bool {
        self.state.lock().objects.values().any(|(_, object)| object.key == *key)
    }

    /// Signals each change of [`Self::objects`].
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Notes that nothing is left of a pod, so that its successor can start.
    pub(super) fn remove(&self, uid: &str, now: Timestamp) {
        self.update(|set| {
            let is_removed = set.remove(uid);
            set.advance(now) || is_removed
        });
    }

    /// Notes that a mirror pod of this node was listed, changed or deleted.
    pub(super) fn note_mirror(&self, key: &ObjectKey) {
        self.state.lock().changed_mirrors.insert(key.clone());
        self.mirror_work.notify_one();
    }

    /// Begins with `set`, unless an earlier run of the calling task has loaded one.
    pub(super) fn load(&self, set: StaticPodSet) {
        self.state.lock().set.get_or_insert(set);
        self.update(|_| true);
    }

    /// Applies `change`, which returns whether it changed the set. Returns the new revision if it did.
    pub(super) fn update(&self, change: impl FnOnce(&mut StaticPodSet) -> bool) -> Option<Revision> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let set = state.set.as_mut()?;
        if !change(set) {
            return None;
        }
        state.revision = Revision(state.revision.0 + 1);
        let mut before = std::mem::take(&mut state.objects);
        for pod in set.pods() {
            let json = Bytes::from(pod.0.to_string());
            let known = before.remove(pod.uid()).filter(|(known, _)| *known == json);
            let read = || (json.clone(), Arc::new(Object::read(pod.key(), state.revision, json.clone())));
            let entry = known.unwrap_or_else(read);
            state.objects.insert(pod.uid().to_owned(), entry);
        }
        self.changes.send_replace(());
        self.mirror_work.notify_one();
        Some(state.revision)
    }

    fn queue_event(&self, event: Command) {
        let mut state = self.state.lock();
        if state.events.len() == MAX_EVENTS {
            state.events.pop_front();
        }
        state.events.push_back(event);
        self.mirror_work.notify_one();
    }
}

#[async_trait]
impl Executor for StaticPods {
    async fn execute(&self, _identity: &str, _cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        match command {
            Command::Apply { key, body, .. } => {
                Ok(self.update(|set| set.apply_status(&key.namespace, &key.name, &body)))
            }
            Command::Event { .. } => {
                self.queue_event(command);
                Ok(None)
            }
            // The roster removes the pod once its supervisor has stopped.
            Command::Delete { .. } => Ok(None),
            other => Err(Status::bad_request(format!("a static pod cannot {} API objects", other.name()))),
        }
    }
}
