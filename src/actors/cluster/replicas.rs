//! The store's door to its replicas on other nodes: calls of the mesh.
//!
//! Three protocols of the same messages, so that elections do not wait behind writes, nor these behind snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::senders;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{ActorRouter, Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_store::Store;
use shoal_store::raft::Peer;
use shoal_store::raft::peers::{PeerAnswer, PeerRequest, Peers, ReplicaStatus};

/// Longest call: the store gives up sooner by itself.
const DEADLINE: Duration = Duration::from_mins(1);

/// Raft's own messages.
struct Urgent;
/// Writes and reads that other nodes forward.
struct Forwarded;
/// Pieces of snapshots, and writes that are too large for the control stream.
struct Snapshots;

impl Protocol for Urgent {
    const ACTOR: &'static str = "replica/raft";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Raft;
    type Request = PeerRequest;
    type Answer = PeerAnswer;

    fn senders(request: &PeerRequest) -> Senders {
        senders::of_replica(request)
    }
}

impl Protocol for Forwarded {
    const ACTOR: &'static str = "replica/forwarded";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = PeerRequest;
    type Answer = PeerAnswer;

    fn senders(request: &PeerRequest) -> Senders {
        senders::of_replica(request)
    }
}

impl Protocol for Snapshots {
    const ACTOR: &'static str = "replica/snapshot";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Watch;
    type Request = PeerRequest;
    type Answer = PeerAnswer;

    fn senders(request: &PeerRequest) -> Senders {
        senders::of_replica(request)
    }
}

/// The way to other replicas.
pub struct MeshPeers(pub Mesh);

impl MeshPeers {
    async fn over<P>(&self, target: &Peer, request: PeerRequest) -> io::Result<PeerAnswer>
    where
        P: Protocol<Request = PeerRequest, Answer = PeerAnswer>,
    {
        let to = Address::new(&NodeId(target.node.as_str().into()), P::ACTOR);
        let answer = self.0.call::<P>(&to, request, DEADLINE).await;
        let answer = answer.map_err(|failure| io::Error::new(kind(&failure), failure))?;
        // A replica that believes these gives up its store.
        match answer {
            PeerAnswer::Removed(_) if !self.0.links().votes(&to.node) => {
                Err(io::Error::other("only a voter can report that a replica was removed"))
            }
            PeerAnswer::Survey(end) if !self.0.links().votes(&to.node) => {
                Ok(PeerAnswer::Survey(ReplicaStatus { voters: BTreeSet::new(), ..end }))
            }
            answer => Ok(answer),
        }
    }
}

/// Whether it is a replica's shared read-index request. Clients' reads wait for it, so it bypasses forwarded writes.
fn is_replica_read(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::ReadIndex { remind: false, follows: Some(_), .. })
}

/// `NotConnected` and `ConnectionRefused` promise that nothing was done; see [`Peers`].
fn kind(failure: &CallError) -> io::ErrorKind {
    match failure {
        CallError::Unreachable(_) | CallError::Shed(_) => io::ErrorKind::NotConnected,
        CallError::Refused(Rejection::Failed(_)) => io::ErrorKind::Other,
        CallError::Refused(_) => io::ErrorKind::ConnectionRefused,
        CallError::Timeout => io::ErrorKind::TimedOut,
        CallError::Lost(_) => io::ErrorKind::ConnectionReset,
    }
}

#[async_trait]
impl Peers for MeshPeers {
    async fn call(&self, target: &Peer, request: PeerRequest) -> io::Result<PeerAnswer> {
        if request.is_bulk() {
            self.over::<Snapshots>(target, request).await
        } else if request.is_urgent() || is_replica_read(&request) {
            self.over::<Urgent>(target, request).await
        } else {
            self.over::<Forwarded>(target, request).await
        }
    }

    fn round_trip(&self, target: &Peer) -> Option<Duration> {
        self.0.links().round_trip(&NodeId(target.node.as_str().into()))
    }
}

/// This node's replica, for the others.
struct Replica(Store);

#[async_trait]
impl<P: Protocol<Request = PeerRequest, Answer = PeerAnswer>> Handler<P> for Replica {
    async fn handle(&self, from: &NodeId, request: PeerRequest) -> Result<PeerAnswer, Rejection> {
        Ok(self.0.answer(&from.0, request).await)
    }
}

/// Lets other nodes reach this node's replica.
pub fn export(exports: &ActorRouter, store: &Store) {
    exports.know(Arc::new(senders::Membership(store.clone())));
    serve(exports, store);
}

/// Routes the messages of other replicas to `store`.
pub fn serve(exports: &ActorRouter, store: &Store) {
    exports.serve::<Urgent>(Urgent::ACTOR, Arc::new(Replica(store.clone())));
    exports.serve::<Forwarded>(Forwarded::ACTOR, Arc::new(Replica(store.clone())));
    exports.serve::<Snapshots>(Snapshots::ACTOR, Arc::new(Replica(store.clone())));
}
