//! The leader's work for a side store: it begins with the newest copy that it finds, gives out revisions, and removes what is
//! too old, too much, or in a namespace that goes.
//!
//! Each entry of the log stands for [`STRIDE`] revisions, and a leader gives out only those of entries that it made and that
//! are committed. So no revision is given out twice, whatever was lost, and a later leader's are greater.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::copy::{SideCopy, put};
use super::requests::{SideAnswer, SideRequest};
use super::usage::{NamespaceUsage, eviction_order};
use super::{PATIENCE, SideStore};
use crate::commit::{can_be_stored, weigh};
use crate::handle::TXN_BYTES;
use crate::mvcc::Refusal;
use crate::raft::{LogCommand, ReplicaRole};
use crate::{ChangeKind, Committed, Error, Expect, Op, OpAction, Txn, Watch};
use shoal_fault::fault;
use shoal_model::{ObjectKey, ResourceId, Revision, Scope};

const NAMESPACES: ResourceId = ResourceId::new("", "namespaces");
/// Revisions for each entry of the log.
const STRIDE: u64 = 1_000_000;
/// How long the other replicas are waited for once a majority of the voters has said what it has.
const STRAGGLERS: Duration = Duration::from_millis(50);
/// Replicas that are tried for a newer copy before this one goes on with its own.
const SOURCES: usize = 3;
/// Beyond its size by this part of it the store takes no more; when it is trimmed, this part is made free.
const SLACK: u64 = 8;
/// Bytes that are removed at a time, and the pause after them, in which replicas and watchers follow.
const REMOVED: (u64, Duration) = (128 << 10, Duration::from_millis(5));
/// Least time between two looks at age and size.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Longest sleep before expiry: the clock may be set.
const LONGEST_SLEEP: Duration = Duration::from_mins(10);

impl SideStore {
    /// Orders until that fails.
    pub(super) async fn order(self: &Arc<Self>) -> Result<(), Error> {
        self.gather().await?;
        self.begin().await?;
        tokio::select! {
            biased;
            ended = self.carry_over() => ended,
            ended = self.follow_namespaces() => ended,
            ended = self.keep_bounds() => ended,
        }
    }

    /// Where this node orders: the first revision that it may not give out.
    pub(super) fn orders(&self) -> Option<Revision> {
        let began = (*self.leadership.lock())?;
        let last = self.machine().last().filter(|last| last.leader_id == began.leader_id)?;
        self.forward.consensus.leads().then(|| Revision((last.index + 1).saturating_mul(STRIDE)))
    }

    /// See [`Self::commit`].
    pub(super) async fn commit_here(&self, txn: Txn) -> Result<Committed, Error> {
        if !can_be_stored(&txn) || weigh(&txn) > TXN_BYTES {
            return Err(Error::Invalid);
        }
        let (own, checks): (Vec<_>, Vec<_>) = txn.ops.into_iter().partition(|op| op.key.is(self.retention.resource));
        let Ok([op]) = <[Op; 1]>::try_from(own) else { return Err(Error::Invalid) };
        let puts = matches!(op.action, OpAction::Put { .. });
        if !(puts || op.action == OpAction::Delete) || checks.iter().any(|op| op.action != OpAction::Check) {
            return Err(Error::Invalid);
        }
        self.catch_up_soon().await?;
        // Locked before the checks: whoever empties a namespace that has begun to go finds this object, or it is refused.
        let mut copy = self.copy.lock();
        self.logged.read().check(&Txn { ops: checks, fence: txn.fence, cause: txn.cause }).map_err(refused)?;
        if puts && copy.bytes() > self.retention.max_bytes.saturating_add(self.retention.max_bytes / SLACK) {
            return Err(Error::Busy);
        }
        self.write(&mut copy, op, txn.cause)?.map(|revision| Committed { revision }).map_err(refused)
    }

    /// An error where this node may not give out the next revision.
    fn write(&self, copy: &mut SideCopy, op: Op, cause: u64) -> Result<Result<Revision, Refusal>, Error> {
        if self.orders().is_none_or(|limit| copy.revision().0 + 1 >= limit.0) {
            return Err(Error::Unavailable);
        }
        Ok(copy.write(op, cause, self.clock.now(), self.retention.keep))
    }

