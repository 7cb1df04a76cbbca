//! The cluster's own paths of the API, as this node serves them: members, tokens, the authority.

mod access;
mod planner;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::authority_client::{AuthorityClient, AuthorityRequest, AuthorityResponse};
use super::cluster_config::{ClusterConfig, Entries, TOKEN_TYPE};
use super::quorum::Quorum;
use super::recovery::Recovery;
use crate::network::tunnel_reports;
use shoal_api::handlers::cluster_admin::access::AccessAdmin;
use shoal_api::handlers::cluster_admin::changes::PeerChangeLogs;
use shoal_api::handlers::cluster_admin::{self, ClusterAdmin, PodScope};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{CallError, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::token::SECRET_NAME_PREFIX;
use shoal_mesh::identity::{ADMIN, Identity, JoinToken, LiveIdentity, TokenRecord};
use shoal_mesh::member::{Life, View};
use shoal_model::{NodeId, Timestamp};
use shoal_plan::cluster::automatic_backups::{BackupOccasion, ReplicaBackups};
use shoal_plan::cluster::placement;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_plan::cluster::status::StatusReport;
use shoal_plan::explain::Planner;
use shoal_plan::net::tunnels::TunnelReport;
use shoal_plan::storage::rescue::{AutomaticCopy, RescueReport, RescueRequest};
use shoal_view::ObjectCache;
use shoal_world::World;

/// Most tokens at a time; those that are over are removed first.
pub const MAX_TOKENS: usize = 1_000;
/// The key in a token's Secret that holds the fingerprint of the CA that the token pins.
pub const TOKEN_AUTHORITY: &str = "authority";

/// What serving them takes.
#[derive(shoal_model::ThreadSafe)]
pub struct Members {
    /// Members, and how far they are.
    pub mesh: Mesh,
    /// Node objects: who is registered.
    pub cache: Arc<ObjectCache>,
    /// The cluster's own objects.
    pub cluster_config: ClusterConfig,
    /// What is asked of the authority.
    pub authority_client: AuthorityClient,
    /// The authority's fingerprint.
    pub live: LiveIdentity,
    /// The quorum.
    pub quorum: Quorum,
    /// What follows its loss.
    pub recovery: Recovery,
    /// The authority's key, where it is here.
    pub identity: Arc<Mutex<Identity>>,
    /// The current settings, for the API address in kubeconfigs.
    pub settings: crate::settings::LiveSettings,
    /// The cluster's DNS domain, which is fixed when the cluster is created.
    pub dns_domain: String,
    /// Serves `shoal upgrade`.
    pub upgrades: Arc<dyn cluster_admin::upgrade::UpgradeAdmin>,
    /// Clock and randomness.
    pub world: World,
}

impl Members {
    /// Behind a pointer, as the API takes it.
    pub fn shared(self) -> Arc<dyn ClusterAdmin> {
        Arc::new(self)
    }

    async fn done(&self, ask: AuthorityRequest) -> Result<Value, Status> {
        match self.authority_client.ask(ask).await.map_err(as_status)? {
            AuthorityResponse::Done(message) => Ok(json!({ "message": message })),
            _ => Err(Status::internal("unexpected response from the leader")),
        }
    }

    /// The gossip members, without dead ones that were removed from the cluster.
    pub(super) fn known_members(&self) -> View {
        let mut view = (**self.mesh.view().borrow()).clone();
        if self.cache.is_filled() {
            let snapshot = self.cache.snapshot();
            let registered = |node: &NodeId| snapshot.nodes().get(&node.0).is_some();
            view.members.retain(|node, member| member.life != Life::Dead || registered(node));
        }
        view
    }

    /// Whether a rotation has invalidated a token. Tokens of older releases do not record their CA.
    fn pins_replaced_ca(&self, record: &TokenRecord, entries: &Entries) -> bool {
        let bundle = self.live.bundle().picture();
        bundle.first().is_some_and(|signing| match entries.get(TOKEN_AUTHORITY) {
            Some(pinned) => *pinned != signing.key.to_string(),
            None => record.created < signing.made,
        })
    }

    /// The end of the running overlap, which is also the end of every token. `None` once it is overdue.
    fn tokens_end(&self) -> Result<Option<Timestamp>, Status> {
        let ends = self.rotation_state()?.input(None, Duration::ZERO).overlap_ends();
        Ok(ends.filter(|ends| *ends > self.world.clock.now()))
    }

    /// Removes tokens that let nobody in any more.
    async fn tidy(&self) -> Result<usize, Status> {
        let (now, mut left) = (self.world.clock.now(), 0);
        for (name, page) in self.cluster_config.secrets(TOKEN_TYPE)? {
            match TokenRecord::from_secret_data(&page.entries) {
                Ok(record) if record.is_over(now) => self.cluster_config.remove(id::SECRETS, &name).await?,
                Ok(record) if self.pins_replaced_ca(&record, &page.entries) => {
                    self.cluster_config.remove(id::SECRETS, &name).await?;
                }
                _ => left += 1,
            }
        }
        Ok(left)
    }
}

#[async_trait]
impl ClusterAdmin for Members {
    async fn open_volume_job(&self, node: &str) -> Result<shoal_mesh::fabric::Duplex, Status> {
        super::volume_jobs::open(&self.mesh, node, self.cluster_config.feature_level()).await
    }

    async fn back_up_before_restore(&self) -> Vec<ReplicaBackups> {
        super::backups::automatic::take(&self.mesh, &self.quorum.store, BackupOccasion::Restore).await
    }

    async fn automatic_copies(&self) -> Result<Vec<AutomaticCopy>, Status> {
        super::volume_copies::list(&self.mesh, &self.quorum.store).await
    }

    async fn rescue_volumes(&self, request: RescueRequest) -> Result<RescueReport, Status> {
        super::volume_copies::rescue(&self.mesh, &self.quorum.store, &request).await
    }

    async fn members(&self) -> Result<Value, Status> {
        let mut view = self.known_members();
        for (node, member) in &mut view.members {
            member.round_trip = self.mesh.links().round_trip(node);
        }
        let mut members = cluster_admin::members(&view);
        if let Some(report) = tunnel_reports::own(&self.mesh).await {
            tunnel_reports::add_to_members(&mut members, &report);
        }
        Ok(members)
    }

    async fn tunnels(&self, name: &str) -> Result<TunnelReport, Status> {
        if *self.mesh.me().0 != *name && self.cache.snapshot().nodes().get(name).is_none() {
            return Err(Status::not_found("", "members", name));
        }
        tunnel_reports::fetch(&self.mesh, name).await
    }

    async fn quorum(&self) -> Result<Value, Status> {
        Ok(json!(self.quorum.report().await))
    }

    async fn status(&self, scope: PodScope) -> Result<StatusReport, Status> {
        Ok(self.status_report(scope).await)
    }

    async fn drain(&self, name: &str, step: DrainStep) -> Result<Option<DrainProgress>, Status> {
        match self.authority_client.ask(AuthorityRequest::Drain(NodeId(name.into()), step)).await {
            Ok(AuthorityResponse::Drained(progress)) => Ok(Some(progress)),
            Ok(_) => Err(Status::internal("unexpected response from the leader")),
            Err(CallError::Refused(Rejection::UnknownMessage(_))) => Ok(None),
            Err(failure) => Err(as_status(failure)),
        }
    }

    fn fingerprint(&self) -> String {
        self.live.bundle().signing().to_string()
    }

    async fn recovery(&self) -> Result<Value, Status> {
        Ok(self.recovery.state())
    }

    async fn recover(&self, dry_run: bool, given_up: &[String]) -> Result<Value, Status> {
        self.recovery.run(dry_run, given_up).await
    }

    async fn move_actor(&self, actor: &str, node: Option<&str>) -> Result<Value, Status> {
        if self.cache.snapshot().get(&placement::key(actor)).is_none_or(|lease| !placement::is_placement(lease)) {
            return Err(Status::new(
                Reason::NotFound,
                format!("controller {actor:?} not found; see `shoal control list`"),
            ));
        }
        if placement::WITH_LEADER.contains(&actor) {
            let message = format!("{actor} always runs on the leader and cannot be moved");
            return Err(Status::new(Reason::Conflict, message));
        }
        let votes = |node: &str| self.quorum.voters().any(|voter| voter == node);
        if let Some(node) = node.filter(|node| !votes(node)) {
            return Err(Status::new(
                Reason::Conflict,
                format!("{node} is not a voter; controllers run only on voters"),
            ));
        }
        self.cluster_config.execute(placement::note(actor, placement::WISH, node.map(str::to_owned))).await?;
        let message = match node {
            Some(node) => format!("{actor} is pinned to {node} for as long as that node is reachable"),
            None => format!("{actor} runs on any voter"),
        };
        Ok(json!({ "message": message }))
    }

    async fn leave(&self, name: &str) -> Result<Value, Status> {
        let done = self.done(AuthorityRequest::Remove(NodeId(name.into()))).await?;
        if *self.mesh.me().0 == *name {
            self.mesh.leave().await;
        }
        Ok(done)
    }

    async fn create_token(&self, ttl: Duration, uses: Option<u32>, control: bool) -> Result<Value, Status> {
        if self.tidy().await? >= MAX_TOKENS {
            return Err(Status::new(
                Reason::Conflict,
                format!("the limit of {MAX_TOKENS} join tokens is reached; revoke unused tokens"),
            ));
        }
        let token = JoinToken::generate(&mut self.world.entropy.fork(), self.live.bundle().signing());
        let new_record = if control { TokenRecord::for_control } else { TokenRecord::new };
        let record = new_record(&token, self.world.clock.now(), ttl, uses);
        let mut entries = record.to_secret_data();
        entries.insert(TOKEN_AUTHORITY.into(), token.fingerprint.to_string());
        let expires = self.tokens_end()?.map_or(record.expires, |end| end.min(record.expires));
        self.cluster_config.create_secret(&record.secret_name(), TOKEN_TYPE, &entries).await?;
        Ok(json!({
            "token": token.to_string(), "id": record.id, "expires": expires.rfc3339(),
            "workerOnly": record.is_worker_only,
        }))
    }

    async fn tokens(&self) -> Result<Value, Status> {
        self.cluster_config.refresh().await?;
        let tokens_end = self.tokens_end()?;
        let mut items = Vec::new();
        for (_, page) in self.cluster_config.secrets(TOKEN_TYPE)? {
            let record = TokenRecord::from_secret_data(&page.entries);
            let record = record.map_err(|error| Status::internal(error.to_string()))?;
            if self.pins_replaced_ca(&record, &page.entries) {
                continue;
            }
            let expires = tokens_end.map_or(record.expires, |end| end.min(record.expires));
            items.push(json!({
                "id": record.id, "created": record.created.rfc3339(), "expires": expires.rfc3339(),
                "usesLeft": record.uses_left, "workerOnly": record.is_worker_only,
            }));
        }
        Ok(json!({ "items": items }))
    }

    async fn revoke_token(&self, id: &str) -> Result<Value, Status> {
        self.cluster_config.refresh().await?;
        let name = format!("{SECRET_NAME_PREFIX}{id}");
        if self.cluster_config.read(id::SECRETS, &name)?.is_none() {
            return Err(Status::new(Reason::NotFound, format!("token {id:?} not found")));
        }
        self.cluster_config.remove(id::SECRETS, &name).await?;
        Ok(json!({ "message": format!("token {id} revoked") }))
    }

    async fn rotate_authority(&self) -> Result<Value, Status> {
        self.done(AuthorityRequest::Rotate).await
    }

    fn access(&self) -> Option<&dyn AccessAdmin> {
        Some(self)
    }

    fn upgrades(&self) -> Option<&dyn cluster_admin::upgrade::UpgradeAdmin> {
        Some(&*self.upgrades)
    }

    async fn member_report(&self, name: &str) -> Result<Value, Status> {
        super::node_reports::fetch(&self.mesh, name).await
    }

    fn peer_change_logs(&self) -> Option<&dyn PeerChangeLogs> {
        Some(&self.quorum)
    }

    fn is_node_address(&self, address: IpAddr) -> bool {
        let view = self.mesh.view().borrow().clone();
        view.members.values().flat_map(|member| &member.meta.addresses).any(|known| known.ip() == address)
    }

    fn dns_domain(&self) -> Option<String> {
        Some(self.dns_domain.clone())
    }

    fn planner(&self) -> Option<Arc<dyn Planner>> {
        Some(Arc::new(planner::BuiltInPlanner))
    }

    fn traffic_source(&self) -> cluster_admin::diagnose::TrafficSource {
        planner::traffic
    }

    async fn admin_kubeconfig(&self, lifetime: Duration) -> Result<String, Status> {
        self.named_kubeconfig(ADMIN, lifetime).await
    }
}

/// The API's error for a failed call to the leader.
fn as_status(failure: CallError) -> Status {
    match failure {
        CallError::Refused(Rejection::Forbidden(why)) => Status::new(Reason::Conflict, why),
        CallError::Refused(Rejection::Failed(why)) if why.starts_with("there is no node") => {
            Status::new(Reason::NotFound, why)
        }
        failure => Status::new(Reason::ServiceUnavailable, failure.to_string()),
    }
}
