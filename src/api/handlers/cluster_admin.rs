//! The cluster's own paths, `/shoal/v1/...`: members, tokens, the authority. For administrators only, except `explain`.
//!
//! Answers are plain JSON; failures are `Status`, as everywhere.

pub mod access;
mod bodies;
pub mod bypass;
pub mod changes;
pub mod diagnose;
pub mod explain;
mod input;
mod member_list;
mod preview_input;
pub(crate) mod preview_turns;
mod routes;
pub(crate) mod sessions;
mod token_limits;
mod undo;
pub mod upgrade;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::Response;
use serde_json::{Value, json};
use tokio::runtime::Handle;

pub use self::access::ADMIN_TTL;
use self::access::{AccessRoute, AdminRequest, check_revocable_name, check_user_name};
use self::bodies::{MoveRequest, NoOptions, RecoverRequest, RevokeBody, RotateBody};
use self::input::{name, read};
pub use self::member_list::{count_members, members};
use self::routes::{AdminRoute, parse};
use self::token_limits::token_request;
pub use self::token_limits::{DEFAULT_TOKEN_TTL, MAX_TOKEN_USES};
use super::backup;
pub use super::documents::objects_without_effect;
use super::image_upload::{self, UploadStep};
use super::streams::OpenStreams;
use super::volume_job;
use crate::codec::answer;
use crate::gateway::NodeGateway;
use crate::request::body::Body;
use crate::request::deadline;
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::identity::ADMIN;
use shoal_model::authority::MAX_OVERLAP;
pub use shoal_model::well_known::MAX_TOKEN_TTL;
use shoal_plan::cluster::automatic_backups::ReplicaBackups;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_plan::cluster::status::StatusReport;
use shoal_plan::explain::Planner;
use shoal_plan::net::tunnels::TunnelReport;
use shoal_plan::storage::rescue::{AutomaticCopy, RescueReport, RescueRequest};
use shoal_registry::Registry;
use shoal_registry::authz::{Authorizer, is_administrator};

/// How long an answer may take; the cluster has no quorum then, most likely.
const PATIENCE: Duration = Duration::from_secs(20);

/// The pods that a status response counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodScope {
    Cluster,
    ThisNode,
}

