//! The replicated store: one raft log, one multi-version map, exact watches. Everything above uses [`Store`], a cheap
//! handle.
//!
//! Rooms: `txn` what can be asked, `record` what is kept, `watch` ordered changes, `log` the raft log in segments,
//! `writer` the one that writes it, `mvcc` the state machine's memory, `persisted` its directory, `table` its rows, `image` all of it
//! as bytes, `checked_file` small files, `raft` the openraft glue,
//! `compactor` compaction and snapshots, `backlog` the log beyond them, `open` starts it all, `handle` the public face, `mutant` planted faults,
//! `reads` gets and lists, `commit` the way of a write, `dedup` what keeps a repeated one from being done twice.
//!
//! `backup` all of it as a file. `level` what all replicas can do. `digest` what they made of the log, compared;
//! `alarms` what nobody may miss. `encryption` Secrets on the disk. `worker` the copy of a node that has no replica.
//! `side` resources that are kept off the log, `resource_store` one resource wherever it is.
//!
//! With other nodes: `quorum_contact` whether a quorum answers, `survey` where everybody's log ends, `recovery` a new
//! beginning with one of them, `cluster` who is in it, `answer` what they ask of this replica, `forward` what this one
//! asks of the leader, `rounds` one question for many readers, `pins` lists that are read in pages, `wakes` who is
//! woken by which change, `contacts` whom the leader has answered lately, `election_timer` elections and news that got
//! lost, `hand_over` leaders that go, `history` leaders whose log says otherwise, `lineage` which cluster that is,
//! `disk_health` who of the voters has a healthy one. `witness` lets the simulator look on.
//! `heartbeat` sends the leader's heartbeats. `background` supervises the long-lived tasks.
//! `delta` encodes similar objects compactly in memory. `history_marks` tracks the age of the history.

pub mod alarms;
mod answer;
mod background;
mod backlog;
pub mod backup;
pub mod checked_file;
mod cluster;
mod commit;
mod compactor;
pub mod contacts;
pub mod dedup;
mod deferred_wake;
mod delta;
pub mod digest;
pub mod disk_health;
mod election_timer;
mod encryption;
mod forward;
mod hand_over;
pub mod handle;
mod heartbeat;
mod history;
mod history_marks;
pub mod image;
pub mod level;
pub mod lineage;
pub mod log;
pub mod mutant;
pub mod mvcc;
mod open;
pub mod persisted;
mod pins;
mod proposals;
mod quorum_contact;
pub mod raft;
mod reads;
pub mod record;
pub mod recovery;
mod resource_store;
mod rounds;
pub mod side;
pub mod stats;
mod survey;
pub mod table;
#[cfg(test)]
mod tests;
pub mod txn;
mod wakes;
pub mod watch;
pub mod witness;
pub mod worker;
mod writer;

pub use handle::Store;
pub use history::Overtaken;
pub use log::owner::Known;
pub use mvcc::CollectionVersion;
pub use open::{Driver, Role, StoreOptions};
pub use quorum_contact::{Freshness, LOST_AFTER, Lost, Silence};
pub use raft::peers::{Alone, PeerAnswer, PeerRequest, Peers};
pub use raft::{FIRST_VOTER, Peer, Replica, ReplicaRole};
pub use reads::VersionReader;
pub use record::{Change, ChangeKind, Record, RecordHandle};
pub use resource_store::ResourceStore;
pub use stats::Stats;
pub use survey::{Answered, ReplicaSurvey};
pub use txn::{Committed, Disruption, Expect, Fence, Op, OpAction, Reservation, Txn};
pub use watch::Watch;
pub use worker::{CopyUpdate, WORKER};

use shoal_model::{ObjectKey, Revision};

/// Why the store did not do what it was asked. Each variant says what happened to state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum Error {
    /// A compare failed; nothing was written. `actual` is the key's revision now, `None` where it does not exist.
    #[error("{key} is not at the expected revision")]
    Conflict {
        /// The first key whose expectation failed.
        key: ObjectKey,
        /// Its revision now.
        actual: Option<Revision>,
    },
    /// The fence is stale; nothing was written.
    #[error("the writer's epoch is stale")]
    Fenced,
    /// The asked revision has been compacted; the oldest that can be asked is given.
    #[error("revision has been compacted; the oldest retained is {oldest}")]
    Compacted {
        /// Oldest revision that reads and watches may start from.
        oldest: Revision,
    },
    /// The asked revision has not been made yet.
    #[error("revision is in the future; the newest is {newest}")]
    Future {
        /// Newest revision.
        newest: Revision,
    },
    /// The write queue is full; nothing was written. Ask again later.
    #[error("the store is busy")]
    Busy,
    /// The transaction cannot be: too many or too large operations, a key twice or too long, a splice outside its value. Nothing was
    /// written.
    #[error("the transaction is invalid")]
    Invalid,
    /// Another process has the data directory open. The text says which; nothing was changed.
    #[error("{0}")]
    Locked(String),
    /// The data directory belongs to another replica. The text says which; nothing was changed.
    #[error("{0}")]
    Foreign(String),
    /// Only the leader can do that; nothing was done.
    #[error("this node is not the leader")]
    NotLeader {
        /// The node that leads, where known.
        leader: Option<String>,
    },
    /// The disk refused; whether the write will survive is unknown until the next start.
    #[error("the store's disk failed")]
    Disk,
    /// There is room for reads and deletes only; nothing was written.
    #[error("the disk is full")]
    DiskFull,
    /// The store has stopped, or no leader answered in time; whether the write was made is unknown.
    #[error("the store is unavailable")]
    Unavailable,
    /// A file is damaged. The text names the file and what to do; nothing was changed.
    #[error("corrupt data: {0}")]
    Damaged(String),
    /// The directory has no store, an empty one or another one than this replica had. The text says what to do; nothing was
    /// changed.
    #[error("{0}")]
    Missing(String),
    /// The store is older than it once was: a copy was put back. The text says what to do; nothing was changed.
    #[error("{0}")]
    Older(String),
    /// The cluster uses what only newer releases can. The text says what to do; nothing was changed.
    #[error("{0}")]
    Newer(String),
    /// Too few voters are reachable to lead. Nothing was written, unless `unknown` says that it may have been.
    #[error(
        "no quorum: {reachable} of {voters} voters are reachable from this node and none is the leader; {}",
        if *.unknown { "the outcome of the write is unknown" } else { "nothing was written" }
    )]
    NoQuorum {
        /// Voters that answer.
        reachable: u32,
        /// Voters that there are.
        voters: u32,
        /// Whether the write was under way already.
        unknown: bool,
    },
    /// A change of voters was refused; nothing was changed.
    #[error(
        "the change would leave no live majority of voters (down: {}); start these nodes, or remove them first",
        down.join(", ")
    )]
    NoLiveMajority {
        /// The nodes whose replicas did not respond.
        down: Vec<String>,
    },
}

/// What damage asks of an operator. Never to put a copy back: it would vote with what it has forgotten.
const NO_COPIES: &str = "In a cluster with other voters, the node copies the store from them automatically; if this is the only \
     voter, run `shoal recover` on a standby, which keeps the newest writes, or else restore a backup: see docs/operate/disaster-recovery.md";

/// Damage to the state at `path`.
fn damaged(path: &std::path::Path, what: &str) -> Error {
    Error::Damaged(format!("{}: {what}. Nothing was changed. {NO_COPIES}", path.display()))
}

/// What an error of the disk means for the store.
fn disk_error(error: &std::io::Error) -> Error {
    tracing::warn!(%error, "a disk operation of the store failed");
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Error::DiskFull,
        _ => Error::Disk,
    }
}
