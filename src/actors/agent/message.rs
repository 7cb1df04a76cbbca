//! The messages of the agent actor.

use std::collections::BTreeSet;
use std::sync::Arc;

use ractor::{ActorRef, RpcReplyPort};

use super::pod::message::PodMessage;
use shoal_kube::object::Object;
use shoal_plan::cluster::pressure::Scarcity;
use shoal_store::watch::Batch;

/// A pod of this node and its supervisor.
pub type Supervised = (Arc<Object>, ActorRef<PodMessage>);

/// A message to the agent.
pub enum Message {
    /// Every pod there is; sent at start and wherever the stream of changes was interrupted. Answered when taken in, so
    /// that the follower never runs ahead.
    Listed(Vec<Arc<Object>>, RpcReplyPort<()>),
    /// Changes after that, in order.
    Changed(Batch, RpcReplyPort<()>),
    /// Start a pod's supervisor again.
    Revive(String),
    /// The static pods have changed.
    StaticPods,
    /// Compare the node object with the node.
    SyncNode,
    /// What is scarce on the node.
    Scarce(Scarcity),
    /// Asks for the pods that are supervised.
    Supervised(RpcReplyPort<Vec<Supervised>>),
    /// Look for what no pod accounts for.
    Sweep,
    /// The local store has everything that the cluster had committed when the agent started.
    Confirmed,
    /// Judge the pods that must not run twice.
    Judge,
    /// Pod uids of all that is on the node.
    Present(BTreeSet<String>),
    /// No container of the orphaned pod with this UID is left.
    OrphanStopped(String),
}
