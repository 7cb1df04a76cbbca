//! How openraft reaches another replica: through the door, and never ahead of this node's own disk.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{Snapshot, Vote};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::delays::CachedDelays;
use super::log_store::LogStore;
use super::match_index::{BACK, FEW, MatchIndexProbe};
use super::peers::{Appended, PeerAnswer, PeerRequest, Peers};
use super::retention::LogRetention;
use super::{APPEND_WITHIN, LogId, Peer, Types, transfer};
use crate::Error;
use shoal_fault::fault;
use shoal_world::task::spawn_bounded;

/// First wait before a replica that could not be reached is tried again; it doubles.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// Longest such wait.
const RETRY_MOST: Duration = Duration::from_millis(400);

/// A replica that answered so lately is told what is committed without waiting for what it says to that. It is also by how
/// much longer, at most, a leader takes itself for heard.
const ANSWERED_LATELY: Duration = Duration::from_millis(50);
/// Such news under way to one replica, at most; one more waits for its answer.
const NEWS: usize = 4;

/// What all links of a store share.
pub struct Wire {
    /// The door.
    pub peers: Arc<dyn Peers>,
    /// The own log.
    pub log: LogStore,
    /// Ends every call when the store ends.
    pub failed: Arc<watch::Sender<Option<Error>>>,
    /// Told when news of what is committed did not get through: openraft does not send it again by itself.
    pub owed: Notify,
    /// The last entry that each replica said it holds, and the term in which this node led then.
    acknowledged: Mutex<BTreeMap<u64, (u64, LogId)>>,
    /// The last other replica that led, and the last entry that both it and this one had on disk then.
    led: Mutex<Option<(u64, LogId)>>,
    transfers: AtomicU64,
    /// The last append of openraft to each replica.
    last_appends: Mutex<BTreeMap<u64, LastAppend>>,
    pub(super) delays: CachedDelays,
    pub(super) retention: LogRetention,
}

#[derive(Default)]
struct LastAppend {
    sent: Option<Instant>,
    /// The term of the last append that got a response, if the replica rejected it.
    rejected_in: Option<u64>,
}

impl Wire {
    /// Through `peers`, with the own `log`.
    pub fn new(peers: Arc<dyn Peers>, log: LogStore, failed: Arc<watch::Sender<Option<Error>>>) -> Arc<Self> {
        let (owed, acknowledged, led) = (Notify::new(), Mutex::default(), Mutex::default());
        let (transfers, last_appends, delays, retention) = Default::default();
        Arc::new(Self { peers, log, failed, owed, acknowledged, led, transfers, last_appends, delays, retention })
    }

    /// Whether replica `id` was sent no append for `interval`. False if it rejects the appends of `term`: heartbeats must not
    /// keep such a leader in place.
    pub fn needs_heartbeat(&self, id: u64, term: u64, interval: Duration) -> bool {
        let is_overdue = |last: &LastAppend| last.sent.is_none_or(|sent| sent.elapsed() >= interval);
        self.last_appends.lock().get(&id).is_none_or(|last| is_overdue(last) && last.rejected_in != Some(term))
    }

    fn acknowledge(&self, id: u64, term: u64, last: LogId) {
        let mut acknowledged = self.acknowledged.lock();
        let known = acknowledged.entry(id).or_insert((term, last));
        *known = (*known).max((term, last));
        self.retention.advance(id, last.index);
    }

    /// Forgets what replica `id` said, which is no member any more.
    pub fn forget(&self, id: u64) {
        self.acknowledged.lock().remove(&id);
        self.last_appends.lock().remove(&id);
        self.retention.release(id);
    }

    /// Replica `id` leads, and has entries up to `own` on its disk.
    pub fn follows(&self, id: u64, own: LogId) {
        if let Some(last) = self.log.last() {
            *self.led.lock() = Some((id, own.min(last)));
        }
    }

    /// What replica `id` had on disk when it was the last to lead before this node.
    fn led(&self, id: u64) -> Option<LogId> {
        let (_, last) = self.led.lock().filter(|(leader, _)| *leader == id)?;
        self.log.id_at(last.index).is_none_or(|own| own == last).then_some(last)
    }

    /// The last entry that replica `id` has said in this `term` to hold.
    fn held(&self, id: u64, term: u64) -> Option<LogId> {
        self.acknowledged.lock().get(&id).filter(|(then, _)| *then == term).map(|(_, last)| *last)
    }
}

/// Makes a link per replica.
pub struct Network(pub Arc<Wire>);

/// A link to one replica.
#[derive(Clone)]
pub struct Link {
    wire: Arc<Wire>,
    id: u64,
    target: Peer,
    /// When the last message was sent that it took; openraft makes a new link for each question whether this node leads.
    answered: Option<Instant>,
    news: Arc<Semaphore>,
    /// What it was last told to be committed.
    told: Option<LogId>,
    match_index: Arc<MatchIndexProbe>,
}

