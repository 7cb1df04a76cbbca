//! Asks every replica where its log ends and who leads: what a replica that misses the quorum wants to know, and what a
//! recovery is decided from.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::Store;
use super::quorum_contact::Contact;
use super::raft::peers::{PeerAnswer, PeerRequest, ReplicaStatus};
use super::raft::{Consensus, Peer, Replica, ReplicaRole};
use shoal_model::CollectTree as _;

/// Bound on one replica's answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Bound on a leader's making sure that it is one.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);

/// A replica of the last known membership, and what it answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answered {
    /// Who.
    pub replica: Replica,
    /// What it says of itself; `None` where it was not reached.
    pub end: Option<ReplicaStatus>,
}

/// What all of them answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSurvey {
    /// This replica.
    pub own: ReplicaStatus,
    /// Whether the last known membership has it.
    pub member: bool,
    /// Whether it votes.
    pub votes: bool,
    /// Voters that answered, this one among them, and all voters: of the set that is furthest from a majority.
    pub majority: (usize, usize),
    /// The others of the membership, by number.
    pub others: Vec<Answered>,
    /// A node that says that the cluster has gone on without this replica.
    pub removed_by: Option<String>,
}

impl Store {
    /// Asks every other replica of the last known membership, all at once; takes a second at most, more with slow links or disks.
    pub async fn survey(&self) -> ReplicaSurvey {
        self.inner.consensus.survey(&self.inner.contact).await
    }

    /// Asks `node`, which is no member, whether it belongs to another cluster that was recovered from the same one.
    pub async fn meet(&self, node: &str) {
        let call = self.inner.consensus.wire().peers.call(&Peer::on(node), PeerRequest::Survey(None)).await;
        if let Ok(PeerAnswer::Survey(end)) = call {
            self.follows(node, end.recovery);
        }
    }

    /// What this replica says in a survey.
    pub(super) async fn end(&self) -> ReplicaStatus {
        self.inner.consensus.end().await
    }
}

impl Consensus {
    /// See [`Store::survey`]; tells `contact` what comes out.
    pub(super) async fn survey(&self, contact: &Contact) -> ReplicaSurvey {
        let (members, id, asker) = (self.members(), self.id(), self.asker());
        let own = self.end().await;
        let (member, majority) = (asker.is_some(), (0, 0));
        let mut survey = ReplicaSurvey { own, member, votes: false, majority, others: Vec::new(), removed_by: None };
        let (mine, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|replica| replica.raft_id == id);
        survey.votes = mine.iter().any(|replica| replica.standing != ReplicaRole::Learner);
        let asked = others.iter().map(|replica| {
            let target = Peer::on(&replica.node);
            let within = self.delays().extend(ANSWER_WITHIN, 2, 1);
            async move { timeout(within, self.wire().peers.call(&target, PeerRequest::Survey(asker))).await }
        });
        for (answer, replica) in join_all(asked).await.into_iter().zip(others.clone()) {
            let end = match (answer, &asker) {
                (Ok(Ok(PeerAnswer::Survey(end))), _) if end.raft_id == replica.raft_id => Some(end),
                (Ok(Ok(PeerAnswer::Removed(removal))), Some(asker)) if removal.concerns(asker) => {
                    contact.remove(&replica.node);
                    survey.removed_by = Some(replica.node.clone());
                    None
                }
                _ => None,
            };
            survey.others.push(Answered { replica, end });
        }
        let answered = survey.others.iter().filter(|one| one.end.is_some()).map(|one| one.replica.raft_id);
        survey.majority = weakest(&self.configurations(), &answered.chain([id]).collect_tree());
        contact.count(small(survey.majority.0), small(survey.majority.1));
        survey
    }

    async fn end(&self) -> ReplicaStatus {
        let applied = *self.machine().revision().borrow();
        let confirmed = async { self.leads() && self.read_index().await.is_ok() };
        ReplicaStatus {
            raft_id: self.id(),
            last: self.wire().log.last(),
            term: self.term(),
            applied,
            recovery: self.wire().log.recovery(),
            leads: timeout(self.delays().extend(CONFIRM_WITHIN, 1, 1), confirmed).await.unwrap_or(false),
            level: self.machine().able(),
            applied_id: self.machine().last(),
            voters: self.configurations().into_iter().flatten().collect_tree(),
        }
    }
}

impl Answered {
    /// Whether it votes.
    pub fn votes(&self) -> bool {
        self.replica.standing != ReplicaRole::Learner
    }
}

/// How many of a set are reached, and how many there are: of the set that lacks most for a majority.
fn weakest(sets: &[BTreeSet<u64>], reached: &BTreeSet<u64>) -> (usize, usize) {
    let counts = sets.iter().map(|set| (set.intersection(reached).count(), set.len()));
    counts.max_by_key(|(reached, all)| (all / 2 + 1).saturating_sub(*reached)).unwrap_or_default()
}

/// Whether these are a majority of every set.
pub fn is_majority(sets: &[BTreeSet<u64>], of: &BTreeSet<u64>) -> bool {
    let (reached, all) = weakest(sets, of);
    reached > all / 2
}

fn small(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::{is_majority, weakest};

    #[test]
    fn a_majority_of_all_is_none_where_one_of_two_sets_lacks_it() {
        let (old, new) = ([1].into(), [1, 2, 3].into());
        assert_eq!(weakest(&[old, new], &[2, 3].into()), (0, 1), "the old one decides with the new ones");
        assert_eq!(weakest(&[[1].into(), [1, 2, 3].into()], &[1].into()), (1, 3));
        assert_eq!(weakest(&[[1, 2, 3].into()], &[1, 2].into()), (2, 3));
        assert_eq!(weakest(&[], &[1].into()), (0, 0));
        let changing = [[1].into(), [1, 2, 3].into()];
        assert!(!is_majority(&changing, &[2, 3].into()) && is_majority(&changing, &[1, 3].into()));
        assert!(
            is_majority(&[[1, 2, 3].into()], &[2, 3].into()) && !is_majority(&[[1, 2, 3, 4].into()], &[2, 3].into())
        );
    }
}
