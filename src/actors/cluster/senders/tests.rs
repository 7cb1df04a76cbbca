//! The whole table of senders: each request with who may send it, judged for every kind of member.

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::{SnapshotMeta, Vote};

use super::*;
use shoal_mesh::identity::NodeRequest;
use shoal_mesh::sender::Sender;
use shoal_model::Revision;
use shoal_store::Txn;
use shoal_store::dedup::TxnId;
use shoal_store::lineage::Lineage;
use shoal_store::raft::transfer::{Chunk, SnapshotHead};

/// Nodes `leader` (replica 1), `voter` (2) and `learner` (3).
struct Three;

impl Replicas for Three {
    fn leader(&self) -> Option<NodeId> {
        Some(NodeId("leader".into()))
    }

    fn node_of(&self, replica: u64) -> Option<NodeId> {
        let names = ["leader", "voter", "learner"];
        let at = usize::try_from(replica).ok()?.checked_sub(1)?;
        names.get(at).map(|name| NodeId((*name).into()))
    }

    fn votes(&self, node: &NodeId) -> bool {
        matches!(&*node.0, "leader" | "voter")
    }
}

/// Which of the leader, another voter, the learner and another member that does not vote may send it.
#[track_caller]
fn check(what: &str, senders: &Senders, expect: &str) {
    let members = [("leader", true), ("voter", true), ("learner", false), ("other", false)];
    let may = |(node, votes): &(&str, bool)| {
        senders.check(&Sender { node: NodeId((*node).into()), votes: *votes }, &Three).is_ok()
    };
    let found: Vec<&str> = members.iter().filter(|member| may(member)).map(|(node, _)| *node).collect();
    assert_eq!(found.join(" "), expect, "{what}");
}

fn append(replica: u64) -> PeerRequest {
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(9, replica),
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    };
    PeerRequest::Append { to: 2, request, recovery: Lineage::default(), held: None, own: None, led: None, digest: None }
}

fn chunk(end: Option<u64>) -> PeerRequest {
    let end = end.map(|replica| SnapshotHead { vote: Vote::new_committed(9, replica), meta: SnapshotMeta::default() });
    PeerRequest::Chunk {
        to: 2,
        chunk: Chunk { transfer: (9, 1), offset: 0, bytes: Default::default(), end },
        recovery: Lineage::default(),
    }
}

#[test]
fn requests_to_a_replica() {
    let all = "leader voter learner other";
    let vote = |replica| PeerRequest::Vote {
        to: 2,
        request: VoteRequest { vote: Vote::new(9, replica), last_log_id: None },
        recovery: Lineage::default(),
    };
    for (request, expect) in [
        (append(1), "leader"),
        (append(2), "voter"),
        // A learner's number: nobody's vote.
        (append(3), ""),
        // The membership may be behind.
        (append(77), "leader voter"),
        (vote(2), "voter"),
        (vote(3), ""),
        (chunk(None), "leader voter"),
        (chunk(Some(1)), "leader"),
        (chunk(Some(3)), ""),
        (PeerRequest::Canvass { last: None, asker: None, to: None }, "leader voter"),
        (PeerRequest::Stand { to: 2 }, "leader"),
        (PeerRequest::Health, "leader voter"),
        (PeerRequest::Commit(Txn::default()), "leader voter"),
        (
            PeerRequest::Once { ticket: TxnId { session: 1, sequence: 1, since: Revision(1) }, txn: Txn::default() },
            "leader voter",
        ),
        (PeerRequest::Compact(Revision(1)), "leader voter"),
        (PeerRequest::ReadIndex { remind: false, follows: None, dated: true }, all),
        (PeerRequest::Survey(None), all),
        (PeerRequest::Side { resource: "events".into(), request: SideRequest::Commit(Txn::default()) }, "leader voter"),
        (PeerRequest::Side { resource: "events".into(), request: SideRequest::Revision }, all),
    ] {
        check(&format!("{request:?}"), &of_replica(&request), expect);
    }
}

/// It may be the only one that can be elected, and nobody signs certificates before somebody is.
#[test]
fn a_new_voter_whose_certificate_does_not_say_so_yet_may_stand_for_election() {
    let sender = |node: &str| Sender { node: NodeId(node.into()), votes: false };
    let canvass = of_replica(&PeerRequest::Canvass { last: None, asker: None, to: None });
    for senders in [canvass, Senders::Replica(2), Senders::Replica(77)] {
        assert!(senders.check(&sender("voter"), &Three).is_ok(), "{senders}");
        assert!(senders.check(&sender("learner"), &Three).is_err(), "{senders}");
    }
}

#[test]
fn requests_to_the_authority_and_to_a_node() {
    let all = "leader voter learner other";
    let renew = NodeRequest { name: "learner".into(), csr_pem: String::new() };
    for (ask, expect) in [
        (AuthorityRequest::Join(Default::default()), all),
        (AuthorityRequest::Renew(renew), "learner"),
        (AuthorityRequest::Renumber, all),
        (AuthorityRequest::ServeApi(String::new()), all),
        (AuthorityRequest::Remove(NodeId("learner".into())), "leader voter learner"),
        (AuthorityRequest::Drain(NodeId("learner".into()), Default::default()), "leader voter learner"),
        (AuthorityRequest::Rotate, "leader voter"),
    ] {
        check(&format!("{ask:?}"), &of_authority(&ask), expect);
    }
    for (what, senders, expect) in [
        ("keys", KEYS, "leader"),
        ("reports", REPORTS, all),
        ("commands", COMMANDS, all),
        ("pods", PODS, "leader voter"),
        ("node reports", NODE_REPORTS, "leader voter"),
        ("clients", API_CLIENTS, all),
    ] {
        check(what, &senders, expect);
    }
}
