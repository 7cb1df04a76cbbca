//! The mesh protocol of liveness: the leader's probe of a node process, and a node's request for its own standing.
//!
//! The leader's response says whether the node is declared. The node therefore needs no write to its own disk to
//! renew the lease of its fenced pods.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::agent::parts::{LeaderResponse, Quorum};
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::cluster::fencing::lease::NodeStanding;
use shoal_store::Store;
use shoal_view::Stored as _;
use shoal_world::clock::Clock;
use shoal_world::threads::Threads;

/// The timeout of a request for the standing, and of the wait for its revision.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// In a cluster of more members, these requests bypass the queues of other requests.
const URGENT_PROBES_ABOVE: usize = 64;

struct LivenessCalls;

/// [`LivenessCalls`] in Raft's traffic class. It does not wait behind other calls, and runs on the consensus threads.
struct UrgentProbes;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum LivenessRequest {
    /// Any response shows that the node process runs.
    Probe,
    /// The standing of the sender. Only the leader returns one.
    Standing,
}

#[derive(Clone)]
struct StandingServer {
    store: Store,
    clock: Arc<dyn Clock>,
}

struct StandingClient {
    store: Store,
    mesh: Mesh,
}

/// Serves the protocol on this node, and returns the client that the agent uses.
pub fn serve(store: &Store, mesh: &Mesh, clock: Arc<dyn Clock>) -> Arc<dyn Quorum> {
    let server = StandingServer { store: store.clone(), clock };
    mesh.exports().serve::<LivenessCalls>(LivenessCalls::ACTOR, Arc::new(server));
    Arc::new(StandingClient { store: store.clone(), mesh: mesh.clone() })
}

/// Whether the node process of `node` responds. An older release responds by rejecting the request.
pub(super) async fn probe(mesh: &Mesh, node: &str, timeout: Duration) -> bool {
    let address = Address::new(&NodeId(node.into()), LivenessCalls::ACTOR);
    matches!(call(mesh, &address, LivenessRequest::Probe, timeout).await, Ok(_) | Err(CallError::Refused(_)))
}

async fn call(
    mesh: &Mesh,
    address: &Address,
    request: LivenessRequest,
    timeout: Duration,
) -> Result<Option<LeaderResponse>, CallError> {
    let is_large = mesh.view().borrow().is_larger_than(URGENT_PROBES_ABOVE);
    if is_large {
        mesh.call::<UrgentProbes>(address, request, timeout).await
    } else {
        mesh.call::<LivenessCalls>(address, request, timeout).await
    }
}

impl Protocol for LivenessCalls {
    const ACTOR: &'static str = "liveness";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = LivenessRequest;
    type Answer = Option<LeaderResponse>;

    fn senders(_: &LivenessRequest) -> Senders {
        Senders::Members
    }
}

impl Protocol for UrgentProbes {
    const ACTOR: &'static str = LivenessCalls::ACTOR;
    const VERSION: u16 = LivenessCalls::VERSION;
    const CLASS: Class = Class::Raft;
    type Request = LivenessRequest;
    type Answer = Option<LeaderResponse>;

    fn senders(request: &LivenessRequest) -> Senders {
        LivenessCalls::senders(request)
    }
}

#[async_trait]
impl Handler<LivenessCalls> for StandingServer {
    async fn handle(&self, from: &NodeId, request: LivenessRequest) -> Result<Option<LeaderResponse>, Rejection> {
        Ok(match request {
            LivenessRequest::Probe => None,
            LivenessRequest::Standing => {
                // Decoding a Node for each request would occupy the consensus threads.
                let server = self.clone();
                let node = from.clone();
                Threads::Api.run(Box::pin(async move { server.standing_of(&node.0).await })).await.flatten()
            }
        })
    }
}

impl StandingServer {
    /// Records the contact first: a declaration is then either committed before the read or decided after the contact.
    async fn standing_of(&self, node: &str) -> Option<LeaderResponse> {
        let term = self.store.leading_term()?;
        if !self.store.contacts().note(node, Instant::now()) {
            return None;
        }
        self.store.barrier().await.ok()?;
        let object = self.store.get(&ObjectKey::new(id::NODES, "", node)).map(|record| record.object());
        let object = object.and_then(|object| object.view::<Node>().ok());
        let standing = NodeStanding::of(object.as_deref(), self.clock.now());
        // A barrier that another leader has served did not record the contact there.
        (self.store.leading_term() == Some(term)).then(|| LeaderResponse { standing, revision: self.store.revision() })
    }
}

#[async_trait]
impl Quorum for StandingClient {
    async fn answers(&self) -> bool {
        self.store.answers().await
    }

    async fn standing(&self) -> Option<LeaderResponse> {
        let leader = Address::new(&NodeId(self.store.leader()?.into()), LivenessCalls::ACTOR);
        call(&self.mesh, &leader, LivenessRequest::Standing, REQUEST_TIMEOUT).await.ok()?
    }

    async fn wait_until_applied(&self, revision: Revision) -> bool {
        self.store.reach(revision, REQUEST_TIMEOUT).await.is_ok()
    }

    fn is_sole_voter(&self) -> bool {
        self.store.stays_sole_voter()
    }
}
