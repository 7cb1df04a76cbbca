//! A worker's directories on their way into its read model. They come ahead of the objects of their revision, and wait for these:
//! a policy must not be seen without the pods that it names.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::subscription::ChangedObject;
use shoal_kube::resource::id;
use shoal_model::Revision;
use shoal_plan::{Directories, Snapshot};

/// Most that wait; the oldest goes, and the next one stands for it.
const MAX_WAITING: usize = 64;

/// Each with the revision that it belongs to, in order.
#[derive(Default)]
pub(crate) struct WaitingDirectories(Mutex<VecDeque<(Revision, Directories)>>);

impl WaitingDirectories {
    pub fn push(&self, at: Revision, sent: Directories) {
        let mut waiting = self.0.lock();
        if waiting.len() >= MAX_WAITING {
            waiting.pop_front();
        }
        waiting.push_back((at, sent));
    }

    /// Puts those of its revision into `snapshot`. Gives the objects that count as changed with them: the worker's own Node for all
    /// nodes, and a policy for the pods.
    pub fn take_into(&self, snapshot: &mut Snapshot) -> Vec<ChangedObject> {
        let mut waiting = self.0.lock();
        let due = std::iter::from_fn(|| waiting.pop_front_if(|(at, _)| *at <= snapshot.revision()));
        let Some((_, sent)) = due.last() else { return Vec::new() };
        let before = snapshot.set_sent(sent.clone());
        let nodes = before.nodes.as_ref().map(Arc::as_ptr) != sent.nodes.as_ref().map(Arc::as_ptr);
        let changed = [(id::NODES, nodes), (id::NETWORK_POLICIES, !Arc::ptr_eq(&before.pods, &sent.pods))];
        let objects = changed.into_iter().filter(|(_, is)| *is).filter_map(|(of, _)| snapshot.list(of, None).next());
        objects.map(|object| ChangedObject { object: Arc::clone(object), cause: 0 }).collect()
    }
}
