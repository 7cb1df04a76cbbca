//! Extra time that the failure detector gives to distant members.

use std::collections::BTreeMap;
use std::time::Duration;

/// The default timeouts cover round trips up to this time.
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(30);
/// Maximum extra time for one round trip.
const MAX_ALLOWANCE: Duration = Duration::from_secs(1);
/// Round trips of the first probe to a member: the handshake, the probe, and one in reserve.
const FIRST_PROBE_ROUND_TRIPS: u32 = 4;

/// The round-trip time beyond [`LOCAL_ROUND_TRIP`] of each distant member, by roster slot.
#[derive(Default)]
pub(super) struct Distances(BTreeMap<u32, Duration>);

impl Distances {
    pub(super) fn set(&mut self, slot: u32, round_trip: Duration) {
        if round_trip > LOCAL_ROUND_TRIP {
            self.0.insert(slot, round_trip.saturating_sub(LOCAL_ROUND_TRIP).min(MAX_ALLOWANCE));
        } else {
            self.0.remove(&slot);
        }
    }

    /// The extra time for one round trip to the member in `slot`.
    pub(super) fn allowance(&self, slot: u32) -> Duration {
        self.0.get(&slot).copied().unwrap_or_default()
    }

    /// The extra time for a member that has never replied. It may be as distant as any other.
    pub(super) fn first_probe_allowance(&self) -> Duration {
        self.0.values().max().copied().unwrap_or_default() * FIRST_PROBE_ROUND_TRIPS
    }
}
