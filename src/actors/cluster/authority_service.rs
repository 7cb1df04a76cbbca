//! The cluster's authority as an actor: lets nodes in, renews their certificates, removes them. It answers on the node
//! that has the authority's key; the others find it through [`super::authority_client`].
//!
//! Rooms: `admission` one join from its request to its answer; `drain` and `leaving` the way out; `renumber` a new replica
//! for a node; `roles` which nodes have one; `rotation` one authority after the
//! other; `overlap` the requests that start and end a rotation.

mod admission;
mod deleted_nodes;
mod drain;
mod evacuation;
mod leaving;
pub mod overlap;
mod renumber;
pub mod roles;
pub mod rotation;
mod worker_only;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::api_certificate::ApiAddresses;
use super::authority_client::{AuthorityCalls, AuthorityRequest, AuthorityResponse};
use super::cluster_config::ClusterConfig;
use crate::control::leader_lease::LeaderLease;
use crate::pushed_images::verification::CopyVerifier;
use shoal_kube::status::Status;
use shoal_mesh::address::Rejection;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::{Identity, Lifetimes, LiveIdentity, NodeRequest, SigningAuthority, requested_key};
use shoal_mesh::join::{ClusterNetwork, JoinAnswer, encode};
use shoal_mesh::member::SharedView;
use shoal_mesh::router::Handler;
use shoal_model::authority::RetirementTimer;
use shoal_model::{IpRanges, NodeId};
use shoal_plan::cluster::joining;
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_view::ObjectCache;
use shoal_world::World;

/// Joins that wait for their turn; more are told to come again.
const MAX_WAITING: usize = 32;
/// How long the cache may take to show what the log has.
const CACHE_PATIENCE: Duration = Duration::from_secs(5);

/// What the authority works with.
pub struct AuthorityService {
    /// Keys; written to disk by what changes them.
    pub identity: Arc<Mutex<Identity>>,
    /// What this node shows and believes.
    pub live: LiveIdentity,
    /// What the cluster keeps about itself.
    pub cluster_config: ClusterConfig,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// Replicas.
    pub store: Store,
    /// Members.
    pub view: watch::Receiver<SharedView>,
    /// Clock and randomness.
    pub world: World,
    /// Where clients find the API.
    pub addresses: ApiAddresses,
    /// What is the same for everybody.
    pub terms: JoinPolicy,
    mesh: Mesh,
    lease: Arc<LeaderLease>,
    holds_key: Arc<AtomicBool>,
    retirement: Mutex<RetirementTimer>,
    image_copies: CopyVerifier,
    turn: tokio::sync::Mutex<()>,
    /// Whether the last join failed or was cancelled during its write, which may still be committed.
    is_join_unfinished: AtomicBool,
    waiting: tokio::sync::Semaphore,
}

/// What the authority hands out.
#[derive(Clone)]
pub struct JoinPolicy {
    /// Ranges and names; `pod_cidr` is each node's own.
    pub network: ClusterNetwork,
    /// Addresses of all pods.
    pub cluster_cidr: IpRanges,
    /// Bits of a node's part of them.
    pub node_prefix: crate::settings::NodePrefixes,
    /// Who initialises new nodes.
    pub cloud: shoal_plan::cluster::cloud::CloudProvider,
    /// How long certificates live.
    pub lifetimes: Lifetimes,
    /// How many nodes hold replicas.
    pub control: crate::settings::ControlSettings,
    /// `mesh.peers`.
    pub peers: usize,
}

/// What the authority needs besides its keys.
pub struct AuthorityDependencies {
    /// What the cluster keeps about itself.
    pub cluster_config: ClusterConfig,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// Replicas.
    pub store: Store,
    /// The members, and calls to them.
    pub mesh: Mesh,
    /// Clock and randomness.
    pub world: World,
    /// Where clients find the API.
    pub addresses: ApiAddresses,
    /// Whether every voter that answers holds the keys of today.
    pub holds_key: Arc<AtomicBool>,
    /// The authority's placement.
    pub lease: Arc<LeaderLease>,
}

impl AuthorityService {
    /// An authority with the keys of `identity`.
    pub fn new(
        identity: Arc<Mutex<Identity>>,
        live: LiveIdentity,
        doors: AuthorityDependencies,
        terms: JoinPolicy,
    ) -> Arc<Self> {
        let AuthorityDependencies { cluster_config, cache, store, mesh, world, addresses, holds_key, lease } = doors;
        Arc::new(Self {
            identity,
            live,
            cluster_config: cluster_config.with_lease(lease.clone()),
            lease,
            cache,
            store,
            view: mesh.view(),
            mesh,
            world,
            addresses,
            terms,
            holds_key,
            retirement: Mutex::default(),
            image_copies: CopyVerifier::default(),
            turn: tokio::sync::Mutex::new(()),
            is_join_unfinished: AtomicBool::new(false),
            waiting: tokio::sync::Semaphore::new(MAX_WAITING),
        })
    }

    /// Whether the authority's key is on this node.
    pub fn holds_key(&self) -> bool {
        self.identity.lock().authority().is_some()
    }

    /// Whether the authority of this node is the one that answers: its node leads, and its Lease says so.
    pub fn is_open(&self) -> bool {
        self.store.leads() && self.lease.fence().is_some()
    }