    /// Takes the newest copy that a replica has: this one may be behind, or empty.
    async fn gather(&self) -> Result<(), Error> {
        let mut copies = self.survey().await?;
        // A copy of revisions that nobody can have given out is nobody's.
        let limit = self.forward.consensus.last_proposed().await.map_or(0, |last| (last + 1).saturating_mul(STRIDE));
        if self.revision().0 >= limit {
            self.discard(&Error::Foreign("the side store is newer than the Raft log".into()));
        }
        copies.retain(|(revision, _)| revision.0 < limit);
        copies.sort_unstable();
        for (revision, node) in copies.iter().rev().take(SOURCES) {
            if *revision > self.revision() && self.pull(node, false).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// What the other replicas have. A majority of the voters must say; who has nothing itself waits longer for the rest.
    async fn survey(&self) -> Result<Vec<(Revision, String)>, Error> {
        let consensus = &self.forward.consensus;
        let others = consensus.members().into_iter().filter(|replica| replica.raft_id != consensus.id());
        let ask = |replica: crate::Replica| async move {
            (self.ask(&replica.node, SideRequest::Revision, PATIENCE).await, replica)
        };
        let mut answers: FuturesUnordered<_> = others.map(ask).collect();
        let mut needed = consensus.other_voters().len().div_ceil(2);
        let (mut copies, mut until) = (Vec::new(), Instant::now() + PATIENCE);
        loop {
            if needed == 0 && (self.revision() > Revision(0) || copies.iter().any(|(at, _)| *at > Revision(0))) {
                until = until.min(Instant::now() + STRAGGLERS);
            }
            let Ok(Some((answer, replica))) = timeout_at(until, answers.next()).await else { break };
            if let Ok(SideAnswer::Revision(revision)) = answer {
                needed = needed.saturating_sub(usize::from(replica.standing != ReplicaRole::Learner));
                copies.push((revision, replica.node));
            }
        }
        if needed == 0 { Ok(copies) } else { Err(Error::Unavailable) }
    }

    /// Goes on at the revisions of an entry of this leadership.
    #[fault("reuse-event-revisions", last.index.saturating_mul(STRIDE) => 0_u64)]
    async fn begin(&self) -> Result<(), Error> {
        let consensus = &self.forward.consensus;
        timeout(PATIENCE, consensus.read_index()).await.map_err(|_| Error::Unavailable)??;
        let last = self.machine().last().filter(|last| last.leader_id.node_id == consensus.id());
        let last = last.ok_or(Error::Unavailable)?;
        let mut copy = self.copy.lock();
        let first = Revision(last.index.saturating_mul(STRIDE).max(copy.highest().0 + 1));
        if first.0 / STRIDE > last.index {
            return Err(Error::Unavailable);
        }
        copy.skip_to(first);
        *self.leadership.lock() = Some(last);
        self.meet(*self.asked.borrow());
        Ok(())
    }

    /// Moves the objects here that the log has from before the feature level.
    async fn carry_over(self: &Arc<Self>) -> Result<(), Error> {
        let scope = Scope::resource(self.retention.resource, None);
        let mut logged = self.watch_logged(self.retention.resource);
        loop {
            let page = self.logged.read().select(&scope, None, None, Txn::MAX_OPS)?;
            let records = page.read()?.records;
            if records.is_empty() {
                logged.next().await?;
                continue;
            }
            for record in records.iter().filter(|record| self.stays(&record.key.namespace)) {
                // What is here already is newer, or was moved by a leader that did not finish.
                let op = Op { key: record.key.clone(), expect: Expect::Absent, action: put(record) };
                let _ = self.write(&mut self.copy.lock(), op, 0)?;
            }
            let _ = self.flush().await;
            let delete = |key: &ObjectKey| Op { key: key.clone(), expect: Expect::Any, action: OpAction::Delete };
            let ops = records.iter().map(|record| delete(&record.key)).collect();
            let _ = self.forward.consensus.propose(LogCommand::Txn(Txn { ops, ..Txn::default() })).await?;
        }
    }

    /// Removes the objects of each namespace that goes or is gone.
    async fn follow_namespaces(&self) -> Result<(), Error> {
        let mut namespaces = self.watch_logged(NAMESPACES);
        let (mut orphans, mut stays) = (self.copy.lock().versions(&Scope::ALL), BTreeMap::new());
        orphans.retain(|(_, key)| !*stays.entry(key.namespace.clone()).or_insert_with(|| self.stays(&key.namespace)));
        self.remove(orphans, |_| Some(Expect::Any)).await?;
        loop {
            for change in namespaces.next().await?.changes {
                if change.kind == ChangeKind::Deleted || change.record.is_terminating() {
                    let scope = Scope::resource(self.retention.resource, Some(&change.record.key.name));
                    let contents = self.copy.lock().versions(&scope);
                    self.remove(contents, |_| Some(Expect::Any)).await?;
                }
            }
        }
    }

    /// Removes what is too old or too much, and gets more revisions in time. Sleeps while nothing changes or expires.
    async fn keep_bounds(&self) -> Result<(), Error> {
        loop {
            let known = self.revision();
            let (expired, next) = self.copy.lock().expiry(self.clock.now(), self.retention.keep);
            if let Some(before) = expired {
                let mut oldest = self.copy.lock().versions(&Scope::ALL);
                oldest.sort_unstable();
                self.remove(oldest, |at| (at < before).then_some(Expect::Revision(at))).await?;
                self.copy.lock().expired(before);
            }
            self.evict().await?;
            if self.orders().ok_or(Error::Unavailable)?.0 < known.0.saturating_add(STRIDE / 2) {
                // An entry that changes nothing.
                let _ = self.forward.consensus.propose(LogCommand::Compact(Revision(0))).await?;
            }
            sleep(LOOK_EVERY).await;
            let due = next.map_or(LONGEST_SLEEP, |next| next.min(LONGEST_SLEEP));
            let _ = timeout(due, self.moves_from(known)).await;
        }
    }

    /// If the store is over its size limit, deletes the oldest objects of the largest namespaces until 1/[`SLACK`] is free.
    async fn evict(&self) -> Result<(), Error> {
        let max_bytes = self.retention.max_bytes;
        if self.copy.lock().bytes() <= max_bytes {
            return Ok(());
        }
        let uncounted = self.copy.lock().begin_recount();
        if let Some(page) = uncounted {
            let base = self.machine().blocking(move || NamespaceUsage::count(page.records())).await?;
            self.copy.lock().usage.complete(base);
        }
        let objects = self.copy.lock().versions(&Scope::ALL);
        let victims = eviction_order(objects, |namespace| self.copy.lock().usage.bytes(namespace));
        let target = max_bytes - max_bytes / SLACK;
        self.remove(victims, |at| (self.copy.lock().bytes() > target).then_some(Expect::Revision(at))).await
    }

    /// Removes objects in turn, for as long as `expect` says what must be true of the next.
    async fn remove(
        &self,
        objects: impl IntoIterator<Item = (Revision, ObjectKey)>,
        expect: impl Fn(Revision) -> Option<Expect>,
    ) -> Result<(), Error> {
        let mut freed = 0;
        for (written, key) in objects {
            let Some(expect) = expect(written) else { break };
            {
                let mut copy = self.copy.lock();
                let before = copy.bytes();
                let _ = self.write(&mut copy, Op { key, expect, action: OpAction::Delete }, 0)?;
                freed += before.saturating_sub(copy.bytes());
            }
            if freed >= REMOVED.0 {
                freed = 0;
                sleep(REMOVED.1).await;
            }
        }
        Ok(())
    }

    /// Whether a namespace exists and is not being deleted; objects that are in none stay too.
    fn stays(&self, namespace: &str) -> bool {
        let found = self.logged.read().get(&ObjectKey::new(NAMESPACES, "", namespace));
        namespace.is_empty() || found.is_some_and(|namespace| !namespace.is_terminating())
    }

    /// The changes of a resource in the log, from now on.
    fn watch_logged(&self, resource: ResourceId) -> Watch {
        let news = self.machine().wakes().subscribe(&resource.into());
        let from = self.logged.read().applied();
        Watch::new(Scope::resource(resource, None), from, self.logged.clone(), news, self.failed.subscribe())
    }
}

fn refused(refusal: Refusal) -> Error {
    match refusal {
        Refusal::Conflict { key, actual } => Error::Conflict { key, actual },
        Refusal::Fenced => Error::Fenced,
        Refusal::Invalid | Refusal::Forgotten => Error::Invalid,
    }
}