type CallError = RPCError<u64, Peer, RaftError<u64>>;

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, id: u64, node: &Peer) -> Link {
        let news = Arc::new(Semaphore::new(NEWS));
        let match_index = self.0.log.next.of(id);
        Link { wire: self.0.clone(), id, target: node.clone(), answered: None, news, told: None, match_index }
    }
}

/// Says that news is owed unless it was delivered, also where openraft stops waiting.
struct Owes<'a>(Option<&'a Notify>);

impl Drop for Owes<'_> {
    fn drop(&mut self) {
        if let Some(owed) = self.0 {
            owed.notify_one();
        }
    }
}

impl Link {
    /// Waits until the own disk holds what is said to be committed, then sends.
    ///
    /// openraft counts an entry of its own before it is durable (see [`super`]), so what it calls committed may be lost by
    /// a power cut here. Nobody is told before it cannot be. Entries that are not committed go out at once.
    #[fault("tell-before-durable", request.leader_commit => None)]
    #[fault("count-the-unreachable",
        self.call(message).await? => if last.is_none() { self.call(message).await? } else {
            let called = tokio::time::timeout(RETRY_MOST, self.call(message)).await;
            called.ok().and_then(Result::ok).unwrap_or(PeerAnswer::Append(Appended::Success))
        })]
    async fn append(&self, request: AppendEntriesRequest<Types>) -> io::Result<Appended> {
        if let Some(committed) = request.leader_commit {
            self.wire.log.durable(committed.index).await?;
        }
        let term = request.vote.leader_id.term;
        let (before, last) = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id));
        let (recovery, digest) = (self.wire.log.recovery(), self.wire.log.digests.newest());
        let (held, led) = (self.wire.held(self.id, term), self.wire.led(self.id));
        let message =
            PeerRequest::Append { to: self.id, request, recovery, held, own: self.wire.log.on_disk(), led, digest };
        self.wire.last_appends.lock().entry(self.id).or_default().sent = Some(Instant::now());
        let answer = self.call(message).await?;
        let rejected_in = (!matches!(answer, PeerAnswer::Append(_))).then_some(term);
        self.wire.last_appends.lock().entry(self.id).or_default().rejected_in = rejected_in;
        let PeerAnswer::Append(answer) = answer else { return Err(unexpected(&answer)) };
        match (&answer, before) {
            (Appended::Success, _) => {
                last.or(before).into_iter().for_each(|last| self.wire.acknowledge(self.id, term, last));
            }
            // openraft takes this for impossible and ends.
            (Appended::Conflict, Some(before)) if self.wire.held(self.id, term) >= Some(before) => {
                return Err(io::Error::other(format!(
                    "replica {} on {} has lost its log and must be rebuilt",
                    self.id, self.target.node
                )));
            }
            _ => {}
        }
        Ok(answer)
    }

    /// Sends the entries of `request`. Of those that the reader left out it finds out first whether the replica has them.
    async fn replicate(&self, request: AppendEntriesRequest<Types>) -> io::Result<Appended> {
        let from = request.prev_log_id.map_or(0, |before| before.index + 1);
        match (request.entries.first(), request.entries.last().map(|last| last.log_id)) {
            (Some(first), Some(last)) if first.log_id.index > from => self.seek(request, last).await,
            _ => self.append(request).await,
        }
    }

    /// Looks for the end of what the replica holds, from the begin of this term on backwards, and sends what follows it.
    async fn seek(&self, request: AppendEntriesRequest<Types>, last: LogId) -> io::Result<Appended> {
        let from = request.prev_log_id.map_or(0, |before| before.index);
        for back in BACK {
            let Some(question) = self.question(&request, from, back).await? else { break };
            let Some(end) = question.entries.last().map(|entry| entry.log_id) else { break };
            match self.append(question).await? {
                Appended::Success => {
                    self.match_index.found(Some(end));
                    return Ok(if end >= last { Appended::Success } else { Appended::Partly(Some(end)) });
                }
                Appended::Conflict => {}
                other => return Ok(other),
            }
        }
        self.match_index.found(None);
        let entries = self.wire.log.message(request.vote, request.prev_log_id, last.index + 1).await?;
        let end = entries
            .last()
            .map(|entry| entry.log_id)
            .ok_or_else(|| io::Error::other("the log entries are no longer available"))?;
        Ok(match self.append(AppendEntriesRequest { entries, ..request }).await? {
            Appended::Success if end < last => Appended::Partly(Some(end)),
            answer => answer,
        })
    }

    /// The entries `back` places before this term's first, a few; `None` where openraft itself asks at `from` or behind it.
    async fn question(
        &self,
        request: &AppendEntriesRequest<Types>,
        from: u64,
        back: u64,
    ) -> io::Result<Option<AppendEntriesRequest<Types>>> {
        let (log, leader) = (&self.wire.log, request.vote.leader_id);
        let of = |id: LogId| (id.leader_id.term, id.leader_id.node_id);
        let own = (leader.term, leader.node_id);
        let Some(end) = log.end_before(|id| of(id) >= own, from) else { return Ok(None) };
        let Some(before) = end.index.checked_sub(back).filter(|at| *at > from) else { return Ok(None) };
        let Some(before) = log.id_at(before) else { return Ok(None) };
        let entries = log.message(request.vote, Some(before), before.index + 1 + FEW).await?;
        Ok(Some(AppendEntriesRequest { prev_log_id: Some(before), entries, ..request.clone() }))
    }

    /// Sends news of what is committed beside whatever comes next, which would otherwise wait for a whole round trip:
    /// openraft has one message under way to a replica.
    fn tell(&self, request: AppendEntriesRequest<Types>, permit: OwnedSemaphorePermit) {
        let link = self.clone();
        spawn_bounded(async move {
            let mut owes = Owes(Some(&link.wire.owed));
            if let Ok(Ok(_)) = timeout(APPEND_WITHIN, link.append(request)).await {
                owes.0 = None;
            }
            drop(permit);
        });
    }

    /// Leave to send a message without waiting for its answer: it has no entries, and the replica is there.
    fn may_tell(&self, request: &AppendEntriesRequest<Types>) -> Option<OwnedSemaphorePermit> {
        let lately = self.answered.is_some_and(|at| at.elapsed() < ANSWERED_LATELY);
        (request.entries.is_empty() && lately).then(|| self.news.clone().try_acquire_owned().ok()).flatten()
    }

    async fn call(&self, request: PeerRequest) -> io::Result<PeerAnswer> {
        let mut failed = self.wire.failed.subscribe();
        tokio::select! {
            biased;
            _ = failed.wait_for(Option::is_some) => Err(io::ErrorKind::BrokenPipe.into()),
            answer = self.wire.peers.call(&self.target, request) => answer,
        }
    }

    async fn send(&self, vote: Vote<u64>, snapshot: Snapshot<Types>) -> io::Result<Vote<u64>> {
        let recovery = self.wire.log.recovery();
        let number = self.wire.transfers.fetch_add(1, Ordering::Relaxed);
        let term = vote.leader_id.term;
        let last = snapshot.meta.last_log_id;
        let retained = self.wire.retention.begin(self.id, last.map_or(0, |last| last.index));
        let mut failed = self.wire.failed.subscribe();
        let vote = tokio::select! {
            biased;
            _ = failed.wait_for(Option::is_some) => return Err(io::ErrorKind::BrokenPipe.into()),
            sent = transfer::send(&*self.wire.peers, (self.id, &self.target, recovery), (term, number), vote, snapshot) => sent?,
        };
        retained.installed(Instant::now());
        last.into_iter().for_each(|last| self.wire.acknowledge(self.id, term, last));
        Ok(vote)
    }
}