    fn authority(&self) -> Result<SigningAuthority, Rejection> {
        let authority = self.identity.lock().authority().cloned();
        authority.ok_or_else(|| Rejection::Failed("the CA key is not on this node".into()))
    }

    async fn renew(&self, from: &NodeId, request: &NodeRequest) -> Result<AuthorityResponse, Rejection> {
        // First the register: a certificate whose key it does not know could not be renewed after its end.
        let key = requested_key(&request.csr_pem).map_err(|error| Rejection::Failed(error.to_string()))?;
        self.cluster_config.execute(joining::note_key(&from.0, key, self.world.clock.now())).await.map_err(refused)?;
        let (lifetime, now) = (self.terms.lifetimes.node, self.world.clock.now());
        let signed = self.authority()?.sign_node(&request.csr_pem, from, lifetime, now);
        let chain_pem = signed.map_err(|error| Rejection::Failed(error.to_string()))?;
        Ok(AuthorityResponse::Renewed { chain_pem, authorities_pem: self.live.bundle().pem() })
    }

    /// A certificate of the API, for a standby: where no voter can be reached it answers clients from its copy.
    fn serve_api(&self, from: &NodeId, csr_pem: &str) -> Result<AuthorityResponse, Rejection> {
        if !self.store.members().iter().any(|one| *one.node == *from.0 && one.standing == ReplicaRole::Learner) {
            return Err(Rejection::Forbidden(format!(
                "{from} is not a standby and may not request an API serving certificate"
            )));
        }
        let (names, lifetime) = (self.addresses.names(), self.terms.lifetimes.node);
        let signed = self.authority()?.sign_api(csr_pem, &names, lifetime, self.world.clock.now());
        signed
            .map(|certificate_pem| AuthorityResponse::Api { certificate_pem })
            .map_err(|error| Rejection::Failed(error.to_string()))
    }

    /// What it is doing, for `shoal status`.
    fn note(&self, ask: &AuthorityRequest, from: &NodeId) {
        let what = match ask {
            AuthorityRequest::Join(_) => format!("a join through {from}"),
            AuthorityRequest::Renew(_) => format!("a certificate for {from}"),
            AuthorityRequest::Remove(node) => format!("the removal of {node}"),
            AuthorityRequest::Drain(node, _) => format!("the drain of {node}"),
            AuthorityRequest::Rotate | AuthorityRequest::StartRotation { .. } => "a CA rotation".to_owned(),
            AuthorityRequest::FinishRotation => "the end of a CA overlap".to_owned(),
            AuthorityRequest::Renumber => format!("a new replica for {from}"),
            AuthorityRequest::ServeApi(_) => format!("an API serving certificate for {from}"),
        };
        self.lease.report().did(self.world.clock.now(), what);
    }

    /// Waits until the cache shows everything that was acknowledged.
    async fn see_everything(&self) -> Result<(), Status> {
        self.cluster_config.refresh().await?;
        self.see_applied().await
    }

    /// Waits until the cache shows everything that this replica has applied.
    async fn see_applied(&self) -> Result<(), Status> {
        let revision = self.store.revision();
        let shown = tokio::time::timeout(CACHE_PATIENCE, self.cache.reached(revision)).await;
        shown.map_err(|_| Status::internal("this node's object cache is not up to date"))
    }
}

#[async_trait]
impl Handler<AuthorityCalls> for AuthorityService {
    async fn handle(&self, from: &NodeId, ask: AuthorityRequest) -> Result<AuthorityResponse, Rejection> {
        if !self.is_open() {
            return Err(Rejection::Busy); // whoever asks looks for the leader again
        }
        self.note(&ask, from);
        let queue = || self.lease.report().waits(MAX_WAITING - self.waiting.available_permits());
        queue();
        let told = self.answer(from, ask).await;
        queue();
        told
    }
}

impl AuthorityService {
    async fn answer(&self, from: &NodeId, ask: AuthorityRequest) -> Result<AuthorityResponse, Rejection> {
        match ask {
            AuthorityRequest::Join(request) => {
                let answer = match self.admit(&request).await {
                    Ok(answer) => answer,
                    Err(reason) => {
                        tracing::warn!(%reason, seed = %from, "rejected a join request");
                        JoinAnswer::Refused { reason }
                    }
                };
                let bytes = encode(&answer).map_err(|error| Rejection::Failed(error.to_string()))?;
                Ok(AuthorityResponse::Joined(bytes.into()))
            }
            AuthorityRequest::Renew(request) => self.renew(from, &request).await,
            AuthorityRequest::Remove(node) => self.part(from, &node).await,
            AuthorityRequest::Drain(node, step) => self.drain(&node, step).await.map(AuthorityResponse::Drained),
            AuthorityRequest::Rotate => {
                self.start_rotation(Duration::ZERO, None).await.map(|started| AuthorityResponse::Done(started.message))
            }
            AuthorityRequest::StartRotation { overlap, admin } => {
                self.start_rotation(overlap, admin).await.map(AuthorityResponse::Rotating)
            }
            AuthorityRequest::FinishRotation => self.finish_rotation().await.map(AuthorityResponse::Done),
            AuthorityRequest::Renumber => self.renumber(from).await,
            AuthorityRequest::ServeApi(csr_pem) => self.serve_api(from, &csr_pem),
        }
    }
}

fn refused(status: Status) -> Rejection {
    Rejection::Failed(status.message)
}
