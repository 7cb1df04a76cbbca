//! The openraft glue. Nothing above `store` names openraft; what another consensus would have to give is [`Consensus`].
//!
//! `log_store` the log as openraft wants it, `machine` the state machine, `peers` the door for the mesh, `link` openraft's
//! way through it, `match_index` what others hold already, `transfer` snapshots in chunks, `members` who is in the cluster, `leads` the news of leaders,
//! `confirm` reads that another voter asks for, `delays` measured delays that extend timeouts, `retention` entries retained
//! for snapshot transfers, `runtime` the async runtime of openraft.
//!
//! openraft 0.9 waits for each append before it takes the next, which would mean one sync per commit. An append is therefore
//! reported at once, and what openraft takes for committed is told to nobody before this node's disk holds it:
//! - the *state machine* waits until an entry is durable before it applies and answers;
//! - a leader's messages wait until the entry that they call committed is durable here (`link`);
//! - a follower acknowledges entries and votes when they are durable (`Store::answer`, `log_store`);
//! - a leader that starts again asks for a new term, so that a lost entry's place is never filled twice in one term;
//! - a change of members is reported when it is durable.
//!
//! `docs/internals/store.md` says why that is safe.

pub mod confirm;
pub mod delays;
mod leads;
pub mod link;
pub mod log_store;
pub mod machine;
mod match_index;
mod members;
pub mod peers;
mod retention;
mod runtime;
pub mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::RaftError;
use serde::{Deserialize, Serialize};

pub use self::leads::{Lead, Leads};
use self::link::{Network, Wire};
use self::log_store::LogStore;
use self::machine::StateMachine;
pub use self::members::{Replica, ReplicaRole};
use super::dedup::TxnId;
use super::lineage::Lineage;
use super::mvcc::Refusal;
use super::{Error, Txn};
use shoal_fault::fault;
use shoal_model::Revision;

/// What a log entry asks of the state machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LogCommand {
    /// Apply a transaction. Older logs have it; what is written now has a ticket.
    Txn(Txn),
    /// Forget history up to a revision.
    Compact(Revision),
    /// Apply a transaction, unless the ticket shows that it was applied before.
    Once(TxnId, Txn),
    /// From here on every replica can do what this feature level names.
    Level(u32),
}

/// What the state machine made of it: the revision that did it, which for a repeat is not the entry's own.
pub type ApplyResult = Result<Revision, Refusal>;

/// What raft remembers of a replica beside its number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node's name.
    pub node: String,
    /// The cluster that it was noted in: the latest of a membership is the cluster's.
    #[serde(default)]
    pub recovery: Lineage,
}

impl Peer {
    /// The replica on `node`, of whichever cluster.
    pub fn on(node: &str) -> Self {
        Self { node: node.to_owned(), recovery: Lineage::default() }
    }
}

openraft::declare_raft_types!(
    /// The types that openraft is used with.
    pub Types:
        D = LogCommand,
        R = ApplyResult,
        NodeId = u64,
        Node = Peer,
        Entry = openraft::Entry<Types>,
        SnapshotData = transfer::SnapshotState,
        AsyncRuntime = runtime::RaftRuntime,
        Responder = openraft::impls::OneshotResponder<Types>,
);

/// Raft's name for a log entry.
pub type LogId = openraft::LogId<u64>;
/// Raft's storage error.
pub type StorageError = openraft::StorageError<u64>;

/// The revision that an entry makes: its index.
#[fault("reuse-revision-after-restart",
    if (41..id.index).contains(&super::mutant::last_before_start()) { return Revision(id.index - 40) })]
pub(crate) fn revision_of(id: &LogId) -> Revision {
    Revision(id.index)
}

/// Number of the first voter of a cluster.
pub const FIRST_VOTER: u64 = 1;

/// Bound on the way of entries to another replica and back. openraft knows one setting for this and for heartbeats, which
/// the store sends itself.
const APPEND_WITHIN: Duration = Duration::from_secs(5);
/// How long a voter that has heard from its leader refuses to vote for another.
pub const LEASE: Duration = Duration::from_millis(300);
/// Entries in one message, at most; `log_store` bounds their bytes.
const MESSAGE_ENTRIES: u64 = 4096;
/// Bound on openraft's taking note of a state that is already on disk.
const NOTE_WITHIN: Duration = Duration::from_secs(10);
/// For a snapshot transfer the leader retains at most this many times the usual log: 256 MiB by default.
const TRANSFER_RETENTION_FACTOR: u64 = 16;

/// The replicated log as the store uses it.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct Consensus {
    raft: openraft::Raft<Types>,
    machine: StateMachine,
    wire: Arc<Wire>,
    id: u64,
}

fn config() -> openraft::Config {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "shoal".into(),
        // The store has its own timers: a single voter needs none, an idle node wakes for nothing.
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        heartbeat_interval: millis(APPEND_WITHIN),
        // openraft derives the vote timeout from the first, which `runtime` replaces, and the lease from the second.
        election_timeout_min: millis(runtime::ELECTION_TIMEOUT_MIN),
        election_timeout_max: millis(LEASE),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // The store says what may go.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: MESSAGE_ENTRIES,
        ..openraft::Config::default()
    }
}

