//! Bytes of a side store by namespace, and the order in which objects are evicted when it is full.
//!
//! The namespace with the most bytes loses its oldest objects, so one noisy namespace cannot evict the objects of the others.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;

use crate::record::Record;
use shoal_model::{ObjectKey, Revision};

/// Bytes of values by namespace. Not persisted: the leader recounts a copy that was loaded from disk.
#[derive(Debug, Default)]
pub struct NamespaceUsage {
    /// An entry can be negative while `is_partial` is set.
    bytes: BTreeMap<Arc<str>, i64>,
    /// Whether only the changes since some revision are counted.
    pub is_partial: bool,
}

impl NamespaceUsage {
    /// Counts only the changes from now on, until [`Self::complete`] adds the objects that exist now.
    pub fn partial() -> Self {
        Self { bytes: BTreeMap::new(), is_partial: true }
    }

    /// Counts `records`, and stops at the first read error.
    pub fn count<E>(records: impl Iterator<Item = Result<Arc<Record>, E>>) -> Result<Self, E> {
        let mut usage = Self::default();
        for record in records {
            let record = record?;
            usage.record_change(&record.key.namespace, 0, record.value.len() as u64);
        }
        Ok(usage)
    }

    /// Adds the objects that existed when [`Self::partial`] was called.
    pub fn complete(&mut self, base: Self) {
        for (namespace, bytes) in base.bytes {
            self.add(&namespace, bytes);
        }
        self.is_partial = false;
    }

    /// Records that the size of an object changed. A missing object has size 0.
    pub fn record_change(&mut self, namespace: &Arc<str>, before: u64, after: u64) {
        self.add(namespace, after.cast_signed() - before.cast_signed());
    }

    pub fn bytes(&self, namespace: &str) -> i64 {
        self.bytes.get(namespace).copied().unwrap_or(0)
    }

    fn add(&mut self, namespace: &Arc<str>, bytes: i64) {
        let total = self.bytes.entry(Arc::clone(namespace)).or_default();
        *total += bytes;
        if *total == 0 {
            self.bytes.remove(namespace);
        }
    }
}

/// Yields the oldest object of the largest namespace, repeatedly. The caller deletes each object before it takes the next.
///
/// `bytes_of` returns the current size of a namespace. The iterator ends when the largest namespace has only objects that are
/// newer than `objects`, because continuing would evict the objects of smaller namespaces.
pub fn eviction_order(
    mut objects: Vec<(Revision, ObjectKey)>,
    bytes_of: impl Fn(&str) -> i64,
) -> impl Iterator<Item = (Revision, ObjectKey)> {
    objects.sort_unstable();
    let mut queues: BTreeMap<Arc<str>, VecDeque<_>> = BTreeMap::new();
    for (revision, key) in objects {
        queues.entry(Arc::clone(&key.namespace)).or_default().push_back((revision, key));
    }
    let mut by_size: BinaryHeap<_> = queues.keys().map(|name| (bytes_of(name), Arc::clone(name))).collect();
    let mut previous: Option<Arc<str>> = None;
    std::iter::from_fn(move || {
        by_size.extend(previous.take().map(|name| (bytes_of(&name), name)));
        let (_, largest) = by_size.pop()?;
        let oldest = queues.get_mut(&largest)?.pop_front();
        previous = Some(largest);
        oldest
    })
}
