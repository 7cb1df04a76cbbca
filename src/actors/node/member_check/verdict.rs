//! The messages of the standing exchange, and the pure decision which responses put a node out.

use serde::{Deserialize, Serialize};

use super::contacts::Contacts;
use super::out::OutReason;
use shoal_mesh::sender::Sender;
use shoal_model::{NodeId, Timestamp};
use shoal_store::lineage::{Kin, Lineage};

/// Asks whether a node is still a member.
#[derive(Debug, Serialize, Deserialize)]
pub struct StandingRequest {
    pub node: NodeId,
    /// When its first certificate was issued. An earlier removal concerned another machine of that name.
    pub member_since: Timestamp,
    pub raft_id: u64,
}

/// The responder's cluster, and what it knows of the node that asks.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct StandingResponse {
    pub founding: u64,
    pub lineage: Lineage,
    pub revision: u64,
    /// Whether the responder votes and has not lost its quorum.
    pub has_quorum: bool,
    pub is_removed: bool,
    /// Whether the Raft membership has the ID of the request.
    pub has_replica: bool,
}

/// What a node must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandingVerdict {
    /// It must stop.
    Out(OutReason),
    /// A recovery gave it up, and it must replace its replica.
    GivenUp,
}

/// Returns the verdict and the node that caused it, or `None` if the node may continue.
pub fn judge(
    founding: u64,
    own: &Contacts,
    responses: &[(Sender, StandingResponse)],
) -> Option<(StandingVerdict, String)> {
    let credible = || responses.iter().filter(|(from, _)| from.votes && own.contains(&from.node.0));
    let related = || credible().filter(|(_, response)| response.founding == founding);
    let mut given_up = None;
    for (from, response) in related() {
        let kin = own.lineage.map_or(Kin::Same, |lineage| response.lineage.to(lineage));
        let is_overruled = related().any(|(_, other)| {
            !other.is_removed && matches!(other.lineage.to(response.lineage), Kin::Later | Kin::Apart)
        });
        if is_overruled || response.revision < own.revision || matches!(kin, Kin::Earlier | Kin::Apart) {
            continue;
        }
        if response.is_removed {
            return Some((StandingVerdict::Out(OutReason::Removed), from.node.to_string()));
        }
        if kin == Kin::Later && response.has_quorum && !response.has_replica {
            given_up = Some((StandingVerdict::GivenUp, from.node.to_string()));
        }
    }
    if related().any(|(_, response)| response.has_quorum) {
        return given_up;
    }
    // A new cluster replaces this one only if the remaining voters can never be a majority.
    let has_moved =
        |voter: &str| credible().any(|(from, response)| *from.node.0 == *voter && response.founding > founding);
    let moved: Vec<&str> = own.voters.iter().map(String::as_str).filter(|voter| has_moved(voter)).collect();
    let first = moved.first().filter(|_| 2 * moved.len() >= own.voters.len())?;
    Some((StandingVerdict::Out(OutReason::Superseded), (*first).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REMOVED: Option<StandingVerdict> = Some(StandingVerdict::Out(OutReason::Removed));

    fn contacts(voters: &[&str], lineage: Option<Lineage>) -> Contacts {
        let nodes = ["a", "b", "worker"].map(|name| (name.to_owned(), Vec::new())).into();
        Contacts { nodes, voters: voters.iter().map(ToString::to_string).collect(), lineage, revision: 10 }
    }

    fn verdict(own: &Contacts, responses: &[(&str, StandingResponse)]) -> Option<StandingVerdict> {
        let sender = |name: &str| Sender { node: NodeId(name.into()), votes: name != "worker" };
        let responses: Vec<_> = responses.iter().map(|(name, response)| (sender(name), *response)).collect();
        judge(5, own, &responses).map(|(verdict, _)| verdict)
    }

    fn response(lineage: Lineage, is_removed: bool) -> StandingResponse {
        StandingResponse { founding: 5, lineage, revision: 10, has_quorum: true, is_removed, has_replica: false }
    }

    #[test]
    fn only_a_current_voter_can_report_a_removal() {
        let first = Lineage::default();
        let recovered = first.next(1 << 60);
        let own = contacts(&["a", "b", "me"], Some(recovered));
        let removal = response(recovered, true);
        assert_eq!(verdict(&own, &[("a", removal)]), REMOVED);
        assert_eq!(verdict(&own, &[("a", response(recovered.next(0), true))]), REMOVED);
        for ignored in [
            ("worker", removal),
            ("stranger", removal),
            ("a", response(first, true)),
            ("a", response(first.next(2 << 60), true)),
            ("a", StandingResponse { revision: 9, ..removal }),
            ("a", StandingResponse { founding: 4, ..removal }),
            ("a", StandingResponse { founding: 6, ..removal }),
        ] {
            assert_eq!(verdict(&own, &[ignored]), None, "{ignored:?}");
        }
    }

    #[test]
    fn the_recovered_side_decides_for_a_node_that_missed_the_recovery() {
        let first = Lineage::default();
        let kept = [("a", response(first, true)), ("b", response(first.next(0), false))];
        let removed = [("a", response(first, false)), ("b", response(first.next(0), true))];
        let worker = contacts(&["a"], None);
        assert_eq!(verdict(&worker, &kept), None);
        assert_eq!(verdict(&worker, &removed), REMOVED);
        let replica = contacts(&["a"], Some(first));
        assert_eq!(verdict(&replica, &kept), Some(StandingVerdict::GivenUp));
        assert_eq!(verdict(&replica, &[("b", StandingResponse { has_replica: true, ..kept[1].1 })]), None);
    }

    #[test]
    fn a_new_founding_supersedes_only_a_cluster_that_cannot_continue() {
        let same = response(Lineage::default(), false);
        let new = StandingResponse { founding: 6, revision: 1, ..same };
        let standby = contacts(&["a"], None);
        assert_eq!(verdict(&standby, &[("a", new)]), Some(StandingVerdict::Out(OutReason::Superseded)));
        assert_eq!(verdict(&standby, &[("b", new)]), None);
        assert_eq!(verdict(&standby, &[("a", new), ("b", same)]), None);
        assert_eq!(verdict(&standby, &[("a", StandingResponse { founding: 4, ..new })]), None);
        assert_eq!(verdict(&contacts(&["a", "b", "me"], None), &[("a", new), ("a", new)]), None);
    }
}
