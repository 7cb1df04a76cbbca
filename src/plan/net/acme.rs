//! Decisions about automatic certificates.

use crate::Snapshot;
use shoal_route::table::AcmeChallenges;

/// The challenges that every proxy must answer.
pub fn challenges(_snapshot: &Snapshot) -> AcmeChallenges {
    AcmeChallenges::default()
}
