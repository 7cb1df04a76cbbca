//! The cluster's own paths of the API, as this node serves them: members, tokens, the authority.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::authority_client::{AuthorityClient, AuthorityRequest, AuthorityResponse};
use super::cluster_config::{ClusterConfig, TOKEN_TYPE};
use super::quorum::Quorum;
use super::recovery::Recovery;
use shoal_api::cluster_admin::{self, ADMIN_TTL, ClusterAdmin, PodScope};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{CallError, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::token::SECRET_NAME_PREFIX;
use shoal_mesh::identity::{self, Identity, JoinToken, LiveIdentity, TokenRecord};
use shoal_mesh::member::{Life, View};
use shoal_model::NodeId;
use shoal_plan::cluster::placement;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_plan::cluster::status::StatusReport;
use shoal_view::ObjectCache;
use shoal_world::World;

/// Most tokens at a time; those that are over are removed first.
pub const MAX_TOKENS: usize = 1_000;

/// What serving them takes.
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
    /// Where kubeconfigs find the API: this node's address for others (a URL).
    pub server: String,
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
            _ => Err(Status::internal("the authority answered something else")),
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

    /// Removes tokens that let nobody in any more.
    async fn tidy(&self) -> Result<usize, Status> {
        let (now, mut left) = (self.world.clock.now(), 0);
        for (name, page) in self.cluster_config.secrets(TOKEN_TYPE)? {
            match TokenRecord::from_secret_data(&page.entries) {
                Ok(record) if record.is_over(now) => self.cluster_config.remove(id::SECRETS, &name).await?,
                _ => left += 1,
            }
        }
        Ok(left)
    }
}

#[async_trait]
impl ClusterAdmin for Members {
    async fn members(&self) -> Result<Value, Status> {
        let mut view = self.known_members();
        for (node, member) in &mut view.members {
            member.round_trip = self.mesh.links().round_trip(node);
        }
        Ok(cluster_admin::members(&view))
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
            return Err(Status::new(Reason::NotFound, format!("there is no control actor {actor:?}")));
        }
        if placement::WITH_LEADER.contains(&actor) {
            let message = format!("{actor} runs on the node that leads, whichever that is");
            return Err(Status::new(Reason::Conflict, message));
        }
        let votes = |node: &str| self.quorum.voters().any(|voter| voter == node);
        if let Some(node) = node.filter(|node| !votes(node)) {
            return Err(Status::new(Reason::Conflict, format!("{node} is no voter: control actors run on voters")));
        }
        self.cluster_config.execute(placement::note(actor, placement::WISH, node.map(str::to_owned))).await?;
        let message = match node {
            Some(node) => format!("{actor} runs on {node} while that answers"),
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

    async fn create_token(&self, ttl: Duration, uses: Option<u32>) -> Result<Value, Status> {
        if self.tidy().await? >= MAX_TOKENS {
            return Err(Status::new(Reason::Conflict, format!("there are {MAX_TOKENS} tokens already; revoke some")));
        }
        let token = JoinToken::generate(&mut self.world.entropy.fork(), self.live.bundle().signing());
        let record = TokenRecord::new(&token, self.world.clock.now(), ttl, uses);
        self.cluster_config.create_secret(&record.secret_name(), TOKEN_TYPE, &record.to_secret_data()).await?;
        Ok(json!({ "token": token.to_string(), "id": record.id, "expires": record.expires.rfc3339() }))
    }

    async fn tokens(&self) -> Result<Value, Status> {
        self.cluster_config.refresh().await?;
        let mut items = Vec::new();
        for (_, page) in self.cluster_config.secrets(TOKEN_TYPE)? {
            let record = TokenRecord::from_secret_data(&page.entries);
            let record = record.map_err(|error| Status::internal(error.to_string()))?;
            items.push(json!({
                "id": record.id, "created": record.created.rfc3339(), "expires": record.expires.rfc3339(),
                "usesLeft": record.uses_left,
            }));
        }
        Ok(json!({ "items": items }))
    }

    async fn revoke_token(&self, id: &str) -> Result<Value, Status> {
        self.cluster_config.refresh().await?;
        let name = format!("{SECRET_NAME_PREFIX}{id}");
        if self.cluster_config.read(id::SECRETS, &name)?.is_none() {
            return Err(Status::new(Reason::NotFound, format!("there is no token {id:?}")));
        }
        self.cluster_config.remove(id::SECRETS, &name).await?;
        Ok(json!({ "message": format!("token {id} lets nobody in any more") }))
    }

    async fn rotate_authority(&self) -> Result<Value, Status> {
        self.done(AuthorityRequest::Rotate).await
    }

    async fn admin_kubeconfig(&self, lifetime: Duration) -> Result<String, Status> {
        if !ADMIN_TTL.contains(&lifetime) {
            return Err(Status::bad_request("a kubeconfig is good for 1 minute to 365 days"));
        }
        let made = self.identity.lock().admin_kubeconfig(&self.server, lifetime, self.world.clock.now());
        made.map_err(|error| match error {
            identity::Error::NoAuthority => {
                let voters: Vec<String> = self.quorum.voters().collect();
                let message = format!("this node does not vote; run it on one that does: {}", voters.join(", "));
                Status::new(Reason::Conflict, message)
            }
            error => Status::internal(error.to_string()),
        })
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
