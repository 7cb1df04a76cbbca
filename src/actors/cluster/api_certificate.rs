//! The certificate that clients of the API are shown: a voter signs its own, a standby is given one by whoever leads, and
//! no other node has any. Its addresses follow the members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::ActorProcessingErr;
use tokio::time::Instant;

use super::authority_client::{AuthorityClient, AuthorityRequest, AuthorityResponse};
use crate::service::Service as Task;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::{ApiNames, Credential, Identity, Lifetimes, LiveIdentity, request};
use shoal_mesh::member::Life;
use shoal_model::NodeId;
use shoal_store::Store;
use shoal_world::World;
use shoal_world::tick;

/// Most addresses in the certificate. Clients find the API at further ones too, by the name that kubeconfigs give.
const MAX_ADDRESSES: usize = 128;
/// Most addresses that are known of one node.
const MAX_OF_ONE: usize = 4;
/// How often is looked at what time changes.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How soon a standby repeats a request for missing names. The leader may have other settings or an older release.
const REQUEST_AGAIN_AFTER: Duration = Duration::from_secs(15);
/// Shortest time between two looks: members come in numbers.
const PAUSE: Duration = Duration::from_millis(200);
/// So much more for each member: a look reads all of them.
const PAUSE_EACH: Duration = Duration::from_millis(2);

/// Where clients may find the API: this node's own addresses, and those that other members were seen at. What a member
/// only says of itself does not count. Clones share what was seen.
#[derive(Clone)]
pub struct ApiAddresses {
    own: ApiNames,
    mesh: Mesh,
    settings: LiveSettings,
    seen: Arc<Mutex<BTreeMap<NodeId, BTreeSet<IpAddr>>>>,
}

impl ApiAddresses {
    /// Begins with this node's own.
    pub fn new(own: ApiNames, mesh: Mesh, settings: LiveSettings) -> Self {
        Self { own, mesh, settings, seen: Arc::default() }
    }

    /// The names that do not depend on the members.
    fn configured(&self) -> ApiNames {
        let mut names = ApiNames { cluster_domain: self.own.cluster_domain.clone(), ..ApiNames::default() };
        let settings = self.settings.current();
        names.extend(settings.api.tls_sans.iter().map(String::as_str));
        names.addresses.extend(settings.api.address);
        names
    }

    /// The names of now.
    pub fn names(&self) -> ApiNames {
        let view = self.mesh.view().borrow().clone();
        let links = self.mesh.links();
        let mut seen = self.seen.lock();
        seen.retain(|node, _| view.members.get(node).is_some_and(|member| member.life != Life::Left));
        for node in view.reachable().map(|member| &member.node).filter(|node| links.is_relayed(node) == Some(false)) {
            if let Some(at) = links.remote(node) {
                note(seen.entry(node.clone()).or_default(), at.ip());
            }
        }
        let others = seen.values().flatten().copied().filter(|address| !self.own.addresses.contains(address));
        let mut names = self.configured();
        names.addresses.extend(self.own.addresses.iter().copied().chain(others).take(MAX_ADDRESSES));
        names
    }
}

/// Of a node that was seen in many places only the last one is kept.
fn note(places: &mut BTreeSet<IpAddr>, at: IpAddr) {
    if !places.contains(&at) && places.len() >= MAX_OF_ONE {
        places.clear();
    }
    places.insert(at);
}

/// What keeping it takes.
#[derive(Clone)]
pub struct ApiCertificate {
    /// The authority's key, where it is here; and where a standby's certificate is kept.
    pub identity: Arc<Mutex<Identity>>,
    /// Where it is shown.
    pub live: LiveIdentity,
    /// Who votes.
    pub store: Store,
    /// Members.
    pub mesh: Mesh,
    /// The way to the leader's authority.
    pub authority_client: AuthorityClient,
    /// Its names.
    pub addresses: ApiAddresses,
    /// How long it lives, as a node's own.
    pub lifetimes: Lifetimes,
    /// Clock.
    pub world: World,
}

