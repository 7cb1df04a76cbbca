//! The difference between two tables.

use std::collections::BTreeMap;

/// The entries of `wanted` that `found` lacks, or has with another value.
pub fn missing<K: Ord + Copy, V: PartialEq + Copy>(
    found: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    wanted.iter().filter(|(key, value)| found.get(*key) != Some(*value)).map(|(key, value)| (*key, *value))
}

/// The entries of `found` whose keys are not in `wanted`.
pub fn unwanted<K: Ord + Copy, V: Copy>(
    found: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    found.iter().filter(|(key, _)| !wanted.contains_key(*key)).map(|(key, value)| (*key, *value))
}
