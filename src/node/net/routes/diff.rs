//! The difference between two tables, in linear time.

use std::collections::BTreeMap;

/// The entries of `wanted` that `found` lacks, or has with another value.
pub fn missing<K: Ord + Copy, V: PartialEq + Copy>(
    found: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    left_join(wanted, found).filter(|(_, value, other)| *other != Some(*value)).map(|(key, value, _)| (key, value))
}

/// The entries of `found` whose keys are not in `wanted`.
pub fn unwanted<K: Ord + Copy, V: Copy>(
    found: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    left_join(found, wanted).filter(|(_, _, other)| other.is_none()).map(|(key, value, _)| (key, value))
}

/// Each entry of `left` with the value of its key in `right`, in one pass over both.
fn left_join<K: Ord + Copy, V: Copy>(
    left: &BTreeMap<K, V>,
    right: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V, Option<V>)> {
    let mut right = right.iter().peekable();
    left.iter().map(move |(key, value)| {
        while right.next_if(|(other, _)| *other < key).is_some() {}
        (*key, *value, right.next_if(|(other, _)| *other == key).map(|(_, value)| *value))
    })
}
