//! The one rule for deleting volume data. Retention, the trash, restores, undo and moves all call [`plan_deletion`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use shoal_model::{SharedSort as _, Timestamp};

/// Maximum number of entries in a node's trash.
pub const MAX_TRASH_ENTRIES: usize = 1000;

/// What the rule knows about one copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyFacts<'a> {
    pub volume: &'a str,
    pub namespace: &'a str,
    /// The instant whose data it has. Of two copies with one time, the later in the list is the newer.
    pub time: Timestamp,
    pub bytes: u64,
}

/// Why copies are considered for deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionCause {
    /// The copies are saved versions. Each volume keeps its newest `keep`, and at least one.
    Retention { keep: usize },
    /// The copies are a node's trash, which must be within its limits.
    TrashLimits { now: Timestamp, keep: Duration, max_bytes: u64 },
    /// The copies are a node's trash, and its disk is short of space. The caller stops when it has enough.
    DiskSpace,
    /// The user has deleted the copy's claim.
    Released { fits_trash: bool },
    /// A restore or an undo installs other data in place of the copy.
    Replaced { fits_trash: bool, accepts_loss: bool },
    /// The copy is the source of a move. `is_installed`: the target has confirmed that it has this data.
    Moved { is_installed: bool },
    /// The user has asked to delete the copies for good.
    Purged,
}

/// What happens to a copy that does not stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    Trash,
    Delete,
    /// Delete it earlier than the user can expect, and report that.
    Evict,
}

impl DeletionCause {
    /// [`plan_deletion`] for one live copy. `None` if it must stay.
    pub fn disposal(self) -> Option<Disposal> {
        plan_deletion(&[CopyFacts::default()], self).pop().map(|(_, disposal)| disposal)
    }
}

/// The indexes of the copies that go, in the order in which they go. All others must stay.
pub fn plan_deletion(copies: &[CopyFacts<'_>], cause: DeletionCause) -> Vec<(usize, Disposal)> {
    let mut copies: Vec<_> = copies.iter().copied().enumerate().collect();
    copies.shared_sort_by_key(|(index, copy)| (copy.time, *index));
    let disposal = match cause {
        DeletionCause::Retention { keep } => return superseded(&copies, keep.max(1)),
        DeletionCause::TrashLimits { now, keep, max_bytes } => {
            let mut planned = Vec::new();
            copies.retain(|(index, copy)| {
                let expired = (now.since(copy.time) >= keep).then_some(Disposal::Delete);
                let disposal = expired.or((copy.bytes > max_bytes).then_some(Disposal::Evict));
                planned.extend(disposal.map(|disposal| (*index, disposal)));
                disposal.is_none()
            });
            planned.extend(evict_fairly(&mut copies, max_bytes, |copy| copy.bytes));
            planned.extend(evict_fairly(&mut copies, MAX_TRASH_ENTRIES as u64, |_| 1));
            return planned;
        }
        DeletionCause::DiskSpace => return evict_fairly(&mut copies, 0, |copy| copy.bytes.max(1)),
        DeletionCause::Released { fits_trash: true } | DeletionCause::Replaced { fits_trash: true, .. } => {
            Disposal::Trash
        }
        DeletionCause::Replaced { accepts_loss: false, .. } | DeletionCause::Moved { is_installed: false } => {
            return Vec::new();
        }
        DeletionCause::Released { .. }
        | DeletionCause::Replaced { .. }
        | DeletionCause::Moved { .. }
        | DeletionCause::Purged => Disposal::Delete,
    };
    copies.iter().map(|(index, _)| (*index, disposal)).collect()
}

/// Only a newer version of the same volume supersedes a version. `copies` is sorted by time.
fn superseded(copies: &[(usize, CopyFacts<'_>)], keep: usize) -> Vec<(usize, Disposal)> {
    let mut versions = BTreeMap::<&str, usize>::new();
    let mut planned = Vec::new();
    for (index, copy) in copies.iter().rev() {
        let count = versions.entry(copy.volume).or_default();
        *count += 1;
        if *count > keep {
            planned.push((*index, Disposal::Delete));
        }
    }
    planned.reverse();
    planned
}

/// Takes the oldest copy of the heaviest namespace until the rest weighs at most `limit`. `copies` is sorted by time.
fn evict_fairly(
    copies: &mut Vec<(usize, CopyFacts<'_>)>,
    limit: u64,
    weigh: fn(&CopyFacts<'_>) -> u64,
) -> Vec<(usize, Disposal)> {
    let mut weights = BTreeMap::<&str, u128>::new();
    for (_, copy) in &*copies {
        *weights.entry(copy.namespace).or_default() += u128::from(weigh(copy));
    }
    let mut planned = Vec::new();
    while weights.values().sum::<u128>() > u128::from(limit) {
        let next = copies.iter().enumerate().min_by_key(|(_, (_, copy))| Reverse(weights.get(copy.namespace).copied()));
        let Some((position, _)) = next else { break };
        let (index, copy) = copies.remove(position);
        *weights.entry(copy.namespace).or_default() -= u128::from(weigh(&copy));
        planned.push((index, Disposal::Evict));
    }
    planned
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The indexes that go, of copies that are given oldest first as their volume and namespace, and their size.
    fn deleted(copies: &[(&'static str, u64)], cause: DeletionCause) -> Vec<usize> {
        let facts = |&(name, bytes): &(&'static str, u64)| CopyFacts {
            volume: name,
            namespace: name,
            time: Timestamp(0),
            bytes,
        };
        let copies: Vec<_> = copies.iter().map(facts).collect();
        plan_deletion(&copies, cause).into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn retention_keeps_the_newest_versions_of_each_volume() {
        let versions = [("lost", 0), ("a", 0), ("a", 0), ("a", 0)];
        assert_eq!(deleted(&versions, DeletionCause::Retention { keep: 2 }), [1]);
        assert_eq!(deleted(&versions, DeletionCause::Retention { keep: 0 }), [1, 2]);
    }

    #[test]
    fn trash_evicts_from_the_namespace_that_uses_most() {
        let limits = DeletionCause::TrashLimits { now: Timestamp(1), keep: Duration::from_hours(1), max_bytes: 100 };
        let large = [("quiet", 40), ("busy", 35), ("busy", 35)];
        assert_eq!(deleted(&large, limits), [1]);
        assert_eq!(deleted(&large, DeletionCause::DiskSpace), [1, 0, 2]);
        let mut many = vec![("quiet", 90)];
        many.resize(MAX_TRASH_ENTRIES + 1, ("busy", 0));
        assert_eq!(deleted(&many, limits), [1]);
    }

    #[test]
    fn live_data_is_deleted_only_with_consent_or_a_confirmed_copy() {
        for (cause, expected) in [
            (DeletionCause::Replaced { fits_trash: true, accepts_loss: true }, Some(Disposal::Trash)),
            (DeletionCause::Replaced { fits_trash: false, accepts_loss: true }, Some(Disposal::Delete)),
            (DeletionCause::Replaced { fits_trash: false, accepts_loss: false }, None),
            (DeletionCause::Moved { is_installed: false }, None),
            (DeletionCause::Moved { is_installed: true }, Some(Disposal::Delete)),
        ] {
            assert_eq!(cause.disposal(), expected, "{cause:?}");
        }
    }
}