/// What the node knows and does about the cluster. Every call may take until the quorum answers.
#[async_trait]
pub trait ClusterAdmin: Send + Sync + 'static {
    /// The members as this node sees them; see [`members`] for the shape.
    async fn members(&self) -> Result<Value, Status>;

    /// The quorum and the control actors: `{"me", "term", "revision", "leader", "replicas": [{"node", "raftId", "standing",
    /// "matched", "lag"}], "disk": {"syncP99Micros", "full"}, "actors": [{"name", "node", "epoch", "state", "failures",
    /// "queue", "lastAction": {"at", "what"}}], "unreadable": {"count", "objects": [{"object", "revision", "why"}]}, "alarms": [text]}`; `matched`
    /// and `lag` are null but on the leader, `objects` are the first of those that this node cannot decode.
    async fn quorum(&self) -> Result<Value, Status>;

    /// Probes the quorum and reports the cluster's health. Responds without a quorum too.
    async fn status(&self, scope: PodScope) -> Result<StatusReport, Status>;

    /// Takes one step of a node's drain. `None` if the leader runs a release without drains. 409 if the
    /// quorum would not survive the node's removal.
    async fn drain(&self, name: &str, step: DrainStep) -> Result<Option<DrainProgress>, Status>;

    /// The fingerprint of the cluster's authority: which cluster this is.
    fn fingerprint(&self) -> String;

    /// How this node's replica is: `{"recoveries", "leads", "revision"}`; `leads` is true only with a quorum.
    async fn recovery(&self) -> Result<Value, Status>;

    /// Rebuilds a lost quorum from this node's log: `{"dryRun", "node", "revision", "term", "recoveries", "replicas":
    /// [{"node", "raftId", "voter", "reachable", "revision", "behind", "becomes"}], "givenUp"}`. The node restarts its part
    /// soon after. 409 with the reason where it must not be, and where `given_up` are not exactly the nodes that would be given
    /// up: only who asks can know that they will not go on by themselves.
    async fn recover(&self, dry_run: bool, given_up: &[String]) -> Result<Value, Status>;

    /// Says where a control actor should run: on that voter while it answers, or on any. 404 where there is no such
    /// actor, 409 where the node does not vote.
    async fn move_actor(&self, actor: &str, node: Option<&str>) -> Result<Value, Status>;

    /// Removes a member for good: nobody talks to it from now on. 404 where there is none, 409 for the only voter
    /// and if the remaining voters have no live majority.
    async fn leave(&self, name: &str) -> Result<Value, Status>;

    /// Makes a token that lets nodes in: `{"token", "id", "expires", "workerOnly"}`. `uses` is `None` for any number.
    /// A token of more than a day admits only workers, unless `control` is set.
    async fn create_token(&self, ttl: Duration, uses: Option<u32>, control: bool) -> Result<Value, Status>;

    /// The tokens, without their secrets: `{"items": [{"id", "created", "expires", "usesLeft", "workerOnly"}]}`;
    /// `usesLeft` is null where uses are not counted.
    async fn tokens(&self) -> Result<Value, Status>;

    /// Ends a token. 404 where there is none.
    async fn revoke_token(&self, id: &str) -> Result<Value, Status>;

    /// Begins to replace the cluster's authority by a new one, with an overlap.
    async fn rotate_authority(&self) -> Result<Value, Status>;

    /// User certificates and CA rotation. `None` if this node does not manage them.
    fn access(&self) -> Option<&dyn access::AccessAdmin> {
        None
    }

    /// `shoal upgrade`. `None` if this node does not serve it.
    fn upgrades(&self) -> Option<&dyn upgrade::UpgradeAdmin> {
        None
    }

    /// The state that only the member `name` knows: `{"tasks", "replicas"}`, as in its own status response.
    async fn member_report(&self, name: &str) -> Result<Value, Status>;

    /// The WireGuard paths of the member `name`. 404 if there is no such member, 503 if it does not respond.
    async fn tunnels(&self, _name: &str) -> Result<TunnelReport, Status> {
        Err(Status::no_such_path())
    }

    /// Makes each replica back up the objects, and returns their new files.
    async fn back_up_before_restore(&self) -> Vec<ReplicaBackups> {
        Vec::new()
    }

    /// The automatic copies of volumes on the nodes that are up.
    async fn automatic_copies(&self) -> Result<Vec<AutomaticCopy>, Status> {
        Err(Status::no_such_path())
    }

    /// Takes one step of a rescue of volumes. 409 if it is refused.
    async fn rescue_volumes(&self, _request: RescueRequest) -> Result<RescueReport, Status> {
        Err(Status::no_such_path())
    }

    /// The change logs of the other replicas. `None` if this node cannot query them.
    fn peer_change_logs(&self) -> Option<&dyn changes::PeerChangeLogs> {
        None
    }

    /// Opens a stream to `node` for one job of a backup or restore of its volumes. 503 if the node is unreachable.
    async fn open_volume_job(&self, _node: &str) -> Result<Duplex, Status> {
        Err(Status::no_such_path())
    }

    /// Whether a member of the cluster has this address.
    fn is_node_address(&self, _address: IpAddr) -> bool {
        false
    }

    /// The cluster's DNS domain. `None` if this node does not know it.
    fn dns_domain(&self) -> Option<String> {
        None
    }

    /// The scheduler and the controllers, for the explain endpoints. `None` if this node has none.
    fn planner(&self) -> Option<Arc<dyn Planner>> {
        None
    }

    /// The proxy's view of routes and Secrets, for the diagnosis.
    fn traffic_source(&self) -> diagnose::TrafficSource {
        |_| shoal_diagnosis::traffic::Traffic::default()
    }

    /// Makes a kubeconfig of an administrator. For root on this machine only: no path of the API leads here. 409 where this
    /// node does not vote, 400 beyond [`ADMIN_TTL`].
    async fn admin_kubeconfig(&self, lifetime: Duration) -> Result<String, Status>;
}

/// Whether a path is one of the cluster's own.
pub fn is_cluster_path(path: &str) -> bool {
    path.split('/').find(|part| !part.is_empty()) == Some("shoal")
}

