//! Compiled schemas by the SHA-256 digest of their JSON.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::Value;

/// Limit on the weight of the entries that only the cache may be keeping alive, in bytes.
const RECENT_BYTES_MAX: usize = 8 << 20;

/// Finds every entry that is still in use. The most recent entries are also kept alive, which bridges the time between
/// the validation of a CustomResourceDefinition and its arrival in the catalog.
pub struct Cache<T>(Mutex<Entries<T>>);

struct Entries<T> {
    by_digest: BTreeMap<Vec<u8>, Weak<T>>,
    /// Oldest first.
    recent: VecDeque<Recent<T>>,
    recent_bytes: usize,
    /// Dead entries are removed when `by_digest` has grown to this size.
    sweep_at: usize,
}

struct Recent<T> {
    _entry: Arc<T>,
    weight: usize,
    /// Whether it was present at the last [`Cache::age`].
    is_old: bool,
}

impl<T> Cache<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(Entries { by_digest: BTreeMap::new(), recent: VecDeque::new(), recent_bytes: 0, sweep_at: 0 }))
    }

    /// Returns the entry for `source`, calling `compile` without a lock if there is none. `compile` also returns the
    /// bytes that the entry takes beyond the size of its source. Errors are not cached.
    pub fn get_or_compile<E>(
        &self,
        source: &Value,
        compile: impl FnOnce() -> Result<(T, usize), E>,
    ) -> Result<Arc<T>, E> {
        let json = source.to_string();
        let key = digest(&SHA256, json.as_bytes());
        if let Some(known) = self.0.lock().by_digest.get(key.as_ref()).and_then(Weak::upgrade) {
            return Ok(known);
        }
        let (compiled, extra_bytes) = compile()?;
        let compiled = Arc::new(compiled);
        self.0.lock().insert(key.as_ref().to_vec(), &compiled, json.len() + extra_bytes);
        Ok(compiled)
    }

    /// Returns the entry that is in use for `identity`, or else `value` as a new one. The cache does not keep it alive.
    pub fn share(&self, identity: &str, value: T) -> Arc<T> {
        let key = digest(&SHA256, identity.as_bytes());
        let mut entries = self.0.lock();
        if let Some(known) = entries.by_digest.get(key.as_ref()).and_then(Weak::upgrade) {
            return known;
        }
        let entry = Arc::new(value);
        entries.index(key.as_ref().to_vec(), &entry);
        entry
    }

    /// Stops keeping alive the entries that were already present at the previous call.
    pub fn age(&self) {
        let mut entries = self.0.lock();
        let count = entries.recent.partition_point(|recent| recent.is_old);
        let expired: Vec<_> = entries.recent.drain(..count).collect();
        entries.recent_bytes -= expired.iter().map(|recent| recent.weight).sum::<usize>();
        entries.recent.iter_mut().for_each(|recent| recent.is_old = true);
        drop(entries);
        drop(expired);
        self.0.lock().remove_dead();
    }
}

impl<T> Entries<T> {
    fn insert(&mut self, key: Vec<u8>, entry: &Arc<T>, weight: usize) {
        /// Keeps the number of tiny entries low too.
        const WEIGHT_MIN: usize = 32 << 10;
        let weight = weight.max(WEIGHT_MIN);
        while self.recent_bytes + weight > RECENT_BYTES_MAX
            && let Some(evicted) = self.recent.pop_front()
        {
            self.recent_bytes -= evicted.weight;
        }
        self.recent.push_back(Recent { _entry: Arc::clone(entry), weight, is_old: false });
        self.recent_bytes += weight;
        self.index(key, entry);
    }

    fn index(&mut self, key: Vec<u8>, entry: &Arc<T>) {
        self.by_digest.insert(key, Arc::downgrade(entry));
        if self.by_digest.len() >= self.sweep_at {
            self.remove_dead();
        }
    }

    fn remove_dead(&mut self) {
        self.by_digest.retain(|_, entry| entry.strong_count() > 0);
        self.sweep_at = 2 * self.by_digest.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_in_use_survive_eviction() {
        let cache = Cache::new();
        let get = |key: u64, value: u64| {
            cache.get_or_compile(&key.into(), || Ok::<_, ()>((value, RECENT_BYTES_MAX / 4))).unwrap()
        };
        let held = get(0, 1);
        assert_eq!(*get(1, 1), 1);
        assert_eq!(*get(1, 2), 1, "recent");
        (2..100).for_each(|key| drop(get(key, 1)));
        assert!(Arc::ptr_eq(&get(0, 2), &held));
        assert_eq!(*get(1, 2), 2, "evicted");
        assert!(cache.0.lock().by_digest.len() <= 10);
    }

    #[test]
    fn unused_entries_are_freed_by_the_second_aging() {
        let cache = Cache::new();
        let get = |key: u64| cache.get_or_compile(&key.into(), || Ok::<_, ()>((key, 0))).unwrap();
        let (held, early) = (get(0), Arc::downgrade(&get(1)));
        cache.age();
        let late = Arc::downgrade(&get(2));
        assert_eq!(early.strong_count(), 1);
        cache.age();
        assert_eq!((early.strong_count(), late.strong_count()), (0, 1));
        cache.age();
        assert!(Arc::ptr_eq(&get(0), &held));
        let entries = cache.0.lock();
        assert_eq!((entries.by_digest.len(), entries.recent_bytes), (1, 0));
    }
}
