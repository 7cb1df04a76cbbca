//! What all callers use together, such as requests that are worked on at once: however much one asks for, others find room.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// So many pieces for all, whoever `K` is that takes them.
///
/// Nobody may hold more than is left free then. One who asks without end gets half, a second one half of the rest, and whoever
/// comes newly finds room. Nothing is set aside for those who do not ask.
pub struct Shares<K> {
    most: usize,
    held: Mutex<Held<K>>,
}

struct Held<K> {
    all: usize,
    /// Those that hold nothing are not in it.
    by: BTreeMap<K, usize>,
}

/// Pieces that somebody holds; given back when dropped.
pub struct Share<K: Ord> {
    shares: Arc<Shares<K>>,
    /// `None`: it is not counted who holds them.
    who: Option<K>,
    group: Option<K>,
    pieces: usize,
}

impl<K: Ord + Clone> Shares<K> {
    /// `most` pieces.
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, held: Mutex::new(Held { all: 0, by: BTreeMap::new() }) })
    }

    /// Takes pieces for `who`; for `None` as long as there are any. `None` where others would find no room.
    pub fn take(self: &Arc<Self>, who: Option<K>, pieces: usize) -> Option<Share<K>> {
        self.take_in_group(None, who, pieces)
    }

    /// Like `take`, in two levels: `group` counts as one holder, and its members divide its part by the same rule.
    pub fn take_in_group(self: &Arc<Self>, group: Option<K>, who: Option<K>, pieces: usize) -> Option<Share<K>> {
        let mut held = self.held.lock();
        let mut free = self.most.checked_sub(held.all + pieces)?;
        for holder in group.iter().chain(&who) {
            let own = held.by.get(holder).copied().unwrap_or(0);
            // Whoever holds nothing gets what there is, be it the last.
            if own > 0 && own + pieces > free {
                return None;
            }
            // The group can grow by this much before it holds more than is free.
            free = free.saturating_sub(own + pieces) / 2;
        }
        for holder in group.iter().chain(&who) {
            *held.by.entry(holder.clone()).or_default() += pieces;
        }
        held.all += pieces;
        Some(Share { shares: Arc::clone(self), who, group, pieces })
    }
}

impl<K: Ord> Drop for Share<K> {
    fn drop(&mut self) {
        let mut held = self.shares.held.lock();
        held.all -= self.pieces;
        for holder in self.group.iter().chain(&self.who) {
            let Some(own) = held.by.get_mut(holder) else { continue };
            *own -= self.pieces;
            if *own == 0 {
                held.by.remove(holder);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_without_end_gets_half_and_newcomers_find_room() {
        let shares = Shares::new(16);
        let greedy = |who: &'static str| (0..16).map_while(|_| shares.take(Some(who), 1)).collect::<Vec<_>>();
        let (a, b, c) = (greedy("a"), greedy("b"), greedy("c"));
        assert_eq!([a.len(), b.len(), c.len()], [8, 4, 2]);
        assert!(shares.take(Some("a"), 1).is_none());
        drop(b);
        let (d, free) = (shares.take(Some("d"), 7), shares.take(None, 1));
        assert!(d.is_none() && free.is_some(), "6 are left");
        drop((a, c, free));
        assert!(shares.held.lock().by.is_empty() && shares.held.lock().all == 0);
    }

    #[test]
    fn one_request_may_need_all_there_is() {
        let shares = Shares::new(4);
        let all = shares.take(Some("a"), 4);
        assert!(all.is_some() && shares.take(None, 1).is_none());
        drop(all);
        assert!(shares.take(Some("a"), 5).is_none());
    }
}
