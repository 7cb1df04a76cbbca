//! Sorting and collecting with one shared copy of the sort algorithm.
//!
//! The standard library compiles its sort, 5 to 15 KiB of machine code, for every closure that it is called with.
//! `collect()` into a `BTreeMap` does so too. Use the standard functions only if a profile shows the difference.

use std::cmp::Ordering;

/// Stable sorts that compile the algorithm once. They take about twice as long as the standard library's.
pub trait SharedSort<T> {
    /// Like `sort_by`.
    fn shared_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_cached_key`.
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

/// Collects into a `BTreeMap`, a `BTreeSet` or a JSON object by inserting each item, which needs no sort.
pub trait CollectTree: Iterator + Sized {
    /// Like `collect()`. The last value of a key wins. The `FromIterator` bound only guides type inference.
    ///
    /// Sorted input leaves the tree's nodes half full, so use `collect()` for a large map that lives long.
    fn collect_tree<C: Default + Extend<Self::Item> + FromIterator<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() < 2 {
            return;
        }
        let order = sorted_indices(self.len(), &mut |a, b| match (self.get(a), self.get(b)) {
            (Some(a), Some(b)) => compare(a, b),
            _ => Ordering::Equal,
        });
        permute(order, &mut |a, b| self.swap(a, b));
    }

    fn shared_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        if self.len() < 2 {
            return;
        }
        let mut keys = Vec::with_capacity(self.len());
        for item in &*self {
            keys.push(key(item));
        }
        let order = sorted_indices(keys.len(), &mut |a, b| keys.get(a).cmp(&keys.get(b)));
        permute(order, &mut |a, b| self.swap(a, b));
    }
}

#[inline(never)]
fn sorted_indices(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..length).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[i]` to `i`, one cycle of the permutation after the other.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut position = start;
        while let Some(slot) = order.get_mut(position) {
            let source = std::mem::replace(slot, position);
            if source == start || source == position {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{CollectTree as _, SharedSort as _};

    /// Every list of up to six keys out of four, each item with its position.
    fn lists() -> impl Iterator<Item = Vec<(u32, u32)>> {
        let list = |length, code: u32| (0..length).map(|at| (code >> (2 * at) & 3, at)).collect();
        (0..=6).flat_map(move |length| (0..4u32.pow(length)).map(move |code| list(length, code)))
    }

    #[test]
    fn shared_sorts_equal_the_stable_sort() {
        for list in lists() {
            let [mut expected, mut by_key, mut by_order] = [list.clone(), list.clone(), list];
            expected.sort_by_key(|item| item.0);
            by_key.shared_sort_by_key(|item| item.0);
            by_order.shared_sort_by(|a, b| a.0.cmp(&b.0));
            assert_eq!((&by_key, &by_order), (&expected, &expected));
        }
    }

    #[test]
    fn collect_tree_equals_collect() {
        for list in lists() {
            let expected: BTreeMap<_, _> = list.iter().copied().collect();
            assert_eq!(list.into_iter().collect_tree::<BTreeMap<_, _>>(), expected);
        }
    }
}
