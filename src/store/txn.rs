//! The one write operation: compare-and-swap puts and deletes, all or nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use shoal_model::{Epoch, ObjectKey, Revision};

/// A transaction. It commits as one log entry, whose index is the revision of every change in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// At most [`Txn::MAX_OPS`]; a key may appear once.
    pub ops: Vec<Op>,
    /// Refuses the transaction where a newer epoch of the actor has written.
    pub fence: Option<Fence>,
    /// Causal id of the request (0: none).
    pub cause: u64,
}

impl Txn {
    /// Bound on operations in one transaction.
    pub const MAX_OPS: usize = 128;

    /// Bytes of its keys and values.
    pub fn bytes(&self) -> usize {
        let key = |key: &ObjectKey| key.resource.len() + key.namespace.len() + key.name.len();
        self.ops.iter().map(|op| key(&op.key) + op.action.bytes()).sum()
    }

    /// A transaction of one operation.
    pub fn one(op: Op, cause: u64) -> Self {
        Self { ops: vec![op], fence: None, cause }
    }
}

/// One operation on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// The key.
    pub key: ObjectKey,
    /// What must be true of it.
    pub expect: Expect,
    /// What to do with it.
    pub action: OpAction,
}

/// A compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// Anything.
    Any,
    /// The key does not exist.
    Absent,
    /// The key's latest version is exactly this.
    Revision(Revision),
    /// The key exists, and its `metadata.deletionTimestamp` is not set; otherwise it may change as it likes. Only from feature
    /// level [`super::level::NOT_TERMINATING`] on.
    NotTerminating,
}

/// A swap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpAction {
    /// Writes a version. The state machine inserts the decimal digits of the new revision at byte `splice` of `value`:
    /// the caller leaves `"resourceVersion":""` there and points between the quotes.
    Put {
        /// The object's JSON, without its revision.
        value: Bytes,
        /// Where the revision's digits go, at most `value.len()`.
        splice: u32,
    },
    /// Removes the key. Removing an absent key is not a change.
    Delete,
    /// Only compares.
    Check,
    /// Adds to what the object counts in `status.used`, each name that `status.hard` limits. Where one would come to more than
    /// that, the transaction fails like a compare; who gives back always may. Any number of transactions can do so at once: none
    /// has to know what the others left. An absent key stays so. Only from feature level [`super::level::RESERVE`] on.
    Reserve(Vec<Reservation>),
    /// The same for a disruption budget: takes one of `status.disruptionsAllowed` and notes the pod in `status.disruptedPods`. Fails
    /// like a compare where none is left, the status is of an older generation, or the budget is absent. Only from feature level
    /// [`super::level::DISRUPT`] on.
    Disrupt(Disruption),
}

impl OpAction {
    /// Bytes of its values.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.len(),
            Self::Delete | Self::Check => 0,
            Self::Reserve(amounts) => amounts.iter().map(|one| one.name.len() + one.amount.len()).sum(),
            Self::Disrupt(one) => one.pod.len() + one.time.len(),
        }
    }
}

/// More or less of something that is limited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Of what, e.g. `requests.cpu`.
    pub name: String,
    /// A quantity, below zero where it is given back.
    pub amount: String,
}

/// An eviction that a budget is charged with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disruption {
    /// The pod's name.
    pub pod: String,
    /// When it was granted, as RFC 3339 has it.
    pub time: String,
}

impl Disruption {
    /// A budget with more evictions that its controller has not confirmed grants no further one, as in Kubernetes.
    pub const MAX_UNCONFIRMED: usize = 2000;
}

/// The right to write as a control actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The control actor's name.
    pub actor: String,
    /// Its epoch.
    pub epoch: Epoch,
}

/// What a committed transaction did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The log index, hence the revision of each change.
    pub revision: Revision,
}
