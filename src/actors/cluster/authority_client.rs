//! Client of the cluster's authority: calls go to the node that leads, wherever that is.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::senders;
use shoal_api::handlers::cluster_admin::access::{AdminRequest, RotationStarted};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::NodeRequest;
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_store::Store;

/// How long one call may take.
const CALL: Duration = Duration::from_secs(5);
/// How long a leader is looked for.
const SEARCH: Duration = Duration::from_secs(6);
/// Pause between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// The messages.
pub struct AuthorityCalls;

impl Protocol for AuthorityCalls {
    const ACTOR: &'static str = "authority";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = AuthorityRequest;
    type Answer = AuthorityResponse;

    fn senders(ask: &AuthorityRequest) -> Senders {
        senders::of_authority(ask)
    }
}

/// What is asked. Variants are only added at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum AuthorityRequest {
    /// Let a node in: a join request as it came.
    Join(Bytes),
    /// Sign a new certificate for the asking node.
    Renew(NodeRequest),
    /// Remove a node: it is refused by everybody from now on.
    Remove(NodeId),
    /// Replace the authority by a new one, step by step.
    Rotate,
    /// Replace the asking node's replica by one with a new number.
    Renumber,
    /// Sign a certificate of the API for the asking node, a standby: its signing request, PEM.
    ServeApi(String),
    /// Take one step of a node's drain.
    Drain(NodeId, DrainStep),
    /// Start a rotation with an overlap.
    StartRotation {
        /// How long the old CA keeps signing.
        overlap: Duration,
        /// The caller's request for a certificate from the new CA.
        admin: Option<AdminRequest>,
    },
    /// End the overlap of the running rotation.
    FinishRotation,
}

/// What is answered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum AuthorityResponse {
    /// A join answer as it goes out.
    Joined(Bytes),
    /// The new certificate, then the authority's, PEM; and the authorities to believe.
    Renewed {
        /// Chain.
        chain_pem: String,
        /// Bundle.
        authorities_pem: String,
    },
    /// It is done; what there is to say.
    Done(String),
    /// The number of the asking node's new replica.
    Number(u64),
    /// The API's certificate.
    Api {
        /// PEM.
        certificate_pem: String,
    },
    /// The state of a drain.
    Drained(DrainProgress),
    /// A rotation is running.
    Rotating(RotationStarted),
}

/// Asks the authority.
#[derive(Clone)]
pub struct AuthorityClient {
    mesh: Mesh,
    store: Store,
}

impl AuthorityClient {
    /// For calls from this node.
    pub fn new(mesh: Mesh, store: Store) -> Self {
        Self { mesh, store }
    }

    /// Asks the leader's authority; looks for another leader where it certainly was not asked.
    ///
    /// # Errors
    /// The last failure. `Timeout` and `Lost` leave open whether it was done.
    pub async fn ask(&self, ask: AuthorityRequest) -> Result<AuthorityResponse, CallError> {
        let until = Instant::now() + SEARCH;
        loop {
            let failure = match self.store.leader() {
                Some(leader) => {
                    let to = Address::new(&NodeId(leader.into()), AuthorityCalls::ACTOR);
                    match self.mesh.call_while_alive::<AuthorityCalls>(&to, ask.clone(), CALL).await {
                        Ok(told) => return Ok(told),
                        Err(failure) => failure,
                    }
                }
                None => Rejection::Failed("the cluster has no leader".into()).into(),
            };
            let again = matches!(failure, CallError::Unreachable(_) | CallError::Shed(_))
                || matches!(&failure, CallError::Refused(Rejection::Busy | Rejection::UnknownActor(_)))
                || self.store.leader().is_none();
            if !again || Instant::now() >= until {
                return Err(failure);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
