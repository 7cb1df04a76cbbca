//! What other replicas ask of this one. Whatever it acknowledges to a leader is durable here.

use futures::future::BoxFuture;
use openraft::Snapshot;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::{Instant, timeout};

use super::raft::confirm::Follows;
use super::raft::peers::{Appended, PeerAnswer, PeerRequest};
use super::raft::transfer::{Chunk, Taken};
use super::raft::{LEASE, LogId, ReplicaRole, Types};
use super::{Error, Store};
use crate::alarms::Alarm;
use crate::lineage::{Kin, Lineage};
use crate::side::SideRequest;
use shoal_fault::fault;
use shoal_model::{ResourceName, Revision};

impl Store {
    /// Answers `request`, which node `from` sent; whoever carries it has made sure of that name. Bounded in time by the local
    /// disk, and by [`super::StoreOptions::patience`] where other voters are needed.
    pub fn answer<'a>(&'a self, from: &'a str, request: PeerRequest) -> BoxFuture<'a, PeerAnswer> {
        Box::pin(self.dispatch(from, request))
    }

    #[fault("vote-for-any-log",
        self.inner.consensus.raft().vote(request) => self.inner.consensus.raft().vote(
        openraft::raft::VoteRequest { last_log_id: request.last_log_id.max(self.inner.log.last()), ..request }))]
    async fn dispatch(&self, from: &str, request: PeerRequest) -> PeerAnswer {
        if let Some(refusal) = self.refuse(from, &request) {
            return refusal;
        }
        match request {
            PeerRequest::Append { request, held, own, led, digest, .. } => {
                if let Some(digest) = digest {
                    self.inner.log.digests.compare(from, digest, &self.inner.log.alarms);
                }
                self.check_held(from, &request.vote, held, led);
                let leader = request.vote.leader_id.node_id;
                let answer = self.append(from, request).await;
                if let (PeerAnswer::Append(Appended::Success), Some(own)) = (&answer, own) {
                    self.inner.consensus.wire().follows(leader, own);
                }
                answer
            }
            PeerRequest::Vote { request, .. } => {
                self.inner.consensus.raft().vote(request).await.map_or(PeerAnswer::Failed, PeerAnswer::Vote)
            }
            PeerRequest::Canvass { last, asker, .. } => {
                let behind = asker.is_some_and(|asker| !self.follows(from, asker.recovery));
                PeerAnswer::Canvass(!behind && !self.inner.contact.is_removed() && self.would_vote(last))
            }
            PeerRequest::Survey(_) => PeerAnswer::Survey(self.end().await),
            PeerRequest::Stand { .. } => self.stand(from).await,
            PeerRequest::Chunk { chunk, .. } => self.take_chunk(from, chunk).await,
            PeerRequest::Health => {
                let micros = self.sync_recent_p99().max(self.inner.log.completed_sync(Instant::now())).as_micros();
                let sync_p99_micros = u64::try_from(micros).unwrap_or(u64::MAX);
                PeerAnswer::Health { sync_p99_micros, full: self.room().await.full }
            }
            PeerRequest::Side { resource, request } => self.answer_side(from, &resource, request).await,
            // The request was counted where it came in; a leader that is asked does not pass it on.
            _ if !self.inner.forward.serves() => {
                PeerAnswer::NotLeader(self.leader().filter(|leader| *leader != self.inner.forward.node))
            }
            PeerRequest::Commit(txn) => self.commit_for_another(None, txn).await,
            PeerRequest::Once { ticket, txn } => self.commit_for_another(Some(ticket), txn).await,
            PeerRequest::Compact(revision) => PeerAnswer::Compact(self.compact(revision).await),
            PeerRequest::ReadIndex { .. } if !self.inner.contacts.note(from, Instant::now()) => PeerAnswer::Failed,
            PeerRequest::ReadIndex { remind, follows, dated } => {
                let answer = self.read_index_for(from, follows).await;
                if remind {
                    self.inner.consensus.remind().await;
                }
                match answer {
                    Ok(Some(entry)) if dated => PeerAnswer::ReadAt(entry),
                    answer => PeerAnswer::ReadIndex(answer.map(|entry| Revision(entry.map_or(0, |entry| entry.index)))),
                }
            }
        }
    }

    /// The answer where nothing is taken from who asks: it means another replica, belongs to another cluster, was removed, or
    /// leads with another history.
    fn refuse(&self, from: &str, request: &PeerRequest) -> Option<PeerAnswer> {
        match request {
            _ if self.is_worker() => Some(PeerAnswer::Stranger { raft_id: self.inner.raft_id }),
            PeerRequest::Append { to, .. }
            | PeerRequest::Vote { to, .. }
            | PeerRequest::Stand { to }
            | PeerRequest::Chunk { to, .. }
                if *to != self.inner.raft_id =>
            {
                Some(PeerAnswer::Stranger { raft_id: self.inner.raft_id })
            }
            PeerRequest::Append { recovery, .. }
            | PeerRequest::Vote { recovery, .. }
            | PeerRequest::Chunk { recovery, .. }
                if !self.follows(from, *recovery) =>
            {
                Some(PeerAnswer::Failed)
            }
            PeerRequest::Append { request, .. } if self.denies(request) => {
                self.dispute(from, request.vote.leader_id.node_id);
                Some(PeerAnswer::Failed)
            }
            // It may have forgotten whom it voted for.
            PeerRequest::Vote { .. } if self.inner.contact.is_removed() => Some(PeerAnswer::Failed),
            PeerRequest::Canvass { asker: Some(asker), .. } | PeerRequest::Survey(Some(asker))
                if let Some(removal) = self.inner.consensus.removal(asker) =>
            {
                Some(PeerAnswer::Removed(removal))
            }
            PeerRequest::Canvass { to: Some(to), .. } if *to != self.inner.raft_id => {
                Some(PeerAnswer::Stranger { raft_id: self.inner.raft_id })
            }
            _ => None,
        }
    }

    /// Only replicas are answered: a worker gets nothing of a side store.
    async fn answer_side(&self, from: &str, resource: &ResourceName, request: SideRequest) -> PeerAnswer {
        let side = self.inner.sides.iter().find(|side| ResourceName::from(side.retention.resource) == *resource);
        match side.filter(|_| self.members().iter().any(|replica| replica.node == from)) {
            Some(side) => Box::pin(side.answer(request)).await,
            None => PeerAnswer::Failed,
        }
    }

    async fn read_index_for(&self, from: &str, follows: Option<Follows>) -> Result<Option<LogId>, Error> {
        if let Some(follows) = follows
            && let Some(committed) = self.inner.consensus.confirmed_by(follows, from).await
        {
            return Ok(Some(committed));
        }
        self.barrier().await?;
        Ok(self.inner.consensus.machine().last())
    }

    /// Whether what `from` sends, as a member of `its` cluster, is of the cluster of this replica.
    pub(super) fn follows(&self, from: &str, its: Lineage) -> bool {
        let kin = its.to(self.inner.log.recovery());
        if kin == Kin::Apart {
            let text = format!(
                "split brain: {from} belongs to a cluster that was recovered separately from this one; its messages \
                 are rejected. Keep one of the two clusters, and rejoin the nodes of the other \
                 (docs/operate/disaster-recovery.md)"
            );
            self.inner.log.alarms.raise(Alarm::Cluster, text);
        }
        matches!(kin, Kin::Same | Kin::Later)
    }

    #[fault("match-by-index",
        if let Some(before) = &mut request.prev_log_id
        && let Ok(own) = openraft::RaftLogReader::try_get_log_entries(&mut self.inner.log.clone(), before.index..=before.index).await
        { *before = own.first().map_or(*before, |own| own.log_id) })]
    #[fault("acknowledge-before-durable", (&answer, last) => (&answer, None))]
    async fn append(&self, from: &str, mut request: AppendEntriesRequest<Types>) -> PeerAnswer {
        let leader = request.vote.leader_id.node_id;
        let heard = || self.inner.forward.heard.note(leader, from, Instant::now());
        // Raft's core may be waiting for the disk. That delay is not silence of the leader.
        if Some(request.vote) >= self.inner.log.vote() {
            heard();
        }
        if !request.entries.is_empty() {
            self.inner.shared.backlog.room(super::backlog::APPEND_WAITS).await;
        }
        let lacks_room = self.lacks_room(&request.entries).await;
        if lacks_room {
            // The rest is a heartbeat. Its leader sends the entries again: there may be room then.
            request.entries.clear();
        }
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let Ok(answer) = self.inner.consensus.raft().append_entries(request).await else {
            return PeerAnswer::Failed;
        };
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            heard();
        }
        if lacks_room && matches!(answer, AppendEntriesResponse::Success) {
            return PeerAnswer::Failed;
        }
        if let (AppendEntriesResponse::Success, Some(last)) = (&answer, last) {
            match timeout(self.inner.forward.patience, self.inner.log.durable(last)).await {
                Ok(Ok(())) => heard(),
                _ => return PeerAnswer::Failed,
            }
        }
        PeerAnswer::Append(answer.into())
    }

    /// Whether a candidate whose log ends with `last` would get this node's vote: not while a leader is heard or an election is open.
    #[fault("vote-for-any-log", last >= self.inner.log.last() => true)]
    fn would_vote(&self, last: Option<LogId>) -> bool {
        let now = Instant::now();
        let quiet = self.inner.forward.heard.at().is_none_or(|at| now.duration_since(at) >= LEASE);
        !self.leads() && quiet && !self.inner.consensus.is_election_open() && last >= self.inner.log.last()
    }

    async fn stand(&self, from: &str) -> PeerAnswer {
        if self.role() != ReplicaRole::Voter || self.leader().as_deref() != Some(from) {
            return PeerAnswer::Failed;
        }
        self.inner.consensus.elect().await;
        PeerAnswer::Stands
    }

    async fn take_chunk(&self, from: &str, chunk: Chunk) -> PeerAnswer {
        let now = Instant::now();
        self.inner.receiver.expire(now);
        self.inner.forward.heard.touch(from, now);
        if self.room().await.full {
            // A snapshot that cannot be written would end the store.
            return PeerAnswer::Failed;
        }
        let (machine, store, sender) = (self.inner.consensus.machine(), self.clone(), from.to_owned());
        let home = machine.home().clone();
        match machine.blocking(move || store.inner.receiver.take(&home, &sender, chunk, now)).await {
            Ok(Taken::More(taken)) => PeerAnswer::Chunk { taken, vote: None },
            Ok(Taken::Whole(taken, image, end)) => {
                let snapshot = Snapshot { meta: end.meta, snapshot: image };
                match self.inner.consensus.raft().install_full_snapshot(end.vote, snapshot).await {
                    Ok(answer) => {
                        self.inner.forward.heard.note(end.vote.leader_id.node_id, from, Instant::now());
                        PeerAnswer::Chunk { taken, vote: Some(answer.vote) }
                    }
                    Err(_) => PeerAnswer::Failed,
                }
            }
            Err(error) => {
                tracing::warn!(?error, from, "failed to receive a snapshot");
                PeerAnswer::Failed
            }
        }
    }
}
