//! Selects the rows of the history that have expired or exceed its size limit.
//!
//! Deletions and other writes have half of the limit each, so that frequent updates displace no deletion.

use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use super::entry::{RowKind, RowName};
use super::resources::{CLAIMS, DEFINITIONS, NAMESPACES, PURGE_MARKS, SNAPSHOT_CONTENTS, SNAPSHOTS, VOLUMES};
use shoal_model::{CollectTree as _, ObjectKey, Revision, SharedSort as _, Timestamp};

/// The least that a row counts for. Each key takes about 200 bytes of memory, which is thus at most 5 % of the limit.
pub const MIN_ROW_BYTES: u64 = 4096;
/// Maximum number of creations and updates of one object.
pub const MAX_CHANGES_PER_OBJECT: usize = 100;
/// How long a replica can be cut off and still learn of a purge, however short `undo.keep` is.
const MIN_PURGE_MARK_AGE: Duration = Duration::from_hours(24);

/// The settings `undo.keep` and `undo.max_bytes`. By default nothing is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryLimits {
    pub keep: Duration,
    pub max_bytes: u64,
}

/// The result of [`plan_expiry`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredRows {
    /// Oldest first. A deletion therefore goes before those that followed from it, and is not restored in part.
    pub keys: Vec<ObjectKey>,
    /// When the next row expires.
    pub next: Option<Timestamp>,
}

#[derive(Clone, Copy)]
struct Row<'a> {
    key: &'a ObjectKey,
    revision: Revision,
    name: RowName<'a>,
}

impl Row<'_> {
    fn is_of_same_object(&self, other: &Self) -> bool {
        self.name.name == other.name.name
            && self.name.resource == other.name.resource
            && self.key.namespace == other.key.namespace
    }

    fn weight(&self) -> u64 {
        self.name.bytes.max(MIN_ROW_BYTES)
    }
}

/// Selects among all `rows` those to delete. The rows of one object must be adjacent, as in the order of their keys.
pub fn plan_expiry(rows: &[(ObjectKey, Revision)], limits: HistoryLimits, now: Timestamp) -> ExpiredRows {
    let parsed = rows
        .iter()
        .filter_map(|(key, revision)| Some(Row { key, revision: *revision, name: RowName::parse(&key.name)? }));
    let keep = |row: &Row<'_>| {
        if row.name.resource == PURGE_MARKS { limits.keep.max(MIN_PURGE_MARK_AGE) } else { limits.keep }
    };
    let (mut expired, kept): (Vec<_>, Vec<_>) = parsed.partition(|row| now.since(row.name.time) >= keep(row));
    let next = kept.iter().map(|row| row.name.time + keep(row)).min();
    let (mut deletions, mut by_object): (Vec<_>, Vec<_>) =
        kept.into_iter().partition(|row| row.name.kind.is_deletion());

    let mut changes = Vec::with_capacity(by_object.len());
    for object in by_object.chunk_by_mut(Row::is_of_same_object) {
        sort_oldest_first(object);
        let (surplus, newest) = object.split_at(object.len().saturating_sub(MAX_CHANGES_PER_OBJECT));
        expired.extend_from_slice(surplus);
        changes.extend_from_slice(newest);
    }
    sort_oldest_first(&mut changes);
    sort_oldest_first(&mut deletions);
    expired.extend(excess(&changes, limits));
    expired.extend(excess_deletions(deletions, limits));
    sort_oldest_first(&mut expired);
    expired.dedup_by_key(|row| row.key);
    ExpiredRows { keys: expired.into_iter().map(|row| row.key.clone()).collect(), next }
}

/// `deletions` are sorted oldest first.
fn excess_deletions(mut deletions: Vec<Row<'_>>, limits: HistoryLimits) -> Vec<Row<'_>> {
    // Volume data can be reached only through these rows, so they go last.
    deletions.shared_sort_by_key(|row| matches!(row.name.resource, CLAIMS | VOLUMES | SNAPSHOTS | SNAPSHOT_CONTENTS));
    let mut lost = excess(&deletions, limits);
    // The objects of a CRD are in other namespaces than its own row, which must not outlast them.
    let cascades = lost.iter().filter(|row| row.name.kind == RowKind::Cascade);
    let newest: BTreeMap<&str, Revision> = cascades.map(|row| (row.name.resource, row.revision)).collect_tree();
    let is_incomplete = |row: &Row<'_>| {
        row.name.resource == DEFINITIONS && newest.get(row.name.name).is_some_and(|lost| *lost > row.revision)
    };
    lost.extend(deletions.into_iter().filter(is_incomplete));
    lost
}

/// The rows beyond half of the limit. The namespace that has the most loses its rows first, in the order of `rows`.
fn excess<'a>(rows: &[Row<'a>], limits: HistoryLimits) -> Vec<Row<'a>> {
    let mut excess = rows.iter().map(Row::weight).sum::<u64>().saturating_sub(limits.max_bytes / 2);
    let mut lost = Vec::new();
    let mut namespaces: BTreeMap<&str, Vec<Row<'_>>> = BTreeMap::new();
    for row in rows.iter().rev().filter(|_| excess > 0) {
        let namespace = if row.name.resource == NAMESPACES { row.name.name } else { &row.key.namespace };
        namespaces.entry(namespace).or_default().push(*row);
    }
    let mut largest: BinaryHeap<(u64, &str)> =
        namespaces.iter().map(|(name, rows)| (rows.iter().map(Row::weight).sum(), *name)).collect();
    while excess > 0
        && let Some((bytes, name)) = largest.pop()
        && let Some(first) = namespaces.get_mut(name).and_then(Vec::pop)
    {
        excess = excess.saturating_sub(first.weight());
        largest.push((bytes - first.weight(), name));
        lost.push(first);
    }
    lost
}

fn sort_oldest_first(rows: &mut [Row<'_>]) {
    rows.sort_unstable_by_key(|row| row.revision);
}
