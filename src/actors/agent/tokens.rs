//! Tokens of pods' accounts, for their volumes: asked for when a volume is made, and again long before they end.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection, Volume};
use parking_lot::Mutex;
use serde_json::{Value, json};

use shoal_api::credentials::tokens::ServiceAccountTokens;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_plan::pod::files::{TOKEN_SECONDS, projections};
use shoal_registry::authz::{self, Authorizer, Named, RequestAttributes};
use shoal_registry::identity::Identity;
use shoal_registry::{Caller, ResourceRef};
use shoal_world::clock::Clock;

/// Of a token's life, after how many percent the next one is asked for.
const RENEWED_AT: u32 = 80;

/// Whom a token is for, and for how many seconds.
pub type TokenTerms = (String, i64);

/// Makes tokens for a node's pods.
#[async_trait]
pub trait TokenSource: Send + Sync + 'static {
    /// A `TokenRequest` of an account, by its namespace and name, as `node` makes it; gives the answer.
    ///
    /// # Errors
    /// As a client would see it.
    async fn request(&self, node: &str, account: (&str, &str), body: Value) -> Result<Value, Status>;
}

/// The API's own tokens: what a node asks for is authorized as a request is.
pub struct AuthorizedTokens {
    /// Makes them.
    pub tokens: ServiceAccountTokens,
    /// Who may do what.
    pub authorizer: Arc<dyn Authorizer>,
    /// What the authorizer reads, and the store that it follows.
    pub objects: (Arc<shoal_view::ObjectCache>, shoal_store::Store),
}

#[async_trait]
impl TokenSource for AuthorizedTokens {
    async fn request(&self, node: &str, (namespace, name): (&str, &str), body: Value) -> Result<Value, Status> {
        let identity = Identity::node(node);
        let row = Catalog::built_in().by_id(id::SERVICE_ACCOUNTS).ok_or_else(Status::no_such_path)?;
        let object = Some(Named::of(row, "token", namespace, name));
        let request = RequestAttributes { identity: &identity, verb: "create", path: "", object };
        let registry = self.tokens.registry();
        let target = ResourceRef { resource: row, subresource: Some("token"), namespace, name };
        let is_audited = registry.audit().includes_own_writes();
        let record = is_audited.then(|| registry.audit_write(&Caller::new(identity.clone(), 0), "create", &target));
        let issue = async {
            if authz::check(&*self.authorizer, &request).is_err() {
                // The agent reads the store itself, and may know of a new pod before the authorizer does.
                let (cache, store) = &self.objects;
                let _ = tokio::time::timeout(crate::control::CACHE_PATIENCE, cache.reached(store.revision())).await;
                authz::check(&*self.authorizer, &request)?;
            }
            self.tokens.make(&identity, &*self.authorizer, (namespace, name), &body).await
        };
        let issued = issue.await;
        record.unwrap_or_default().set_result(201, &issued);
        issued
    }
}

/// The tokens of a node's pods.
pub struct PodTokens {
    source: Arc<dyn TokenSource>,
    /// By the pod's uid.
    held: Mutex<BTreeMap<String, BTreeMap<TokenTerms, HeldToken>>>,
}

/// A token and its times.
#[derive(Clone)]
pub(super) struct HeldToken {
    pub token: String,
    pub ends: Timestamp,
    renewed_at: Timestamp,
}

impl PodTokens {
    /// None yet.
    pub fn new(source: Arc<dyn TokenSource>) -> Self {
        Self { source, held: Mutex::default() }
    }

    /// The tokens that a volume holds, new ones where it is time; and when to ask again.
    ///
    /// # Errors
    /// Why one of them cannot be had.
    pub async fn of_volume(
        &self,
        node: &str,
        clock: &dyn Clock,
        pod: &Pod,
        volume: &Volume,
    ) -> Result<(BTreeMap<TokenTerms, String>, Option<Timestamp>), String> {
        let (mut tokens, mut renewals) = (BTreeMap::new(), Vec::new());
        for terms in terms(volume) {
            let held = self.of_pod(node, clock, pod, &terms).await?;
            renewals.push(held.renewed_at);
            tokens.insert(terms, held.token);
        }
        Ok((tokens, renewals.into_iter().min()))
    }

    /// One token of a pod's account, a new one where it is time.
    pub(super) async fn of_pod(
        &self,
        node: &str,
        clock: &dyn Clock,
        pod: &Pod,
        terms: &TokenTerms,
    ) -> Result<HeldToken, String> {
        let (now, uid) = (clock.now(), pod.metadata.uid.clone().unwrap_or_default());
        let known = self.held.lock().get(&uid).and_then(|held| held.get(terms)).cloned();
        let held = match known.filter(|known| now < known.renewed_at) {
            Some(known) => known,
            None => self.request(node, pod, terms, now).await?,
        };
        self.held.lock().entry(uid).or_default().insert(terms.clone(), held.clone());
        Ok(held)
    }

    async fn request(&self, node: &str, pod: &Pod, terms: &TokenTerms, now: Timestamp) -> Result<HeldToken, String> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
        let audiences: Vec<&str> = Some(terms.0.as_str()).filter(|audience| !audience.is_empty()).into_iter().collect();
        let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid });
        let body = json!({
            "spec": { "audiences": audiences, "expirationSeconds": terms.1, "boundObjectRef": bound },
        });
        let asked = self.source.request(node, (namespace, account), body).await;
        let answer = asked.map_err(|status| format!("failed to fetch token: {}", status.message))?;
        let text = |pointer: &str| answer.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let ends = Timestamp::parse(text("/status/expirationTimestamp")).unwrap_or(now);
        let renewed_at = now + ends.since(now) * RENEWED_AT / 100;
        Ok(HeldToken { token: text("/status/token").to_owned(), ends, renewed_at })
    }

    /// A pod is over.
    pub fn forget(&self, uid: &str) {
        self.held.lock().remove(uid);
    }
}

/// What a source of a volume asks for.
fn asked(source: &ServiceAccountTokenProjection) -> TokenTerms {
    (source.audience.clone().unwrap_or_default(), source.expiration_seconds.unwrap_or(TOKEN_SECONDS))
}

fn terms(volume: &Volume) -> Vec<TokenTerms> {
    projections(volume).filter_map(|source| source.service_account_token.as_ref()).map(asked).collect()
}
