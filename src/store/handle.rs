//! The store's public face.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::contacts::Contacts;
use super::dedup::Tickets;
use super::forward::{Forward, ForwardTarget};
use super::history::Overtaken;
use super::log::owner::Known;
use super::mvcc::Mvcc;
use super::pins::Pins;
use super::quorum_contact::Contact;
use super::raft::log_store::LogStore;
use super::raft::peers::{PeerAnswer, PeerRequest};
use super::raft::transfer::Receiver;
use super::raft::{Consensus, LogCommand};
use super::rounds::Rounds;
use super::side::SideStore;
use super::stats::Stats;
use super::wakes::Wakes;
use super::writer::{WriterEnded, WriterState};
use super::{Driver, Error, Record, Watch};
use shoal_fault::fault;
use shoal_model::{Epoch, Revision, Scope};

/// Bound on commits that wait; one more is [`Error::Busy`].
pub const COMMITS: usize = 1024;
/// Bound on bytes of commits under way; the others of the [`COMMITS`] wait. Smaller than a segment, so that what is under way when
/// the disk turns out to be full still fits into the segment that was allocated ahead.
pub const COMMIT_BYTES: usize = 4 * 1024 * 1024;
/// Bound on the bytes of one transaction's values; more is [`Error::Invalid`].
pub const TXN_BYTES: usize = 4 * 1024 * 1024;
/// Room that is left to deletes once the disk is full.
pub const DELETE_ROOM: u64 = 64 * 1024;
/// A read that waits so long for what is committed asks the leader to say it again.
const REMIND_AFTER: Duration = Duration::from_millis(200);

/// A handle on the local replica. Cheap to clone.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct Store {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub consensus: Consensus,
    pub log: LogStore,
    pub state: Arc<RwLock<Mvcc>>,
    pub applied: Arc<watch::Sender<Revision>>,
    /// Whom it concerns.
    pub wakes: Arc<Wakes>,
    pub shared: Arc<WriterState>,
    pub failed: Arc<watch::Sender<Option<Error>>>,
    pub writer: WriterEnded,
    pub driver: Driver,
    pub commits: Semaphore,
    pub bytes: Semaphore,
    pub raft_id: u64,
    /// The store's own, by which a node knows it again.
    pub identity: u64,
    /// A member that knows more than this replica, the only voter.
    pub overtaken: watch::Sender<Option<Overtaken>>,
    /// Bytes of log kept for other replicas, which are then spared a whole snapshot.
    pub kept_for_others: u64,
    pub forward: Forward,
    pub receiver: Receiver,
    pub reads: Rounds,
    pub pins: Arc<Pins>,
    pub contacts: Contacts,
    pub caught_up: Arc<watch::Sender<bool>>,
    /// See [`Store::awaited`].
    pub awaited: watch::Sender<Revision>,
    pub contact: Arc<Contact>,
    pub tickets: Tickets,
    /// None on a worker.
    pub sides: Vec<Arc<SideStore>>,
}

/// A part of a list, at one revision.
#[derive(Debug, Clone)]
pub struct Page<R = Arc<Record>> {
    /// In key order.
    pub records: Vec<R>,
    /// The revision that the whole list is consistent at.
    pub revision: Revision,
    /// Where more remains: how many records follow this page.
    pub remaining: usize,
}

impl Store {
    pub(super) fn new(inner: Inner) -> Self {
        Self { inner: Arc::new(inner) }
    }

    pub(super) fn failure(&self) -> Option<Error> {
        let failed = self.inner.shared.durable.borrow().failed.clone().or_else(|| self.inner.failed.borrow().clone());
        failed.or_else(|| self.inner.consensus.machine().unreadable())
    }

    pub(super) fn check_alive(&self) -> Result<(), Error> {
        self.failure().map_or(Ok(()), Err)
    }

