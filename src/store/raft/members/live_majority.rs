//! The check before every change of voters: a majority of the old and of the new voters must respond.
//!
//! A joint configuration takes effect as soon as it is appended. If the new voters have no live
//! majority, it can be neither committed nor undone, and the cluster has lost its quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::ChangeMembers;
use tokio::time::timeout;

use crate::Error;
use crate::raft::peers::{PeerAnswer, PeerRequest};
use crate::raft::{Consensus, Peer};
use crate::survey::is_majority;
use shoal_model::CollectTree as _;

/// Time limit for one replica's response. The check ends earlier once the majorities are complete.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Consensus {
    /// Probes the replicas whose votes `change` needs.
    ///
    /// # Errors
    /// [`Error::NoLiveMajority`] if too few of them respond; [`Error::Invalid`] if one is not a member.
    pub(super) async fn require_live_majority(&self, change: &ChangeMembers<u64, Peer>) -> Result<(), Error> {
        // Evaluated again after each response, because another change may finish in between.
        let required = || required_majorities(self.configurations(), change);
        let needed: BTreeSet<u64> = required().into_iter().flatten().collect_tree();
        if needed.iter().any(|id| self.node_of(*id).is_none()) {
            return Err(Error::Invalid);
        }
        let others = needed.iter().filter(|id| **id != self.id);
        let mut probes: FuturesUnordered<_> = others.map(|id| self.probe_replica(*id)).collect();
        let mut live = BTreeSet::from([self.id]);
        loop {
            let sets = required();
            if sets.iter().all(|set| is_majority(std::slice::from_ref(set), &live)) {
                return Ok(());
            }
            let Some(responded) = probes.next().await else { break };
            live.extend(responded);
        }
        let down = needed.difference(&live).filter_map(|id| self.node_of(*id)).collect();
        Err(Error::NoLiveMajority { down })
    }

    /// Returns `id` if that replica responds. A node that now has another replica does not count.
    async fn probe_replica(&self, id: u64) -> Option<u64> {
        let target = Peer::on(&self.node_of(id)?);
        match timeout(PROBE_TIMEOUT, self.wire.peers.call(&target, PeerRequest::Survey(None))).await {
            Ok(Ok(PeerAnswer::Survey(status))) if status.raft_id == id => Some(id),
            _ => None,
        }
    }
}

/// The voter sets that must each have a live majority before `change` is proposed.
///
/// Empty if the change introduces no new set: it concerns learners only, or it ends a joint
/// configuration, which never needs more votes than the cluster needs already.
fn required_majorities(mut sets: Vec<BTreeSet<u64>>, change: &ChangeMembers<u64, Peer>) -> Vec<BTreeSet<u64>> {
    let current = sets.last().cloned().unwrap_or_default();
    let next = match change {
        ChangeMembers::AddVoterIds(ids) => &current | ids,
        ChangeMembers::AddVoters(nodes) => current.iter().chain(nodes.keys()).copied().collect_tree(),
        ChangeMembers::RemoveVoters(ids) => &current - ids,
        ChangeMembers::ReplaceAllVoters(ids) => ids.clone(),
        ChangeMembers::AddNodes(_)
        | ChangeMembers::SetNodes(_)
        | ChangeMembers::RemoveNodes(_)
        | ChangeMembers::ReplaceAllNodes(_) => current,
    };
    if sets.contains(&next) {
        return Vec::new();
    }
    sets.push(next);
    sets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_voter_set_is_checked() {
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4]));
        let (uniform, joint) = (vec![old.clone()], vec![old.clone(), new.clone()]);
        let replace = |set: &BTreeSet<u64>| ChangeMembers::ReplaceAllVoters(set.clone());
        for (sets, change, expected) in [
            (&uniform, replace(&new), joint.clone()),
            (&uniform, ChangeMembers::RemoveVoters([2].into()), vec![old.clone(), [1, 3].into()]),
            (&uniform, ChangeMembers::AddVoterIds([4].into()), vec![old.clone(), [1, 2, 3, 4].into()]),
            (&uniform, ChangeMembers::RemoveNodes([4].into()), vec![]),
            (&joint, replace(&new), vec![]),
            (&joint, replace(&old), vec![]),
        ] {
            assert_eq!(required_majorities(sets.clone(), &change), expected, "{change:?} of {sets:?}");
        }
    }
}
