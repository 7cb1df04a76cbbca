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
    /// With their weights, oldest first.
    recent: VecDeque<(Arc<T>, usize)>,
    recent_bytes: usize,
    /// Dead entries are removed when `by_digest` has grown to this size.
    sweep_at: usize,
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
}

impl<T> Entries<T> {
    fn insert(&mut self, key: Vec<u8>, entry: &Arc<T>, weight: usize) {
        /// Keeps the number of tiny entries low too.
        const WEIGHT_MIN: usize = 32 << 10;
        let weight = weight.max(WEIGHT_MIN);
        while self.recent_bytes + weight > RECENT_BYTES_MAX
            && let Some((_, evicted)) = self.recent.pop_front()
        {
            self.recent_bytes -= evicted;
        }
        self.recent.push_back((Arc::clone(entry), weight));
        self.recent_bytes += weight;
        self.by_digest.insert(key, Arc::downgrade(entry));
        if self.by_digest.len() >= self.sweep_at {
            self.by_digest.retain(|_, entry| entry.strong_count() > 0);
            self.sweep_at = 2 * self.by_digest.len();
        }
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
}
