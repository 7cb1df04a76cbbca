//! Measured network and disk delays, which extend the timeouts of a replica.
//!
//! Every timeout is a base value for one site with fast disks, plus the round trips and fsyncs that the operation needs.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Consensus;

/// A longer round trip or fsync counts as this long, which limits every extended timeout.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// How long a measurement is reused. Every read and write needs one.
const MEASUREMENT_TTL: Duration = Duration::from_millis(100);

/// The delays that this replica observes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delays {
    /// Round-trip time to the most distant voter.
    pub round_trip: Duration,
    /// Duration of a recent write to the local log.
    pub sync: Duration,
}

impl Delays {
    /// Extends `base` by the given numbers of round trips and fsyncs.
    pub fn extend(self, base: Duration, round_trips: u32, syncs: u32) -> Duration {
        base + self.round_trip.min(MAX_DELAY) * round_trips + self.sync.min(MAX_DELAY) * syncs
    }
}

/// The last measurement, and when it was taken.
#[derive(Default)]
pub struct CachedDelays(Mutex<Option<(Instant, Delays)>>);

/// The last write of this replica's vote.
#[derive(Debug, Clone, Copy, Default)]
pub enum VoteWrite {
    /// Nothing was written since the start, or the vote names an elected leader.
    #[default]
    Settled,
    /// The vote is being written.
    Pending,
    /// A vote for a candidate is durable.
    Cast {
        /// When the write completed.
        at: Instant,
        /// How long the write took.
        took: Duration,
    },
}

impl VoteWrite {
    /// Whether the election of this vote can still complete. After a vote, the other voters write theirs, the winner writes
    /// the result, and its first message arrives.
    fn is_open(self, round_trip: Duration, now: Instant) -> bool {
        match self {
            Self::Settled => false,
            Self::Pending => true,
            Self::Cast { at, took } => now < at + Delays { round_trip, sync: took }.extend(Duration::ZERO, 2, 3),
        }
    }
}

impl Consensus {
    /// The current delays.
    pub fn delays(&self) -> Delays {
        let now = Instant::now();
        let cached = *self.wire.delays.0.lock();
        if let Some((_, delays)) = cached.filter(|(at, _)| now.duration_since(*at) < MEASUREMENT_TTL) {
            return delays;
        }
        let voters = self.other_voters();
        let round_trip = voters.iter().filter_map(|(_, voter)| self.wire.peers.round_trip(voter)).max();
        let delays = Delays { round_trip: round_trip.unwrap_or_default(), sync: self.wire.log.completed_sync(now) };
        *self.wire.delays.0.lock() = Some((now, delays));
        delays
    }

    /// Whether this replica has voted in an election that can still complete. A new term would abort that election, so the
    /// replica neither campaigns nor grants a pre-vote.
    pub fn is_election_open(&self) -> bool {
        self.wire.log.vote_write().is_open(self.delays().round_trip, Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn timeouts_grow_with_the_delays_up_to_a_limit() {
        assert_eq!(Delays::default().extend(SECOND, 2, 3), SECOND);
        assert_eq!(Delays { round_trip: SECOND / 2, sync: SECOND }.extend(SECOND, 2, 3), 5 * SECOND);
        assert_eq!(Delays { round_trip: 60 * SECOND, sync: 60 * SECOND }.extend(SECOND, 2, 3), 11 * SECOND);
    }

    #[test]
    fn an_election_is_open_for_three_syncs_and_two_round_trips() {
        let at = Instant::now();
        let cast = VoteWrite::Cast { at, took: SECOND };
        assert!(cast.is_open(SECOND, at + 4 * SECOND));
        assert!(!cast.is_open(SECOND, at + 5 * SECOND));
        assert!(VoteWrite::Pending.is_open(Duration::ZERO, at + 60 * SECOND));
        assert!(!VoteWrite::Settled.is_open(SECOND, at));
    }
}
