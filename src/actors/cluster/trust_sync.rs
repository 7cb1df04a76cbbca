//! This node's standing: whom it believes and refuses follows the cluster's own objects, and what it holds is told, so
//! that the authority knows when all are ready for its next step.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use ractor::ActorProcessingErr;

use super::authority_client::{AuthorityClient, AuthorityRequest, AuthorityResponse};
use super::authority_service::AuthorityService;
use super::authority_service::rotation::{CERTIFICATE, bundle_of, note, report};
use super::client_certificates::user_records::UserRecords;
use super::cluster_config::{AUTHORITIES, ClusterConfig, NAMESPACE, Page, REVOKED};
use crate::executor::Executor;
use crate::node::joining;
use crate::node::remembered::Remembered;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::{Bundle, Identity, LiveIdentity, NodeRequest, OwnAuthority, Revocations, Signer};
use shoal_model::{ObjectKey, Scope};
use shoal_store::Store;
use shoal_view::{ObjectCache, Watcher};
use shoal_world::tick;

/// How often is looked at what time alone changes.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The same on a worker that has told what it holds: it has neither an authority nor a kubeconfig to look after.
const LOOK_RARELY: Duration = Duration::from_mins(1);
/// The same before the first objects are here.
const SOON: Duration = Duration::from_millis(100);

/// What keeping it takes.
#[derive(Clone)]
pub struct TrustSync {
    /// Keys on disk.
    pub identity: Arc<Mutex<Identity>>,
    /// What is shown and believed.
    pub live: LiveIdentity,
    /// The cluster's own objects.
    pub cluster_config: ClusterConfig,
    /// Where they are followed.
    pub store: Store,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// The authority; it works where this node leads.
    pub authority_service: Arc<AuthorityService>,
    /// This node's name.
    pub node: String,
    /// Writes as this node.
    pub agent: Arc<dyn Executor>,
    /// Judges every connection again.
    pub recheck: Arc<dyn Fn() + Send + Sync>,
    /// Keeps the administrator's kubeconfig fresh, where there is one.
    pub kubeconfig: Arc<dyn Fn(&Identity) + Send + Sync>,
}