fn unexpected(answer: &PeerAnswer) -> io::Error {
    io::Error::other(format!("unexpected response: {answer:?}"))
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let held = request.entries.last().map(|last| last.log_id).filter(|last| self.match_index.holds(*last));
        let committed = request.leader_commit;
        if held.is_some() && committed <= self.told {
            return Ok(AppendEntriesResponse::Success);
        }
        let request = match held {
            // It needs the news, not the entries.
            Some(_) => AppendEntriesRequest { prev_log_id: held, entries: Vec::new(), ..request },
            None => request,
        };
        if let Some(permit) = self.may_tell(&request) {
            self.told = committed;
            self.tell(request, permit);
            return Ok(AppendEntriesResponse::Success);
        }
        let (mut owes, sent) = (Owes(request.entries.is_empty().then_some(&self.wire.owed)), Instant::now());
        self.answered = None;
        let answer = self.replicate(request).await.map_err(|error| Unreachable::new(&error))?;
        owes.0 = None;
        self.answered = matches!(answer, Appended::Success).then_some(sent);
        if matches!(answer, Appended::Success | Appended::Partly(_)) {
            self.told = self.told.max(committed);
        }
        Ok(answer.into())
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, CallError> {
        match self.call(PeerRequest::Vote { to: self.id, request, recovery: self.wire.log.recovery() }).await {
            Ok(PeerAnswer::Vote(answer)) => Ok(answer),
            Ok(answer) => Err(Unreachable::new(&unexpected(&answer)).into()),
            Err(error) => Err(Unreachable::new(&error).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send(vote, snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse { vote }),
                Err(error) => Err(Unreachable::new(&error).into()),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(shoal_model::Backoff::new(RETRY_FIRST, RETRY_MOST).delays())
    }
}
