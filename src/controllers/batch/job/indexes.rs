//! Sets of completion indexes, kept and written as intervals: `1,3-5`.

use std::fmt;
use std::ops::Range;

use shoal_model::SharedSort as _;

/// Intervals in order, none touching another.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexSet(Vec<Range<usize>>);

impl IndexSet {
    /// Those in a text that are below `limit`. What is no interval is left out.
    pub(super) fn parse(text: Option<&str>, limit: usize) -> Self {
        let interval = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse().ok()?..last.parse::<usize>().ok()?.saturating_add(1).min(limit))
        };
        Self::default().joined(text.unwrap_or_default().split(',').filter_map(interval))
    }

    pub(super) fn with(&self, indexes: impl Iterator<Item = usize>) -> Self {
        self.joined(indexes.map(|index| Range { start: index, end: index + 1 }))
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        self.joined(other.0.iter().cloned())
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(ExactSizeIterator::len).sum()
    }

    pub(super) fn contains(&self, index: usize) -> bool {
        self.0.get(self.0.partition_point(|one| one.end <= index)).is_some_and(|one| one.contains(&index))
    }

    /// The indexes below `limit` that are not in the set, in order.
    pub(super) fn gaps(&self, limit: usize) -> impl Iterator<Item = usize> {
        let starts = [0].into_iter().chain(self.0.iter().map(|one| one.end));
        starts.zip(self.0.iter().map(|one| one.start).chain([limit])).flat_map(|(start, end)| start..end)
    }

    fn joined(&self, more: impl Iterator<Item = Range<usize>>) -> Self {
        let mut all: Vec<_> = self.0.iter().cloned().chain(more.filter(|one| one.start < one.end)).collect();
        all.shared_sort_by_key(|one| one.start);
        all.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        Self(all)
    }
}

impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |one: &Range<usize>| match one.len() {
            1 => one.start.to_string(),
            2 => format!("{},{}", one.start, one.end - 1),
            _ => format!("{}-{}", one.start, one.end - 1),
        };
        f.write_str(&self.0.iter().map(text).collect::<Vec<_>>().join(","))
    }
}
