//! Verification of ServiceAccount tokens, for requests and for `TokenReview`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::HeaderMap;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::bound::Lifetime;
use super::jwt::{self, Claims, ISSUER};
use super::keys::{self, TokenKeys};
use crate::credentials::authenticator::{Authentication, Authenticator, bearer};
use crate::credentials::oidc::OidcUsers;
use crate::request::peer::Peer;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_kube::strategy::Requester as _;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_registry::identity::Identity;
use shoal_registry::{Registry, store_failure};
use shoal_store::Record;
use shoal_world::memory::ExpiringCache;

/// Tokens whose signature was checked and is not checked again.
const REMEMBERED_MAX: usize = 4096;
/// How far clocks may be apart.
const SKEW: Duration = Duration::from_secs(10);

/// Makes tokens, and knows whose they are.
pub struct ServiceAccountTokens {
    pub(super) registry: Arc<Registry>,
    pub(super) keys: TokenKeys,
    /// Token Secrets that the garbage collector would not delete with their ServiceAccount, each with that account's
    /// key and last seen revision.
    pub(super) tracked_secrets: Mutex<BTreeMap<ObjectKey, (ObjectKey, Revision)>>,
    remembered: Arc<ExpiringCache<Box<str>, Arc<Claims>>>,
}

/// A token that is believed.
pub struct Believed {
    /// Whose it is.
    pub identity: Identity,
    /// What it says.
    claims: Arc<Claims>,
}

impl ServiceAccountTokens {
    /// Tokens of the accounts in a registry.
    pub fn new(registry: Arc<Registry>) -> Self {
        let remembered = ExpiringCache::new(REMEMBERED_MAX);
        Self { keys: TokenKeys::default(), tracked_secrets: Mutex::default(), remembered, registry }
    }

    /// The registry that holds the accounts.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The keys by which others know the cluster's tokens (RFC 7517).
    pub fn published_keys(&self) -> Value {
        json!({ "keys": self.keys.known(&self.registry).iter().map(keys::TokenKey::published).collect::<Vec<_>>() })
    }

    /// Creates, rotates or migrates the signing keys if that is due, so that nodes that cannot write them find them.
    ///
    /// # Errors
    /// If there is no key and none can be stored.
    pub async fn keep_keys(&self) -> Result<(), Status> {
        // A new cluster gets its feature level in a moment, and its keys should never have been a Secret.
        if self.registry.store().level() == 0 {
            return Ok(());
        }
        self.keys.signing(&self.registry).await.map(drop)
    }

    /// Whose a token is, where it is for one of `audiences`.
    ///
    /// # Errors
    /// Why it is not believed: for the log, not for the client.
    pub async fn judge(&self, token: &str, audiences: &[String]) -> Result<Believed, String> {
        let claims = self.claims(token)?;
        let now = self.registry.world().clock.now();
        if !claims.audiences.iter().any(|one| audiences.contains(one)) {
            return Err(format!("it has the wrong audience: {:?}", claims.audiences));
        }
        if claims.expires_at() <= now {
            return Err("it has expired".to_owned());
        }
        if claims.valid_from() > now + SKEW {
            return Err("it is not valid yet".to_owned());
        }
        let own = &claims.cluster;
        let account = (id::SERVICE_ACCOUNTS, &own.service_account);
        let pod = own.pod.as_ref().map(|pod| (id::PODS, pod));
        let secret = own.secret.as_ref().map(|secret| (id::SECRETS, secret));
        // The node of a pod may be gone before the pod is.
        let node = own.node.as_ref().filter(|_| own.pod.is_none()).map(|node| (id::NODES, node));
        for (resource, named) in [Some(account), pod, secret, node].into_iter().flatten() {
            let namespace = if resource == id::NODES { "" } else { &own.namespace };
            let found = self.find(resource, namespace, &named.name).await.map_err(|status| status.message)?;
            let lifetime = found.as_deref().map(Lifetime::of).transpose().map_err(|status| status.message)?;
            match lifetime.filter(|lifetime| lifetime.uid == named.uid) {
                None => return Err(format!("its {resource} {:?} no longer exists", named.name)),
                Some(lifetime) if lifetime.has_ended(now) => {
                    return Err(format!("its {resource} {:?} has been deleted", named.name));
                }
                Some(_) => {}
            }
        }
        let account = Identity::account(&own.namespace, &own.service_account.name);
        let identity = account.known_as(&own.service_account.uid, claims.extra());
        Ok(Believed { identity, claims })
    }

    /// What a token says, once its signature has been found to be the cluster's.
    fn claims(&self, token: &str) -> Result<Arc<Claims>, String> {
        if let Some(known) = self.remembered.get(token) {
            return Ok(known);
        }
        let claims = Arc::new(jwt::read(token, &self.keys.known(&self.registry))?);
        self.remembered.insert(token.into(), Arc::clone(&claims));
        Ok(claims)
    }

    /// An object, though this replica may be a moment behind.
    pub(super) async fn find(
        &self,
        resource: ResourceId,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Record>>, Status> {
        let (key, store) = (ObjectKey::new(resource, namespace, name), self.registry.store());
        if let Some(record) = store.get(&key) {
            return Ok(Some(record));
        }
        store.barrier().await.map_err(|error| store_failure(&error))?;
        Ok(store.get(&key))
    }

    /// Answers a `TokenReview`: its status. Tokens may be those of `others`.
    pub async fn review(&self, body: &Value, others: &OidcUsers) -> Value {
        let asked = body.pointer("/spec/audiences").and_then(Value::as_array).into_iter().flatten();
        let mut audiences: Vec<String> = asked.filter_map(Value::as_str).map(str::to_owned).collect();
        if audiences.is_empty() {
            audiences.push(ISSUER.to_owned());
        }
        let token = text(body, "/spec/token");
        // Those of others are for whoever believes the cluster's.
        if audiences.iter().any(|one| one == ISSUER)
            && let Some(Ok(identity)) = others.judge(token).await
        {
            return json!({ "authenticated": true, "user": identity.user_info(), "audiences": [ISSUER] });
        }
        match self.judge(token, &audiences).await {
            Ok(believed) => {
                let claims = &believed.claims;
                let shared: Vec<&String> = claims.audiences.iter().filter(|one| audiences.contains(one)).collect();
                json!({ "authenticated": true, "user": believed.identity.user_info(), "audiences": shared })
            }
            Err(reason) => json!({ "user": {}, "error": format!("invalid bearer token: {reason}") }),
        }
    }
}

/// Knows service accounts by their tokens.
pub struct AccountTokens(pub Arc<ServiceAccountTokens>);

#[async_trait]
impl Authenticator for AccountTokens {
    async fn authenticate(&self, _peer: &Peer, headers: &HeaderMap) -> Authentication {
        let Some(token) = bearer(headers) else { return Authentication::NoOpinion };
        match self.0.judge(token, &[ISSUER.to_owned()]).await {
            Ok(believed) => Authentication::Known(believed.identity),
            Err(reason) => Authentication::Refused(reason),
        }
    }
}
