//! The age of a state's history: which revision was the newest at which time.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use shoal_model::Revision;

/// Marks within one period of history. A change expires at most this fraction of the period late.
const MARKS: u32 = 20;

/// What the marks need to know about a state's history.
#[derive(Debug, Clone, Copy)]
pub struct HistoryExtent {
    /// The revision of the oldest retained change.
    pub oldest: Option<Revision>,
    /// The revision of the newest retained change.
    pub newest: Option<Revision>,
    /// The revision of the state.
    pub applied: Revision,
    /// Whether the history, with the part that has expired since the last checkpoint, is large enough that its space
    /// is reclaimed.
    pub is_large: bool,
}

/// The marks of one state.
#[derive(Debug, Clone)]
pub struct HistoryMarks {
    period: Duration,
    /// Oldest first.
    marks: VecDeque<(Instant, Revision)>,
}

impl HistoryMarks {
    /// Marks for a history that is retained for `period`.
    pub fn new(period: Duration) -> Self {
        Self { period, marks: VecDeque::new() }
    }

    /// Records the newest revision, unless the last mark is recent. An empty history has no marks.
    pub fn mark(&mut self, history: HistoryExtent, now: Instant) {
        let Some(oldest) = history.oldest else { return self.marks.clear() };
        while self.marks.front().is_some_and(|(_, revision)| *revision < oldest) {
            self.marks.pop_front();
        }
        if self.marks.back().is_none_or(|(at, _)| now.duration_since(*at) >= self.period / MARKS) {
            self.marks.push_back((now, history.applied));
        }
    }

    /// The newest revision that is older than the period.
    pub fn expired(&self, now: Instant) -> Option<Revision> {
        let old = self.marks.iter().take_while(|(at, _)| now.duration_since(*at) >= self.period);
        old.last().map(|(_, revision)| *revision)
    }

    /// When the oldest mark expires, or earlier if the end of a burst needs a mark. Without that mark, the burst would
    /// be retained for two periods.
    pub fn next_due(&self, history: HistoryExtent) -> Option<Instant> {
        let expiry = self.marks.front()?.0 + self.period;
        let (marked_at, marked) = *self.marks.back()?;
        let needs_mark = history.is_large && history.newest > Some(marked);
        Some(if needs_mark { expiry.min(marked_at + self.period / MARKS) } else { expiry })
    }
}
