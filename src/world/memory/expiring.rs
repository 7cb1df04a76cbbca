//! A bounded cache that drops the entries that are no longer used.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Sweep, swept};

/// An entry is dropped after this many whole intervals between sweeps without a use.
const IDLE_SWEEPS: usize = 4;

/// Values by key. An entry expires 80 to 100 seconds after its last use.
pub struct ExpiringCache<K, V> {
    capacity: usize,
    state: Mutex<CacheState<K, V>>,
}

struct CacheState<K, V> {
    /// Each value with the number of its last use.
    entries: HashMap<K, (V, u64)>,
    uses: u64,
    /// The value of `uses` at the last sweeps, oldest first.
    swept_at: [u64; IDLE_SWEEPS],
}

impl<K: Hash + Eq + Send + 'static, V: Clone + Send + 'static> ExpiringCache<K, V> {
    /// An empty cache of at most `capacity` entries.
    pub fn new(capacity: usize) -> Arc<Self> {
        let state = CacheState { entries: HashMap::new(), uses: 0, swept_at: [0; IDLE_SWEEPS] };
        swept(Self { capacity, state: Mutex::new(state) })
    }

    /// Returns the value of `key`, and counts that as a use.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let CacheState { entries, uses, .. } = &mut *self.state.lock();
        let (value, last_use) = entries.get_mut(key)?;
        *uses += 1;
        *last_use = *uses;
        Some(value.clone())
    }

    /// Sets the value of `key`. A full cache evicts the least recently used entry.
    pub fn insert(&self, key: K, value: V) {
        let mut state = self.state.lock();
        state.entries.remove(&key);
        state.entry(self.capacity, key, value);
    }

    /// Returns the value of `key`, which is set to `value` if there is none.
    pub fn get_or_insert(&self, key: K, value: V) -> V {
        self.state.lock().entry(self.capacity, key, value).clone()
    }
}

impl<K: Hash + Eq, V> CacheState<K, V> {
    fn entry(&mut self, capacity: usize, key: K, default: V) -> &V {
        if self.entries.len() >= capacity && !self.entries.contains_key(&key) {
            let oldest = self.entries.values().map(|(_, last_use)| *last_use).min();
            self.entries.retain(|_, (_, last_use)| Some(*last_use) != oldest);
        }
        self.uses += 1;
        &self.entries.entry(key).or_insert((default, self.uses)).0
    }
}

impl<K: Hash + Eq + Send, V: Send> Sweep for ExpiringCache<K, V> {
    fn sweep(&self) {
        let CacheState { entries, uses, swept_at } = &mut *self.state.lock();
        let expired = std::mem::replace(&mut swept_at[0], *uses);
        swept_at.rotate_left(1);
        entries.retain(|_, (_, last_use)| *last_use > expired);
        entries.shrink_to(2 * entries.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cache that only the test sweeps.
    fn cache(capacity: usize) -> ExpiringCache<&'static str, u8> {
        let state = CacheState { entries: HashMap::new(), uses: 0, swept_at: [0; IDLE_SWEEPS] };
        ExpiringCache { capacity, state: Mutex::new(state) }
    }

    #[test]
    fn only_unused_entries_expire() {
        let cache = cache(8);
        cache.insert("used", 1);
        cache.insert("unused", 2);
        for expected in [2, 2, 2, 2, 1, 1] {
            cache.sweep();
            assert_eq!(cache.get("used"), Some(1));
            assert_eq!(cache.state.lock().entries.len(), expected);
        }
    }

    #[test]
    fn full_cache_evicts_the_least_recently_used_entry() {
        let cache = cache(2);
        cache.insert("a", 1);
        cache.insert("b", 2);
        assert_eq!(cache.get_or_insert("b", 9), 2);
        cache.insert("a", 3);
        assert_eq!(cache.get_or_insert("c", 4), 4);
        assert_eq!(["a", "b", "c"].map(|key| cache.get(key)), [Some(3), None, Some(4)]);
    }
}
