//! A map that retains the values of the most recently added digests.

use std::collections::HashMap;

/// The number of digests, which is also that of client-go's correlator.
pub(super) const REMEMBERED_MAX: usize = 4096;

/// The values outlive the requests that add them. They share one allocation, and should own no others, because each would
/// keep a page of the heap resident.
#[derive(Default)]
pub(super) struct RecentDigests<V> {
    slots: Vec<(u64, V)>,
    positions: HashMap<u64, usize>,
    /// The slot of the next new digest.
    next: usize,
}

impl<V: Copy> RecentDigests<V> {
    pub(super) fn get(&self, digest: u64) -> Option<V> {
        self.slots.get(*self.positions.get(&digest)?).map(|(_, value)| *value)
    }

    /// If the map is full, a new digest displaces the oldest.
    pub(super) fn set(&mut self, digest: u64, value: V) {
        let position = self.positions.get(&digest).copied().unwrap_or(self.next);
        if self.positions.insert(digest, position).is_none() {
            self.next = (position + 1) % REMEMBERED_MAX;
            if let Some((displaced, _)) = self.slots.get(position) {
                self.positions.remove(displaced);
            }
        }
        match self.slots.get_mut(position) {
            Some(slot) => *slot = (digest, value),
            None => self.slots.push((digest, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_digest_displaces_the_oldest() {
        let mut recent = RecentDigests::<u8>::default();
        (0..REMEMBERED_MAX as u64).for_each(|digest| recent.set(digest, 1));
        recent.set(1, 2);
        assert_eq!([0, 1].map(|digest| recent.get(digest)), [Some(1), Some(2)]);
        recent.set(u64::MAX, 3);
        assert_eq!([0, 1, u64::MAX].map(|digest| recent.get(digest)), [None, Some(2), Some(3)]);
        assert_eq!((recent.slots.len(), recent.positions.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
    }
}