impl Consensus {
    /// Starts as replica `id`. Where there is nothing yet, `found` makes a cluster of one; otherwise it waits for a leader to
    /// add it. The only voter leads when this returns.
    pub async fn start(
        (id, node): (u64, &str),
        found: bool,
        log: LogStore,
        machine: StateMachine,
        wire: Arc<Wire>,
    ) -> Result<Self, Error> {
        let raft = openraft::Raft::new(id, Arc::new(config()), Network(wire.clone()), log, machine.clone()).await;
        let raft = raft.map_err(|_| Error::Disk)?;
        let this = Self { raft, machine, wire, id };
        let known = this.raft.is_initialized().await.map_err(|_| Error::Unavailable)?;
        this.wire.log.saw(this.raft.metrics().borrow().membership_config.membership());
        if !known && found {
            let members = BTreeMap::from([(id, Peer::on(node))]);
            this.raft.initialize(members).await.map_err(|_| Error::Unavailable)?;
            this.lead().await?;
        } else if this.is_only_voter() {
            this.elect().await;
            this.lead().await?;
        }
        Ok(this)
    }

    /// This replica's number.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The state machine.
    pub fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// What the links share.
    pub fn wire(&self) -> &Arc<Wire> {
        &self.wire
    }

    /// openraft, for what other replicas ask of it.
    pub fn raft(&self) -> &openraft::Raft<Types> {
        &self.raft
    }

    async fn lead(&self) -> Result<(), Error> {
        let (wait, id) = (self.raft.wait(None), self.id);
        wait.metrics(|metrics| metrics.current_leader == Some(id), "leads").await.map_err(|_| Error::Disk)?;
        // Everything of former terms is committed and applied once this returns.
        self.raft.ensure_linearizable().await.map(drop).map_err(|_| Error::Disk)
    }

    /// Stands for election, now.
    pub async fn elect(&self) {
        let _ = self.raft.trigger().elect().await;
    }

    /// Tells everybody who is up to date what is committed.
    pub async fn remind(&self) {
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// Replicates `command`; gives its revision and what the state machine made of it.
    ///
    /// It may never return where the lead is lost: see [`Self::while_leading`].
    ///
    /// # Errors
    /// [`Error::NotLeader`] where this node does not lead, or no longer: it may have been done; [`Error::Unavailable`] where
    /// the consensus has ended.
    pub async fn propose(&self, command: LogCommand) -> Result<(Revision, ApplyResult), Error> {
        match self.raft.client_write(command).await {
            Ok(response) => Ok((revision_of(&response.log_id), response.data)),
            Err(RaftError::APIError(_)) => Err(Error::NotLeader { leader: None }),
            Err(RaftError::Fatal(_)) => Err(Error::Unavailable),
        }
    }

    /// Index of the last entry, once everything that was proposed before this call has one.
    pub async fn last_proposed(&self) -> Option<u64> {
        // openraft takes its messages in order.
        self.raft.with_raft_state(|_| ()).await.ok()?;
        self.wire.log.last().map(|last| last.index)
    }

    /// Waits until everything acknowledged anywhere before this call is applied here, the leader.
    pub async fn read_index(&self) -> Result<(), Error> {
        self.raft.ensure_linearizable().await.map(drop).map_err(|_| Error::Unavailable)
    }

    /// Persists the state machine, then lets raft drop the log that it covers, but for `keep` bytes where there are others
    /// who may want them. More is retained for a snapshot transfer, unless `keep` is zero or the disk is full.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Disk`], which leave everything as it was.
    pub async fn snapshot(&self, keep: u64) -> Result<(), Error> {
        let last = self.machine.prepare().await?;
        self.raft.trigger().snapshot().await.map_err(|_| Error::Unavailable)?;
        let Some(last) = last else { return Ok(()) };
        let wait = self.raft.wait(Some(NOTE_WITHIN));
        let noted = wait.metrics(|metrics| metrics.snapshot >= Some(last), "noted").await;
        noted.map_err(|_| Error::Unavailable)?;
        let keep = if self.members().len() > 1 { keep } else { 0 };
        let most = if self.wire.log.is_full() { keep } else { keep.saturating_mul(TRANSFER_RETENTION_FACTOR) };
        let (wanted, floor) = (self.wire.log.droppable(last.index, keep), self.wire.log.droppable(last.index, most));
        let upto = self.wire.retention.limit(wanted, floor, tokio::time::Instant::now());
        self.raft.trigger().purge_log(upto).await.map_err(|_| Error::Unavailable)
    }

    /// Drops the persisted log up to `expired`, except for `keep` bytes and the entries that a snapshot transfer needs.
    pub async fn purge_expired(&self, expired: Revision, keep: u64) {
        let Some(last) = self.machine.last() else { return };
        let wanted = self.wire.log.droppable(last.index, keep).min(expired.0);
        let upto = self.wire.retention.limit(wanted, 0, tokio::time::Instant::now());
        // openraft purges no further than its last snapshot.
        let _ = self.raft.trigger().purge_log(upto).await;
    }

    /// Index up to which the log has been dropped.
    pub fn purged(&self) -> Option<u64> {
        self.raft.metrics().borrow().purged.map(|purged| purged.index)
    }

    /// Current term, for `shoal status`.
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow().current_term
    }

    /// Waits until the consensus has ended, for whatever reason.
    pub async fn ended(&self) {
        // Raft's core has the sender. These metrics change rarely; the others would wake this with every entry.
        let mut metrics = self.raft.server_metrics();
        while metrics.changed().await.is_ok() {}
    }

    /// Stops taking part.
    pub async fn stop(&self) {
        let _ = self.raft.shutdown().await;
    }
}