/// Serves the paths below `/shoal`.
pub(crate) struct AdminHandler<'a> {
    pub registry: &'a Arc<Registry>,
    pub gateway: &'a dyn NodeGateway,
    pub authorizer: &'a Arc<dyn Authorizer>,
    /// `None` until the node has joined a cluster.
    pub cluster: Option<&'a Arc<dyn ClusterAdmin>>,
    pub fan_outs: &'a changes::FanOutLimit,
    pub previews: &'a preview_turns::PreviewTurns,
    pub streams: &'a OpenStreams,
}

impl AdminHandler<'_> {
    /// Serves a path of the cluster's own.
    pub async fn serve(self, mut incoming: Incoming) -> Result<Response<Body>, Status> {
        let path = &std::mem::take(&mut incoming.path);
        if path == changes::PATH {
            let peers = self.cluster.and_then(|cluster| cluster.peer_change_logs());
            return Box::pin(changes::serve(self.registry, &**self.authorizer, peers, self.fan_outs, incoming)).await;
        }
        if let Some(action) = path.strip_prefix(undo::PREFIX) {
            return Box::pin(undo::serve(self.registry, &**self.authorizer, action, incoming)).await;
        }
        if let Some(question) = path.strip_prefix(explain::PREFIX) {
            let Self { registry, authorizer, previews, cluster, .. } = self;
            let sources = explain_sources(cluster.cloned());
            return explain::serve(registry, authorizer, previews, sources, question, incoming).await;
        }
        // A role may let others pass the authorizer, but nothing here is theirs to do.
        if !is_administrator(&incoming.caller.identity) {
            return Err(Status::new(Reason::Forbidden, "forbidden: only cluster administrators can use this endpoint"));
        }
        if let Some((node, step)) = UploadStep::parse(path) {
            return image_upload::serve(self.gateway, &name(node)?, step, incoming).await;
        }
        if let Some(node) = volume_job::node_in(path) {
            let cluster = self.cluster.ok_or_else(unavailable)?;
            return volume_job::serve(self.streams, cluster.open_volume_job(&name(node)?), incoming).await;
        }
        if let Some(rest) = upgrade::strip_prefix(path) {
            let admin = self.cluster.and_then(|cluster| cluster.upgrades()).ok_or_else(unavailable)?;
            let served = deadline::within(PATIENCE, Box::pin(upgrade::serve(admin, rest, incoming))).await?;
            return Ok(answer::response("application/json", served.to_string()));
        }
        if path == bypass::PATH {
            let served = deadline::within(PATIENCE, Box::pin(bypass::serve(self.registry, incoming))).await?;
            return Ok(answer::response("application/json", served.to_string()));
        }
        let ask = parse(incoming.method.as_str(), path)?;
        // What a request wants stands in its body: `?dryRun=true` would be a wish that nobody reads.
        // `kubectl --request-timeout` adds `timeout` to every request.
        if let Some(name) = incoming.query.names().find(|name| *name != "timeout") {
            return Err(Status::bad_request(format!("this path takes no query parameters, but got {name:?}")));
        }
        let cluster = self.cluster.cloned().ok_or_else(unavailable)?;
        if ask == AdminRoute::Backup {
            return backup::backup(self.registry, cluster.fingerprint()).await;
        }
        let perform = async {
            match ask {
                AdminRoute::Restore(step) => backup::serve_restore(self.registry, step, incoming).await,
                AdminRoute::Access(route) => serve_access(&*cluster, route, incoming).await,
                ask => perform(cluster, ask, incoming.body).await,
            }
        };
        let answer = tokio::time::timeout(PATIENCE, perform).await;
        let value =
            answer.map_err(|_| Status::new(Reason::Timeout, "timed out waiting for a response from the cluster"))??;
        Ok(answer::response("application/json", value.to_string()))
    }
}

fn explain_sources(cluster: Option<Arc<dyn ClusterAdmin>>) -> explain::ExplainSources {
    explain::ExplainSources {
        planner: cluster.as_ref().and_then(|cluster| cluster.planner()),
        dns_domain: cluster.as_ref().and_then(|cluster| cluster.dns_domain()),
        tunnels: Box::new(move |node: &str| Handle::current().block_on(cluster.as_ref()?.tunnels(node)).ok()),
    }
}

