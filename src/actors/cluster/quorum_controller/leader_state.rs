//! The quorum controller's memory between two reconciliations.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::key_failures::KeyFailures;
use crate::cluster::key_tenure::KeyTenure;
use crate::cluster::link_survey::LinkSurvey;
use shoal_kube::resource::id;
use shoal_mesh::identity::HeldKeys;
use shoal_model::Revision;
use shoal_plan::Snapshot;
use shoal_plan::cluster::placement::{self, ControlNode};

/// What a leader knows beyond the log.
#[derive(Debug, Default)]
pub struct LeaderState {
    /// Since when it leads.
    pub(super) since: Option<Instant>,
    /// Which replicas are known to hold which keys.
    pub(super) holds_key: BTreeMap<u64, HeldKeys>,
    /// The replicas that failed to receive the keys.
    pub(super) key_failures: KeyFailures,
    /// When keys were last given.
    pub(super) gave: Option<Instant>,
    /// When the replicas were last asked what they can do.
    pub(super) asked: Option<Instant>,
    /// The links between the replicas.
    pub(super) survey: LinkSurvey,
    /// Until when this node keeps the authority's key, while it does not lead.
    pub(super) tenure: KeyTenure,
    /// The inputs of the last placement, if it needed no move.
    pub(super) settled: Option<PlacementInputs>,
}

/// Everything that the placement of control actors depends on. A comparison costs less than decoding the Leases.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlacementInputs {
    pub homes: Vec<ControlNode>,
    leases: Vec<Revision>,
    unreadable: Vec<Revision>,
}

impl PlacementInputs {
    pub fn of(snapshot: &Snapshot, homes: Vec<ControlNode>) -> Self {
        Self {
            homes,
            leases: snapshot.list(id::LEASES, Some(placement::NAMESPACE)).map(|lease| lease.revision).collect(),
            unreadable: snapshot.unreadable().map(|object| object.revision).collect(),
        }
    }
}

impl LeaderState {
    /// Records that a replica has lost the CA key, so that the leader sends it again if the replica should have it.
    pub fn forget_key_of(&mut self, raft_id: u64) {
        self.holds_key.remove(&raft_id);
    }
}
