//! Tokens in Secrets. A Secret of the type `kubernetes.io/service-account-token` that names an account is given a token of it, with the
//! certificate that the API is known by; one whose account is gone goes too.
//!
//! Kubernetes' own never expire. These are good for a year and are written anew after half of it, so that keys can be replaced.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::authenticate::ServiceAccountTokens;
use super::bound::Lifetime;
use super::jwt;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_registry::authz::BuiltIn;
use shoal_registry::identity::Identity;
use shoal_registry::token_keys::MAX_TOKEN_LIFETIME;
use shoal_registry::{Caller, parse};
use shoal_store::Record;

/// The type of such a Secret.
const TYPE: &str = "kubernetes.io/service-account-token";
/// Annotations: whose token it is.
const NAME: &str = "kubernetes.io/service-account.name";
const UID: &str = "kubernetes.io/service-account.uid";
/// Where each namespace has the certificate.
const ROOT: &str = "kube-root-ca.crt";
/// How long a token must still be good for, or it is made anew.
const LEFT_MIN: Duration = Duration::from_secs(MAX_TOKEN_LIFETIME.as_secs() / 2);
/// Maximum number of tracked Secrets. Any other is deleted at the next change of a Secret; its token is invalid before that.
const MAX_TRACKED: usize = 4096;

impl ServiceAccountTokens {
    /// Gives a Secret what it asks for, where it does.
    ///
    /// # Errors
    /// Where that cannot be made or written.
    pub async fn fill(&self, record: &Record) -> Result<(), Status> {
        if memchr::memmem::find(&record.value, TYPE.as_bytes()).is_none() {
            return Ok(());
        }
        let mut secret = parse(&record.value)?;
        let annotation = |name: &str| at(&secret, "/metadata/annotations").get(name).and_then(Value::as_str);
        let account = annotation(NAME).unwrap_or_default().to_owned();
        if text(&secret, "/type") != TYPE || account.is_empty() || !at(&secret, "/metadata/deletionTimestamp").is_null()
        {
            return Ok(());
        }
        let known = self.find(id::SERVICE_ACCOUNTS, &record.key.namespace, &account).await?;
        let lifetime = known.as_deref().map(Lifetime::of).transpose()?;
        let lifetime = lifetime.filter(|lifetime| annotation(UID).is_none_or(|own| own == lifetime.uid));
        let Some((known, lifetime)) = known.as_deref().zip(lifetime) else {
            let (key, uid) = (record.key.clone(), Some(text(&secret, "/metadata/uid").to_owned()));
            let gone =
                Command::Delete { key, uid, revision: Some(record.modified), propagation: None, grace_seconds: None };
            return self.write(gone).await;
        };
        let uid = lifetime.uid.to_string();
        let owners = list(&secret, "/metadata/ownerReferences");
        let has_owners = !owners.is_empty();
        if owners.iter().any(|owner| text(owner, "/uid") != uid) {
            self.track(&record.key, known);
        }
        if lifetime.has_ended(self.registry.world().clock.now()) {
            return Ok(());
        }
        let root = self.registry.store().get(&ObjectKey::new(id::CONFIG_MAPS, &record.key.namespace, ROOT));
        let root = root.map(|record| parse(&record.value)).transpose()?;
        // It comes soon after the namespace; then the Secret is looked at again.
        let Some(root) = root.as_ref().and_then(|root| root.get("data")?.get("ca.crt")?.as_str()) else {
            return Err(Status::internal(format!("{}/{ROOT} does not exist yet", record.key.namespace)));
        };
        let encoded = |text: &str| Value::from(STANDARD.encode(text));
        let data = at(&secret, "/data");
        let is_same = |name: &str, value: &Value| data.get(name) == Some(value);
        let (root, namespace) = (encoded(root), encoded(&record.key.namespace));
        if is_same("ca.crt", &root) && is_same("namespace", &namespace) && self.lasts(at(data, "/token")) {
            return Ok(());
        }
        let token = self.token_for(&record.key.namespace, &account, &record.key.name).await?;
        let mut data = at(&secret, "/data").as_object().cloned().unwrap_or_default();
        data.extend([("ca.crt".into(), root), ("namespace".into(), namespace), ("token".into(), encoded(&token))]);
        set(&mut secret, "data", data);
        if let Some(annotations) = secret.pointer_mut("/metadata/annotations") {
            set(annotations, UID, uid.clone());
        }
        // The garbage collector deletes an object only when all its owners are gone, so a second owner would keep the
        // Secret alive after its first owner.
        if let Some(metadata) = secret.get_mut("metadata").filter(|_| !has_owners) {
            let owner = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "name": account, "uid": uid });
            set(metadata, "ownerReferences", json!([owner]));
        }
        let (key, revision) = (record.key.clone(), record.modified);
        self.write(Command::Update { key, subresource: None, revision, body: secret }).await
    }

    /// Whether the ServiceAccount of a Secret with other owners has changed or is gone. The garbage collector leaves such a
    /// Secret alone, so the caller must [fill](Self::fill) all Secrets again. Each change is reported once.
    pub fn take_account_change(&self) -> bool {
        let store = self.registry.store();
        let mut tracked = self.tracked_secrets.lock();
        let (is_full, mut has_change) = (tracked.len() >= MAX_TRACKED, false);
        tracked.retain(|secret, (account, revision)| {
            // Reading a Secret goes to the disk, so deleted ones are looked for only when their space is needed.
            if is_full && store.get(secret).is_none() {
                return false;
            }
            let is_unchanged = store.get(account).is_some_and(|account| account.modified == *revision);
            has_change |= !is_unchanged;
            is_unchanged
        });
        has_change
    }

    fn track(&self, secret: &ObjectKey, account: &Record) {
        let mut tracked = self.tracked_secrets.lock();
        if tracked.len() < MAX_TRACKED {
            tracked.insert(secret.clone(), (account.key.clone(), account.modified));
        }
    }

    /// Whether a token, as a Secret has it, is good for long enough.
    fn lasts(&self, token: &Value) -> bool {
        let token = token.as_str().and_then(|text| STANDARD.decode(text).ok());
        let token = token.and_then(|token| String::from_utf8(token).ok()).unwrap_or_default();
        let claims = jwt::read(&token, &self.keys.known(&self.registry));
        claims.is_ok_and(|claims| claims.expires_at().since(self.registry.world().clock.now()) > LEFT_MIN)
    }

    async fn token_for(&self, namespace: &str, account: &str, secret: &str) -> Result<String, Status> {
        let bound = json!({ "kind": "Secret", "apiVersion": "v1", "name": secret });
        let body = json!({ "spec": { "expirationSeconds": MAX_TOKEN_LIFETIME.as_secs(), "boundObjectRef": bound } });
        let made = self.make(&Identity::controller("account-tokens"), &BuiltIn, (namespace, account), &body).await?;
        Ok(text(&made, "/status/token").to_owned())
    }

    /// Somebody else may have written meanwhile; then the change is looked at.
    async fn write(&self, command: Command) -> Result<(), Status> {
        let writer = Caller::new(Identity::controller("account-tokens"), 0);
        match self.registry.execute(&writer, command).await {
            Err(status) if status.code != 409 && status.code != 404 => Err(status),
            _ => Ok(()),
        }
    }
}