impl ApiCertificate {
    /// Shows what can be had without asking anybody: a new one where the authority's key is here, else the one that was
    /// kept.
    pub fn begin(&self) {
        let kept = self.identity.lock().api();
        if !self.sign()
            && let Some(kept) = kept
            && let Err(error) = self.live.serve_api(Some(&kept))
        {
            tracing::warn!(%error, "the stored API serving certificate is invalid");
        }
    }

    /// The child `api-certificate` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("api-certificate", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let (mut view, mut own) = (self.mesh.view(), self.live.changes());
        let mut settings = self.addresses.settings.subscribe();
        let mut requested = None;
        loop {
            let configured = self.addresses.configured();
            self.keep(&configured, &mut requested).await;
            let members = u32::try_from(view.borrow().members.len()).unwrap_or(0);
            tokio::time::sleep(LOOK_EVERY.min(PAUSE + PAUSE_EACH * members)).await;
            tokio::select! {
                changed = settings.changed() => changed?,
                changed = view.changed() => changed?,
                changed = own.changed() => changed?,
                () = tick::sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// `requested` holds the configured names at the time of a standby's last request.
    async fn keep(&self, configured: &ApiNames, requested: &mut Option<(ApiNames, Instant)>) {
        if self.sign() {
            return;
        }
        let has_names = match requested {
            Some((names, _)) if names != configured => false,
            Some((_, at)) if at.elapsed() < REQUEST_AGAIN_AFTER => true,
            _ => self.live.api_covers(configured),
        };
        let outcome = if self.store.node_of(self.store.raft_id()).is_none() {
            self.give_up()
        } else if has_names && self.live.api_is_fresh(self.lifetimes.renew_fraction, self.world.clock.now()) {
            Ok(())
        } else {
            *requested = Some((configured.clone(), Instant::now()));
            self.ask().await
        };
        if let Err(error) = outcome {
            tracing::debug!(error, "failed to renew the API serving certificate");
        }
    }

    /// Makes it anew where that is due and the authority's key is here; false where it is not.
    fn sign(&self) -> bool {
        let Some(authority) = self.identity.lock().authority().cloned() else { return false };
        let (names, now) = (self.addresses.names(), self.world.clock.now());
        if self.live.api_will_do(&names, self.lifetimes.renew_fraction, now) {
            return true;
        }
        let made = authority.issue_api(&names, self.lifetimes.node, now).map_err(|error| error.to_string());
        let shown = made.and_then(|made| self.live.serve_api(Some(&made)).map_err(|error| error.to_string()));
        // What it was given as a standby.
        let forgotten = self.identity.lock().keep_api(None).map_err(|error| error.to_string());
        if let Err(error) = shown.and(forgotten) {
            tracing::error!(error, "failed to issue the API serving certificate");
        }
        true
    }

    async fn ask(&self) -> Result<(), String> {
        let (key_pem, csr_pem) = request().map_err(|error| error.to_string())?;
        let told = self
            .authority_client
            .ask(AuthorityRequest::ServeApi(csr_pem))
            .await
            .map_err(|failure| failure.to_string())?;
        let AuthorityResponse::Api { certificate_pem } = told else {
            return Err("unexpected response from the leader".into());
        };
        let credential = Credential { certificate_pem, key_pem };
        self.live.serve_api(Some(&credential)).map_err(|error| error.to_string())?;
        self.identity.lock().keep_api(Some(&credential)).map_err(|error| error.to_string())
    }

    /// This node serves the API no more, not even from its copy.
    fn give_up(&self) -> Result<(), String> {
        if self.live.api_certificate().is_none() {
            return Ok(());
        }
        self.live.serve_api(None).map_err(|error| error.to_string())?;
        self.identity.lock().keep_api(None).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_one_node_a_few_addresses_are_known_and_the_last_one_always() {
        let mut places = BTreeSet::new();
        for last in 0..20 {
            note(&mut places, [10, 0, 0, last].into());
            assert!(places.contains(&IpAddr::from([10, 0, 0, last])) && places.len() <= MAX_OF_ONE);
        }
    }
}