impl TrustSync {
    /// The child `trust-sync` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("trust-sync", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let scope = Scope::resource(id::CONFIG_MAPS, Some(NAMESPACE));
        let mut watcher = Watcher::new(Arc::new(self.store.clone()), scope).without_list();
        watcher.changed().await;
        let mut own = self.live.changes();
        loop {
            self.obey();
            let wait = self.keep().await.unwrap_or_else(|error| {
                tracing::debug!(error = error.message, "failed to report this node's trusted CAs");
                LOOK_EVERY
            });
            tokio::select! {
                () = watcher.changed() => {}
                _ = own.changed() => {}
                () = tick::sleep(wait) => {}
            }
        }
    }

    /// Believes and refuses whom the cluster says. What cannot be read changes nothing.
    pub fn obey(&self) {
        for error in [self.believe(), self.refuse(), self.revoke_users()].into_iter().filter_map(Result::err) {
            tracing::error!(
                error = error.message,
                "failed to update the trusted CAs or revocations; keeping the old ones"
            );
        }
    }

    fn revoke_users(&self) -> Result<(), Status> {
        let revoked = UserRecords(self.cluster_config.clone()).revocations()?;
        if revoked != *self.live.revoked_users() {
            let mut identity = self.identity.lock();
            identity.set_revoked_users(revoked.clone());
            // In this order, so that the node's own kubeconfig is valid at all times.
            (self.kubeconfig)(&identity);
            self.live.revoke_users(revoked);
        }
        Ok(())
    }

    fn believe(&self) -> Result<(), Status> {
        // The authority writes that object: the bundle of whoever leads is never behind.
        if self.store.leads() && self.authority_service.holds_key() {
            return Ok(());
        }
        let Some(page) = self.cluster_config.read(id::CONFIG_MAPS, AUTHORITIES)? else { return Ok(()) };
        let bundle = bundle_of(&page)?;
        if bundle == self.live.bundle() {
            return Ok(());
        }
        self.keep_bundle(bundle)
    }

    fn keep_bundle(&self, bundle: Bundle) -> Result<(), Status> {
        let mut identity = self.identity.lock();
        if identity.authority().is_some_and(|held| held.fingerprint() != bundle.signing()) {
            tracing::debug!("the signing CA changed; waiting for the leader to send its key");
            return Ok(());
        }
        identity.trust(bundle.clone()).map_err(failed)?;
        self.live.trust(&bundle).map_err(failed)?;
        (self.kubeconfig)(&identity);
        (self.recheck)();
        Ok(())
    }

    fn refuse(&self) -> Result<(), Status> {
        let pages = self.cluster_config.pages(REVOKED)?;
        if pages.is_empty() {
            return Ok(());
        }
        let read = |(_, page): &(String, Page)| Revocations::from_data(&page.entries).map_err(failed);
        let read: Vec<Revocations> = pages.iter().map(read).collect::<Result<_, _>>()?;
        let revocations = read.into_iter().fold(Revocations::default(), Revocations::with);
        if revocations != *self.live.revocations() {
            self.live.revoke(revocations);
            (self.recheck)();
        }
        Ok(())
    }

    /// The authority's next step, and this node's report. Gives how long to wait before the next look.
    async fn keep(&self) -> Result<Duration, Status> {
        if !self.cache.is_filled() {
            return Ok(SOON);
        }
        let mut wait = LOOK_EVERY;
        if self.authority_service.is_open() && !self.authority_service.holds_key() {
            self.authority_service.found_anew()?;
        }
        if self.authority_service.is_open() && self.authority_service.holds_key() {
            wait = self.authority_service.keep().await?.unwrap_or(wait);
        }
        (self.kubeconfig)(&self.identity.lock());
        let is_told = self.tell().await?;
        Ok(if is_told && self.store.is_worker() { LOOK_RARELY } else { wait })
    }

    /// Says whether the Node has this node's report.
    async fn tell(&self) -> Result<bool, Status> {
        let key = ObjectKey::new(id::NODES, "", &self.node);
        let known = {
            let snapshot = self.cache.snapshot();
            let Some(node) = snapshot.get(&key) else { return Ok(false) };
            node.meta.annotations.as_ref().and_then(|all| all.get(CERTIFICATE)).cloned()
        };
        let Some(issuer) = self.live.issuer() else { return Ok(false) };
        let text = report(issuer, self.live.certificate().not_after, &self.live.bundle());
        if known.as_ref() == Some(&text) {
            return Ok(true);
        }
        let command = note(&self.node, text);
        self.agent.execute(&format!("system:node:{}", self.node), 0, command).await.map(|_| true)
    }
}

/// Signs this node's next certificate: here where the authority's key is, which only nodes that vote have, else the
/// leader's authority does. So a quorum that is lost for long does not end the voters' certificates.
pub struct DeskSigner {
    /// The addresses given with `--join`.
    pub seeds: Vec<std::net::SocketAddr>,
    /// The way to the leader's authority.
    pub authority_client: AuthorityClient,
    /// The key that may be here.
    pub own: OwnAuthority,
    /// What this node believes.
    pub live: LiveIdentity,
    /// The data directory, which says where others were.
    pub data: PathBuf,
}

#[async_trait]
impl Signer for DeskSigner {
    async fn sign(&self, request: NodeRequest) -> Result<String, String> {
        if self.own.is_here() {
            return self.own.sign(request).await;
        }
        match self.authority_client.ask(AuthorityRequest::Renew(request)).await {
            Ok(AuthorityResponse::Renewed { chain_pem, .. }) => Ok(chain_pem),
            Ok(_) => Err("unexpected response from the leader".into()),
            Err(failure) => Err(failure.to_string()),
        }
    }

    async fn take_back(&self, request: NodeRequest) -> Result<String, String> {
        if self.own.is_here() {
            return self.own.sign(request).await;
        }
        let remembered = Remembered::load(&self.data).map_err(|error| error.to_string())?;
        let mut peers = remembered.map(|remembered| remembered.peers).unwrap_or_default();
        // The empty name sorts first: remembered addresses may be outdated.
        peers.insert(String::new(), self.seeds.clone());
        let back = joining::come_back(&peers, &self.live.bundle(), request, &self.own.world).await;
        let back = back.map_err(|error| error.to_string())?;
        let bundle = Bundle::from_pem(&back.authorities_pem).map_err(|error| error.to_string())?;
        self.own.identity.lock().trust(bundle.clone()).map_err(|error| error.to_string())?;
        self.live.trust(&bundle).map_err(|error| error.to_string())?;
        tracing::warn!("this node's certificate had expired; the cluster recognized its key and issued a new one");
        Ok(back.node_chain_pem)
    }
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
