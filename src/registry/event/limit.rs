//! Bounds on similar events: those of one object, source and reason. The numbers are client-go's, which limits all reasons
//! together; here a frequent reason does not hide a rare one.

use std::time::Duration;

use super::recent::RecentDigests;
use shoal_model::Timestamp;

/// From this many different messages on they are combined, until there was none for [`QUIET`].
const COMBINED_FROM: usize = 10;
const QUIET: Duration = Duration::from_mins(10);
/// So many pass at once, then one in [`REFILL`].
const BURST: u32 = 25;
const REFILL: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    Record,
    Combine,
    Drop,
}

#[derive(Default)]
pub(super) struct EventLimits {
    series: RecentDigests<Series>,
}

#[derive(Default, Clone, Copy)]
struct Series {
    /// The first `message_count` are the digests of different messages.
    messages: [u64; COMBINED_FROM - 1],
    message_count: usize,
    last: Timestamp,
    /// How long it takes until the whole burst is there again.
    debt: Duration,
}

impl EventLimits {
    /// What becomes of an event, by the digests without and with its message.
    pub(super) fn admit(&mut self, similar: u64, same: u64, now: Timestamp) -> Treatment {
        let mut series = self.series.get(similar).unwrap_or_default();
        let treatment = series.admit(same, now);
        self.series.set(similar, series);
        treatment
    }
}

impl Series {
    fn admit(&mut self, same: u64, now: Timestamp) -> Treatment {
        let passed = now.since(std::mem::replace(&mut self.last, now));
        self.debt = self.debt.saturating_sub(passed);
        if passed > QUIET {
            self.message_count = 0;
        }
        if self.debt + REFILL > REFILL * BURST {
            return Treatment::Drop;
        }
        self.debt += REFILL;
        if !self.messages.iter().take(self.message_count).any(|known| *known == same) {
            let Some(free) = self.messages.get_mut(self.message_count) else { return Treatment::Combine };
            *free = same;
            self.message_count += 1;
        }
        Treatment::Record
    }
}

#[cfg(test)]
mod tests {
    use super::Treatment::{Combine, Drop, Record};
    use super::*;

    #[test]
    fn similar_events_are_combined_then_dropped_then_pass_slowly() {
        let (mut limits, now) = (EventLimits::default(), Timestamp(0));
        let all: Vec<_> = (0..30).map(|message| limits.admit(1, message, now)).collect();
        assert_eq!(all, [&[Record; 9][..], &[Combine; 16], &[Drop; 5]].concat());
        assert_eq!(limits.admit(2, 0, now), Record);
        assert_eq!([40, 41].map(|message| limits.admit(1, message, now + REFILL)), [Combine, Drop]);
        assert_eq!(limits.admit(1, 42, now + QUIET * 2), Record);
    }
}
