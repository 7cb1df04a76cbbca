//! What replicas ask of each other's side stores, and the way of a write to the orderer.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::copy::{AgeMark, ChangeBatch, SideEntry};
use super::{PATIENCE, SideStore};
use crate::forward::ForwardTarget;
use crate::raft::Peer;
use crate::raft::peers::{PeerAnswer, PeerRequest, never_arrived};
use crate::{Committed, Error, Txn};
use shoal_model::{ObjectKey, Revision};

/// After so long [`SideRequest::Wait`] is answered although nothing has changed.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(25);

/// What one replica asks of another's side store. Nodes that have no replica are answered nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SideRequest {
    /// A write, for the orderer.
    Commit(Txn),
    /// Which revision the copy is at.
    Revision,
    /// The same, for the orderer, once it is another one than this.
    Wait(Revision),
    /// What has changed.
    Changes {
        /// Since this revision.
        after: Revision,
        /// Whether only the orderer's answer will do.
        ordered: bool,
    },
    /// A part of a whole copy.
    Page {
        /// As of this revision.
        at: Revision,
        /// The objects after this one.
        after: Option<ObjectKey>,
    },
}

/// The answer to a [`SideRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SideAnswer {
    /// To `Commit`; who has both revisions sees why it is so.
    Commit {
        /// What became of it.
        result: Result<Committed, Error>,
        /// The side store's revision then.
        revision: Revision,
        /// That of the log.
        logged: Revision,
    },
    /// To `Revision` and `Wait`.
    Revision(Revision),
    /// To `Changes`.
    Changes(ChangeBatch),
    /// To `Changes`, where the revision is not in the history here: a whole copy is needed.
    Whole {
        /// As of this revision.
        at: Revision,
        /// How old its objects are.
        marks: Vec<AgeMark>,
    },
    /// To `Page`; empty behind the last object.
    Page(Vec<SideEntry>),
}

impl SideRequest {
    /// Whether it or its answer may be large.
    pub(crate) fn is_bulk(&self, large_write: usize) -> bool {
        match self {
            Self::Commit(txn) => txn.bytes() > large_write,
            Self::Changes { .. } | Self::Page { .. } => true,
            Self::Revision | Self::Wait(_) => false,
        }
    }
}

impl SideStore {
    /// Commits `txn`, which changes one object of this store and may check others of the log. Reads here see it afterwards.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Unavailable`] within [`PATIENCE`], where it may have been done.
    pub async fn commit(&self, txn: Txn) -> Result<Committed, Error> {
        timeout_at(Instant::now() + PATIENCE, self.commit_at_orderer(txn)).await.map_err(|_| Error::Unavailable)?
    }

    async fn commit_at_orderer(&self, txn: Txn) -> Result<Committed, Error> {
        let mut search = self.forward.search();
        // Whether an earlier attempt may have been done. Another one compares again, so that it cannot be done twice.
        let mut unsure = false;
        let result = loop {
            let node = match search.next().await? {
                ForwardTarget::Here => break self.commit_here(txn).await,
                ForwardTarget::Node(node) => node,
            };
            match search.call(&node, self.request(SideRequest::Commit(txn.clone()))).await {
                Some(Ok(PeerAnswer::Side(SideAnswer::Commit { result, revision, logged }))) => {
                    break self.see(result, revision, logged).await;
                }
                Some(Ok(PeerAnswer::NotLeader(leader))) => search.follow(leader),
                Some(Err(error)) if never_arrived(&error) => {}
                _ => unsure = true,
            }
        };
        result.map_err(|error| if unsure { Error::Unavailable } else { error })
    }

    /// Gives the orderer's answer once this replica shows why it is so: whoever was refused reads again.
    async fn see(
        &self,
        result: Result<Committed, Error>,
        revision: Revision,
        logged: Revision,
    ) -> Result<Committed, Error> {
        match &result {
            Err(Error::Conflict { key, .. }) if !key.is(self.retention.resource) => {
                let _ = self.machine().revision().subscribe().wait_for(|applied| *applied >= logged).await;
            }
            Ok(_) | Err(Error::Conflict { .. }) if self.revision() < revision => self.catch_up_soon().await?,
            _ => {}
        }
        result
    }

    /// Answers another replica.
    pub async fn answer(&self, request: SideRequest) -> PeerAnswer {
        let ordered = matches!(
            request,
            SideRequest::Commit(_) | SideRequest::Wait(_) | SideRequest::Changes { ordered: true, .. }
        );
        if ordered && !self.forward.serves() {
            return PeerAnswer::NotLeader(self.forward.leader().filter(|leader| *leader != self.forward.node));
        }
        tokio::select! {
            biased;
            () = self.ended() => PeerAnswer::Failed,
            answer = self.carry_out(request, ordered) => answer.map_or(PeerAnswer::Failed, PeerAnswer::Side),
        }
    }

    async fn carry_out(&self, request: SideRequest, ordered: bool) -> Result<SideAnswer, Error> {
        if ordered && !matches!(request, SideRequest::Commit(_)) {
            self.catch_up().await?;
        } else if !ordered {
            let mut loaded = self.loaded.subscribe();
            timeout(PATIENCE, loaded.wait_for(|loaded| *loaded)).await.map(drop).map_err(|_| Error::Unavailable)?;
        }
        Ok(match request {
            SideRequest::Commit(txn) => {
                let (result, revision) = (self.commit_here(txn).await, self.revision());
                SideAnswer::Commit { result, revision, logged: self.logged.read().applied() }
            }
            SideRequest::Revision => SideAnswer::Revision(self.revision()),
            SideRequest::Wait(known) => {
                let _ = timeout(LONGEST_WAIT, self.moves_from(known)).await;
                SideAnswer::Revision(self.revision())
            }
            SideRequest::Changes { after, .. } => {
                let copy = self.copy.lock();
                let whole = || SideAnswer::Whole { at: copy.revision(), marks: copy.head.marks.clone() };
                copy.changes(after).map_or_else(whole, SideAnswer::Changes)
            }
            SideRequest::Page { at, after } => {
                let read = self.copy.lock().page(at, after.as_ref())?;
                SideAnswer::Page(self.machine().blocking(read).await?)
            }
        })
    }

    /// Asks the replica on `node`.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Unavailable`] where no answer came `within` that time.
    pub(super) async fn ask(&self, node: &str, request: SideRequest, within: Duration) -> Result<SideAnswer, Error> {
        let (peers, target) = (&self.forward.consensus.wire().peers, Peer::on(node));
        match timeout(within, peers.call(&target, self.request(request))).await {
            Ok(Ok(PeerAnswer::Side(answer))) => Ok(answer),
            Ok(Ok(PeerAnswer::NotLeader(leader))) => Err(Error::NotLeader { leader }),
            _ => Err(Error::Unavailable),
        }
    }

    fn request(&self, request: SideRequest) -> PeerRequest {
        PeerRequest::Side { resource: self.retention.resource.into(), request }
    }
}
