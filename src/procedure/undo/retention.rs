//! Selects the rows of the history that have expired or exceed its size limit.
//!
//! Deletions and other writes have half of the limit each, so that frequent updates displace no deletion.

use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use super::entry::RowName;
use shoal_model::{ObjectKey, Revision, Timestamp};

/// The least that a row counts for. Each key takes about 200 bytes of memory, which is thus at most 5 % of the limit.
pub const MIN_ROW_BYTES: u64 = 4096;
/// Maximum number of creations and updates of one object.
pub const MAX_CHANGES_PER_OBJECT: usize = 100;

/// The settings `undo.keep` and `undo.max_bytes`. By default nothing is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryLimits {
    pub keep: Duration,
    pub max_bytes: u64,
}

/// The result of [`plan_expiry`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredRows {
    /// Oldest first. A deletion therefore goes before those that followed from it, and is never restored in part.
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
    fn weight(&self) -> u64 {
        self.name.bytes.max(MIN_ROW_BYTES)
    }
}

/// Selects among all `rows` those to delete.
pub fn plan_expiry(rows: &[(ObjectKey, Revision)], limits: HistoryLimits, now: Timestamp) -> ExpiredRows {
    let parsed = rows
        .iter()
        .filter_map(|(key, revision)| Some(Row { key, revision: *revision, name: RowName::parse(&key.name)? }));
    let (mut expired, mut kept): (Vec<_>, Vec<_>) = parsed.partition(|row| now.since(row.name.time) >= limits.keep);
    let next = kept.iter().map(|row| row.name.time + limits.keep).min();
    kept.sort_unstable_by_key(|row| row.revision);
    let (deletions, changes): (Vec<_>, Vec<_>) = kept.into_iter().partition(|row| row.name.kind.is_deletion());

    let mut excess = excess_bytes(&deletions, limits);
    expired.extend(deletions.into_iter().take_while(|row| {
        let is_over = excess > 0;
        excess = excess.saturating_sub(row.weight());
        is_over
    }));
    expire_changes(changes, limits, &mut expired);
    expired.sort_unstable_by_key(|row| row.revision);
    ExpiredRows { keys: expired.into_iter().map(|row| row.key.clone()).collect(), next }
}

/// The namespace that has the most loses its oldest changes first. `changes` are sorted oldest first.
fn expire_changes<'a>(changes: Vec<Row<'a>>, limits: HistoryLimits, expired: &mut Vec<Row<'a>>) {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    let mut namespaces: BTreeMap<&str, Vec<Row<'_>>> = BTreeMap::new();
    for row in changes.into_iter().rev() {
        let count = counts.entry((row.name.name, row.name.resource, &*row.key.namespace)).or_default();
        *count += 1;
        if *count > MAX_CHANGES_PER_OBJECT {
            expired.push(row);
        } else {
            namespaces.entry(&row.key.namespace).or_default().push(row);
        }
    }
    let mut excess = excess_bytes(namespaces.values().flatten(), limits);
    let mut largest: BinaryHeap<(u64, &str)> =
        namespaces.iter().map(|(name, rows)| (rows.iter().map(Row::weight).sum(), *name)).collect();
    while excess > 0
        && let Some((bytes, name)) = largest.pop()
        && let Some(oldest) = namespaces.get_mut(name).and_then(Vec::pop)
    {
        excess = excess.saturating_sub(oldest.weight());
        largest.push((bytes - oldest.weight(), name));
        expired.push(oldest);
    }
}

fn excess_bytes<'r, 'a: 'r>(rows: impl IntoIterator<Item = &'r Row<'a>>, limits: HistoryLimits) -> u64 {
    rows.into_iter().map(Row::weight).sum::<u64>().saturating_sub(limits.max_bytes / 2)
}
