//! Bounds on similar events: those of one object, source and reason. The numbers are client-go's, which limits all reasons
//! together; here a frequent reason does not hide a rare one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::REMEMBERED_MAX;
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

#[derive(Default, Clone)]
pub(super) struct EventLimits {
    series: BTreeMap<u64, Series>,
    order: VecDeque<u64>,
}

#[derive(Default, Clone)]
struct Series {
    messages: BTreeSet<u64>,
    last: Timestamp,
    /// How long it takes until the whole burst is there again.
    debt: Duration,
}

impl EventLimits {
    /// What becomes of an event, by the digests without and with its message.
    pub(super) fn admit(&mut self, similar: u64, same: u64, now: Timestamp) -> Treatment {
        if !self.series.contains_key(&similar) {
            self.order.push_back(similar);
        }
        if self.order.len() > REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.series.remove(&oldest);
        }
        let series = self.series.entry(similar).or_default();
        let passed = now.since(std::mem::replace(&mut series.last, now));
        series.debt = series.debt.saturating_sub(passed);
        if passed > QUIET {
            series.messages.clear();
        }
        if series.debt + REFILL > REFILL * BURST {
            return Treatment::Drop;
        }
        series.debt += REFILL;
        if series.messages.len() + 1 < COMBINED_FROM {
            series.messages.insert(same);
        }
        if series.messages.contains(&same) { Treatment::Record } else { Treatment::Combine }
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