    /// Waits until reads here see every write that was acknowledged anywhere before this call (the read index). Callers
    /// that wait at the same time share one question to the leader.
    ///
    /// # Errors
    /// [`Error::Unavailable`], after [`super::StoreOptions::patience`] where nobody leads, and [`Error::NoQuorum`] at once
    /// where that is known.
    #[fault("read-without-index", before let wanted => return Ok(self.revision()))]
    #[fault("read-before-applied", before if let Ok(applied) => return Ok(self.revision()))]
    pub fn barrier(&self) -> BoxFuture<'_, Result<Revision, Error>> {
        Box::pin(async move {
            self.check_alive()?;
            if self.leads() && self.inner.consensus.is_only_voter() {
                // The only voter acknowledges a write after it has applied it: what is applied is all there is.
                return Ok(self.revision());
            }
            self.refuse_lost()?;
            let wanted = self.inner.reads.join(|| self.clone().into_read_index()).await?;
            if let Ok(applied) = timeout(REMIND_AFTER, self.applied(wanted)).await {
                applied?;
            } else {
                let mut search = self.inner.forward.search();
                // The reminder queues behind forwarded writes, so the entry may arrive first.
                tokio::select! {
                    biased;
                    _ = self.applied(wanted) => {}
                    reminded = self.inner.forward.read_index(&mut search, true) => reminded.map(drop)?,
                }
                timeout(self.inner.forward.patience, self.applied(wanted)).await.map_err(|_| Error::Unavailable)??;
            }
            self.inner.contact.confirm(Instant::now());
            Ok(self.revision())
        })
    }

    /// Whom this node, as leader, has answered lately.
    pub fn contacts(&self) -> &Contacts {
        &self.inner.contacts
    }

    fn into_read_index(self) -> BoxFuture<'static, Result<Revision, Error>> {
        Box::pin(async move { self.read_index().await })
    }

    /// Goes on through changes of leaders.
    #[fault("lead-without-asking", before if let Some(Ok(())) => return Ok(self.revision()))]
    async fn read_index(&self) -> Result<Revision, Error> {
        let mut search = self.inner.forward.search();
        loop {
            if let Some(revision) = self.inner.forward.read_index(&mut search, false).await? {
                return Ok(revision);
            }
            if let Some(Ok(())) = search.here(self.inner.consensus.read_index()).await {
                return Ok(self.revision());
            }
            self.check_alive()?;
        }
    }

    /// Waits until `revision` is applied here, at most `within`; whoever asks has it from another node. Where the news of it
    /// may have been lost, the leader is asked.
    ///
    /// # Errors
    /// [`Error::Future`] where it was not applied in time, [`Error::Unavailable`] where the store stopped.
    pub async fn reach(&self, revision: Revision, within: Duration) -> Result<(), Error> {
        if revision <= self.revision() {
            return Ok(());
        }
        let reached = timeout(within, async {
            if let Ok(reached) = timeout(REMIND_AFTER, self.applied(revision)).await {
                return reached;
            }
            let asked = async {
                let _ = self.inner.forward.read_index(&mut self.inner.forward.search(), true).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                reached = self.applied(revision) => reached,
                () = asked => Err(Error::Unavailable),
            }
        });
        reached.await.unwrap_or(Err(Error::Future { newest: self.revision() }))
    }

    /// The newest applied revision.
    pub fn revision(&self) -> Revision {
        self.inner.state.read().applied()
    }

    /// Waits until `revision` is applied here.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn applied(&self, revision: Revision) -> Result<(), Error> {
        if self.is_worker() && revision > self.revision() {
            self.inner.awaited.send_modify(|awaited| *awaited = revision.max(*awaited));
        }
        let mut applied = self.inner.applied.subscribe();
        let mut failed = self.inner.failed.subscribe();
        tokio::select! {
            biased;
            reached = applied.wait_for(|applied| *applied >= revision) => reached.map(drop).map_err(|_| Error::Unavailable),
            _ = failed.wait_for(Option::is_some) => Err(Error::Unavailable),
        }
    }

    /// The highest epoch that a control actor has written with; what writes with an older one is refused.
    pub fn epoch(&self, actor: &str) -> Option<Epoch> {
        self.inner.state.read().epoch(actor)
    }

    /// Every change of `scope` after `from`, exactly once, in order.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    #[fault("watch-skips-on-resume",
        before Ok => return Ok(self.watch_retained(scope, Revision(from.0 + 1).min(self.revision()), news)))]
    pub fn watch(&self, scope: Scope, from: Revision) -> Result<Watch, Error> {
        // Before anything is looked at: what changes from now on is told.
        let news = match &scope.resource {
            Some(resource) => self.inner.wakes.subscribe(resource),
            None => self.inner.applied.subscribe(),
        };
        self.inner.state.read().check_retained(from)?;
        Ok(self.watch_retained(scope, from, news))
    }

    #[fault("watch-repeats-on-resume", from => Revision(from.0.saturating_sub(1)))]
    fn watch_retained(&self, scope: Scope, from: Revision, news: watch::Receiver<Revision>) -> Watch {
        Watch::new(scope, from, self.inner.state.clone(), news, self.inner.failed.subscribe())
    }

    /// Forgets history up to `revision`, on every replica. The leader does so by itself, by age and by size.
    ///
    /// # Errors
    /// [`Error::Unavailable`], after [`super::StoreOptions::patience`] where nobody leads.
    pub async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.check_quorum().await?;
        let mut search = self.inner.forward.search();
        loop {
            self.check_alive()?;
            match search.next().await? {
                ForwardTarget::Here => {
                    let proposed = self.inner.consensus.propose(LogCommand::Compact(revision));
                    if let Some(Ok(_)) = search.here(proposed).await {
                        return Ok(());
                    }
                }
                ForwardTarget::Node(node) => match search.call(&node, PeerRequest::Compact(revision)).await {
                    Some(Ok(PeerAnswer::Compact(Ok(())))) => return Ok(()),
                    Some(Ok(PeerAnswer::NotLeader(leader))) => search.follow(leader),
                    _ => {}
                },
            }
        }
    }

    /// Persists the state and drops the log that it covers. The store does so by itself, by size.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn snapshot(&self) -> Result<(), Error> {
        self.check_alive()?;
        self.inner.consensus.snapshot(self.inner.kept_for_others).await
    }

    /// What a node remembers of this store outside of it: see [`super::StoreOptions::known`].
    pub fn known(&self) -> Known {
        // A state that came from a leader is here before the log that ends with it.
        let durable = self.inner.shared.durable.borrow().next.saturating_sub(1);
        Known { identity: self.inner.identity, reached: self.revision().0.min(durable) }
    }

    /// The store's directory.
    pub fn directory(&self) -> &std::path::Path {
        let log = &self.inner.shared.dir;
        log.parent().unwrap_or(log)
    }

    /// What nobody may miss: that state differs, or that history was changed.
    pub fn alarms(&self) -> Vec<String> {
        self.inner.log.alarms.texts()
    }

    /// Figures of now.
    pub fn stats(&self) -> Stats {
        let state = self.inner.state.read();
        let (history_changes, history_bytes) = state.history_size();
        let space = *self.inner.shared.space.lock();
        Stats {
            revision: state.applied().0,
            compacted: state.compacted().0,
            objects: state.count(&Scope::ALL).unwrap_or_default(),
            history_changes,
            history_bytes,
            log_bytes: space.bytes,
            term: self.inner.consensus.term(),
            leads: self.leads(),
            changing_voters: self.configurations().len() > 1,
            level: self.level(),
            alarms: self.alarms().len(),
            disk_full: space.full,
            sync: self.inner.shared.latency.lock().clone(),
            sync_recent_p99: self.sync_recent_p99(),
        }
    }

    /// The damage that ended the store, where that was it.
    pub fn damage(&self) -> Option<String> {
        match self.failure() {
            Some(Error::Damaged(what)) => Some(what),
            _ => None,
        }
    }

    /// Waits until the store can do nothing more, and says why. In a node the process ends then.
    pub async fn failed(&self) -> Error {
        let mut failed = self.inner.failed.subscribe();
        match failed.wait_for(Option::is_some).await {
            Ok(error) => error.clone().unwrap_or(Error::Unavailable),
            Err(_) => Error::Unavailable,
        }
    }

    /// The state machine, for tests of what raft asks of it.
    #[cfg(test)]
    pub(super) fn machine(&self) -> super::raft::machine::StateMachine {
        self.inner.consensus.machine().clone()
    }

    /// Stops; returns when the files are closed and the directory may be opened again. A leader with other voters hands over
    /// first, where that is possible: see [`Store::step_aside`].
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop_and_close())
    }

    async fn stop_and_close(&self) {
        self.step_aside().await;
        self.inner.fail(Error::Unavailable);
        for side in &self.inner.sides {
            side.close().await;
        }
        self.inner.consensus.stop().await;
        self.inner.consensus.machine().close().await;
        self.inner.log.finish().await;
        self.inner.writer.clone().wait().await;
    }
}

impl Inner {
    /// Tells everybody that the store has ended; the first cause stays.
    fn fail(&self, cause: Error) {
        super::watch::fail(&self.failed, (&self.applied, &self.wakes), cause);
    }
}

impl Drop for Inner {
    /// The last handle is gone: the compactor ends, then raft, then the writer, which releases the lock.
    fn drop(&mut self) {
        self.fail(Error::Unavailable);
    }
}
