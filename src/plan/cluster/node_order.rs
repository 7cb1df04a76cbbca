//! Nodes by role and age, so that nobody looks at all of them for each one that joins.

use std::sync::Arc;

use super::roles::{Eligibility, is_worker};
use crate::Projection;
use crate::index::Map;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;

/// Whether it is a worker, when it was made, and its name.
type Rank = (bool, Option<Timestamp>, Arc<str>);

/// The Node objects.
#[derive(Default, Clone)]
pub struct NodeOrder {
    nodes: Map<Rank, Arc<Object>>,
    eligible_workers: usize,
}

impl NodeOrder {
    /// Those that hold replicas, then the workers; the oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.nodes.values()
    }

    /// How many workers may get a replica.
    pub fn eligible_workers(&self) -> usize {
        self.eligible_workers
    }
}

impl Projection for NodeOrder {
    fn put(&mut self, object: &Arc<Object>) {
        if object.key.is(id::NODES) {
            self.nodes.insert(rank(object), Arc::clone(object));
            self.eligible_workers += usize::from(is_eligible_worker(object));
        }
    }

    fn remove(&mut self, object: &Arc<Object>) {
        if object.key.is(id::NODES) && self.nodes.remove(&rank(object)).is_some() {
            self.eligible_workers -= usize::from(is_eligible_worker(object));
        }
    }
}

fn rank(node: &Object) -> Rank {
    let made = node.meta.creation_timestamp.as_ref().map(|at| Timestamp::from(at.0));
    (is_worker(node), made, Arc::clone(&node.key.name))
}

fn is_eligible_worker(node: &Object) -> bool {
    is_worker(node) && Eligibility::of(node) != Eligibility::Barred
}