async fn perform(cluster: Arc<dyn ClusterAdmin>, ask: AdminRoute, body: Body) -> Result<Value, Status> {
    match ask {
        AdminRoute::Members => cluster.members().await,
        AdminRoute::MemberReport(name) => cluster.member_report(&name).await,
        AdminRoute::Tunnels(name) => Ok(json!(cluster.tunnels(&name).await?)),
        AdminRoute::Quorum => cluster.quorum().await,
        AdminRoute::Status => Ok(json!(cluster.status(PodScope::Cluster).await?)),
        AdminRoute::Drain(name) => Ok(json!(cluster.drain(&name, read(body).await?).await?)),
        // Served before: they need the store.
        AdminRoute::Backup | AdminRoute::Restore(_) | AdminRoute::Access(_) => Err(Status::no_such_path()),
        AdminRoute::BackupBeforeRestore => Ok(json!(cluster.back_up_before_restore().await)),
        AdminRoute::AutomaticCopies => Ok(json!(cluster.automatic_copies().await?)),
        AdminRoute::RescueVolumes => {
            let request: Option<RescueRequest> = read(body).await?;
            Ok(json!(cluster.rescue_volumes(request.ok_or_else(|| Status::bad_request("the body is empty"))?).await?))
        }
        AdminRoute::Recovery => cluster.recovery().await,
        AdminRoute::Recover => {
            let wanted: RecoverRequest = read(body).await?;
            cluster.recover(wanted.dry_run, &wanted.given_up).await
        }
        AdminRoute::MoveActor(actor) => {
            let wanted: MoveRequest = read(body).await?;
            cluster.move_actor(&actor, wanted.node.as_deref()).await
        }
        AdminRoute::Leave(name) => {
            let NoOptions {} = read(body).await?;
            cluster.leave(&name).await
        }
        AdminRoute::Tokens => cluster.tokens().await,
        AdminRoute::RevokeToken(id) => {
            let NoOptions {} = read(body).await?;
            cluster.revoke_token(&id).await
        }
        AdminRoute::CreateToken => {
            let (ttl, uses, control) = token_request(body).await?;
            cluster.create_token(ttl, uses, control).await
        }
    }
}

async fn serve_access(cluster: &dyn ClusterAdmin, route: AccessRoute, incoming: Incoming) -> Result<Value, Status> {
    let access = || cluster.access().ok_or_else(Status::no_such_path);
    match route {
        AccessRoute::Users => Ok(json!({ "items": access()?.users().await? })),
        AccessRoute::Authority => Ok(json!(access()?.authority().await?)),
        AccessRoute::RevokeUser => {
            let RevokeBody { name } = read(incoming.body).await?;
            check_revocable_name(&name).map_err(Status::bad_request)?;
            Ok(json!({ "name": name, "known": access()?.revoke_user(&name).await? }))
        }
        AccessRoute::Finish => {
            let NoOptions {} = read(incoming.body).await?;
            access()?.finish_rotation().await
        }
        AccessRoute::Rotate => {
            let RotateBody { overlap_seconds, request } = read(incoming.body).await?;
            // Clients of older releases send an empty body and cannot receive a new kubeconfig.
            if overlap_seconds.is_none() && request.is_none() {
                return cluster.rotate_authority().await;
            }
            let overlap = Duration::from_secs(overlap_seconds.unwrap_or(0));
            if overlap > MAX_OVERLAP {
                return Err(Status::bad_request(format!("overlapSeconds must be 0 to {}", MAX_OVERLAP.as_secs())));
            }
            let caller = &*incoming.caller.identity.user;
            let name = if check_user_name(caller).is_ok() { caller } else { ADMIN }.to_owned();
            let admin = request.map(|csr_pem| AdminRequest { name, csr_pem, expires: incoming.peer.expires });
            Ok(json!(access()?.start_rotation(overlap, admin).await?))
        }
    }
}

fn unavailable() -> Status {
    let mut status = Status::new(Reason::ServiceUnavailable, "this node is not a member of a cluster yet");
    status.retry_after_seconds = Some(1);
    status
}
