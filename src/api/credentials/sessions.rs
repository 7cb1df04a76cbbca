//! The stored sessions of the dashboard.
//!
//! A session has no permissions of its own. It holds the user's bearer token, which every request presents again. The
//! token is encrypted with a key that derives from the cookie, so neither the store nor a backup reveals it.
//!
//! Sessions are stored beside the token signing keys: the API does not serve them, workers do not receive them, and a
//! restore does not bring a revoked one back.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Mutex;

use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, ResourceId, Revision, Scope, SharedSort as _, Timestamp, Uid};
use shoal_plan::rights::ACCOUNT_PREFIX;
use shoal_registry::encode::encode;
use shoal_registry::{Registry, store_failure};
use shoal_store::{Expect, Op, OpAction, Record, Txn, level, record};
use shoal_world::entropy::Entropy;
use shoal_world::pool;

/// The maximum lifetime of a session.
pub const SESSION_LIFETIME: Duration = Duration::from_hours(10);
/// The sessions of one user, or of the ServiceAccounts of one namespace. Another log-in replaces one of them.
pub const MAX_SESSIONS_PER_USER: usize = 32;
/// The sessions of a cluster.
const MAX_SESSIONS: usize = 2048;
const RESOURCE: ResourceId = ResourceId::new("", record::TOKEN_KEYS);
/// This must sort before the name of the token keys: an older client's restore takes the last record for them.
const NAME_PREFIX: &str = "dashboard-";
const SECRET_BYTES: usize = 32;
const ID_BYTES: usize = 12;

/// The random value of a cookie. It is never stored.
#[derive(Clone)]
pub struct CookieSecret([u8; SECRET_BYTES]);

impl CookieSecret {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut bytes = [0; SECRET_BYTES];
        entropy.fill(&mut bytes);
        Self(bytes)
    }

    pub fn decode(text: &str) -> Option<Self> {
        URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok().map(Self)
    }

    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// Returns 32 bytes that reveal neither the secret nor the bytes for another purpose.
    pub fn derive(&self, purpose: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose.as_bytes())
    }

    /// The public name of the session.
    pub fn session_id(&self) -> String {
        self.derive("id").as_ref().iter().take(ID_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&aead::CHACHA20_POLY1305, self.derive("key").as_ref()).ok().map(LessSafeKey::new)
    }

    fn seal(&self, credential: &SessionCredential, entropy: &dyn Entropy) -> Option<String> {
        let mut nonce = [0; aead::NONCE_LEN];
        entropy.fill(&mut nonce);
        let mut bytes = serde_json::to_vec(credential).ok()?;
        self.cipher()?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes).ok()?;
        Some(URL_SAFE_NO_PAD.encode([nonce.as_slice(), &bytes].concat()))
    }

    fn unseal(&self, sealed: &str) -> Option<SessionCredential> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, bytes) = bytes.split_first_chunk_mut::<{ aead::NONCE_LEN }>()?;
        let plain = self.cipher()?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), bytes).ok()?;
        serde_json::from_slice(plain).ok()
    }
}

/// The part of a session that an administrator can see.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SessionInfo {
    pub id: String,
    pub user: String,
    /// `token` or `oidc`.
    pub via: String,
    pub created: Timestamp,
    pub expires: Timestamp,
}

/// The encrypted part of a session.
#[derive(Clone, Serialize, Deserialize)]
pub struct SessionCredential {
    /// A bearer token.
    pub token: String,
    /// `None` if the token cannot be renewed.
    pub renewal: Option<TokenRenewal>,
}

/// The means to replace an ID token.
#[derive(Clone, Serialize, Deserialize)]
pub struct TokenRenewal {
    pub refresh_token: String,
    /// When the ID token expires.
    pub expires: Timestamp,
    /// When a node should next call the issuer.
    pub due: Timestamp,
}

/// One version of a session, decrypted.
#[derive(Clone)]
pub struct DashboardSession {
    pub secret: CookieSecret,
    pub info: SessionInfo,
    pub credential: SessionCredential,
    revision: Revision,
}

#[derive(Deserialize)]
struct StoredSession<'a> {
    session: SessionInfo,
    sealed: &'a str,
}

/// Reads and writes the sessions of the cluster.
pub struct SessionStore {
    registry: Arc<Registry>,
    /// Serializes this node's log-ins, so that they cannot exceed the limits together.
    creating: Mutex<()>,
    /// Serializes this node's log-outs, so that concurrent requests with one cookie cause one write.
    ending: Mutex<()>,
}

impl SessionStore {
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { registry, creating: Mutex::default(), ending: Mutex::default() }
    }

    /// Returns `None` if the session has expired, was revoked, or never existed.
    pub async fn find(&self, secret: &CookieSecret) -> Result<Option<DashboardSession>, Status> {
        let store = self.registry.store();
        let key = key_of(&secret.session_id());
        if store.get(&key).is_none() {
            // Another node may have created it a moment ago.
            store.barrier().await.map_err(|error| store_failure(&error))?;
        }
        let Some(record) = store.get(&key) else { return Ok(None) };
        let StoredSession { session: info, sealed } = decode(&record)?;
        if info.expires <= self.registry.world().clock.now() {
            return Ok(None);
        }
        let credential = secret.unseal(sealed).ok_or_else(|| Status::internal("failed to decrypt the session"))?;
        Ok(Some(DashboardSession { secret: secret.clone(), info, credential, revision: record.modified }))
    }

    /// Stores a new session. The same transaction deletes expired sessions, so no background task is needed.
    pub async fn create(
        &self,
        secret: &CookieSecret,
        info: &SessionInfo,
        credential: &SessionCredential,
    ) -> Result<(), Status> {
        if self.registry.store().level() < level::TOKEN_KEYS {
            let message = "failed to log in: upgrade all voters and standbys first, or use `shoal dashboard`";
            return Err(Status::new(Reason::ServiceUnavailable, message));
        }
        let _creating = self.creating.lock().await;
        let stored = self.read_all().await?;
        let mut ops: Vec<Op> = obsolete(&stored, info).take(Txn::MAX_OPS - 1).map(|old| deletion(&old.id)).collect();
        if stored.len() - ops.len() >= MAX_SESSIONS {
            let message = format!("failed to log in: the cluster has {MAX_SESSIONS} dashboard sessions; revoke some");
            return Err(Status::new(Reason::TooManyRequests, message));
        }
        ops.push(self.write(secret, info, credential, Expect::Absent)?);
        self.commit(ops).await.map(drop)
    }

    /// Stores the changed credential of `session`. Fails if the session was changed or revoked since it was read.
    pub async fn update(&self, session: &mut DashboardSession) -> Result<(), Status> {
        let op = self.write(&session.secret, &session.info, &session.credential, Expect::Revision(session.revision))?;
        session.revision = self.commit(vec![op]).await?;
        Ok(())
    }

    /// Returns the unexpired sessions, the oldest first.
    pub async fn list(&self) -> Result<Vec<SessionInfo>, Status> {
        let mut sessions = self.read_all().await?;
        let now = self.registry.world().clock.now();
        sessions.retain(|session| now < session.expires);
        Ok(sessions)
    }

    /// Deletes a session that [`Self::find`] has returned, unless it is already deleted.
    pub async fn log_out(&self, session: &DashboardSession) -> Result<(), Status> {
        let _ending = self.ending.lock().await;
        let id = session.info.id.as_str();
        if self.registry.store().get(&key_of(id)).is_none() {
            return Ok(());
        }
        self.revoke(&[id]).await
    }

    /// Deletes sessions by their IDs.
    pub async fn revoke(&self, ids: &[&str]) -> Result<(), Status> {
        for batch in ids.chunks(Txn::MAX_OPS) {
            self.commit(batch.iter().map(|id| deletion(id)).collect()).await?;
        }
        Ok(())
    }

    async fn read_all(&self) -> Result<Vec<SessionInfo>, Status> {
        let store = self.registry.store();
        store.barrier().await.map_err(|error| store_failure(&error))?;
        let page =
            store.list(&Scope::resource(RESOURCE, None), None, None, 0).map_err(|error| store_failure(&error))?;
        let bytes = page.records.iter().map(|record| record.value.len()).sum();
        let decode_all = async {
            let records = page.records.iter().filter(|record| record.key.name.starts_with(NAME_PREFIX));
            records.map(|record| Ok(decode(record)?.session)).collect::<Result<Vec<_>, Status>>()
        };
        let mut sessions = pool::run(bytes, decode_all).await?;
        sessions.shared_sort_by_key(|session| session.created);
        Ok(sessions)
    }

    fn write(
        &self,
        secret: &CookieSecret,
        info: &SessionInfo,
        credential: &SessionCredential,
        expect: Expect,
    ) -> Result<Op, Status> {
        let entropy = &*self.registry.world().entropy;
        let key = key_of(&info.id);
        let sealed =
            secret.seal(credential, entropy).ok_or_else(|| Status::internal("failed to encrypt the session"))?;
        let uid = Uid::random(&mut entropy.fork()).to_string();
        let metadata = json!({ "name": &*key.name, "uid": uid, "creationTimestamp": info.created.rfc3339() });
        let object = json!({ "metadata": metadata, "session": info, "sealed": sealed });
        let action = encode(&key.resource, &object).map_err(|error| Status::internal(error.to_string()))?.into_action();
        Ok(Op { key, expect, action })
    }

    async fn commit(&self, ops: Vec<Op>) -> Result<Revision, Status> {
        let committed = self.registry.store().commit(Txn { ops, fence: None, cause: 0 }).await;
        committed.map(|committed| committed.revision).map_err(|error| store_failure(&error))
    }
}

/// Returns the sessions that `new` replaces, then the expired ones. `stored` has the oldest first.
fn obsolete<'a>(stored: &'a [SessionInfo], new: &SessionInfo) -> impl Iterator<Item = &'a SessionInfo> + use<'a> {
    let (expired, mut live): (Vec<_>, Vec<_>) = stored.iter().partition(|old| old.expires <= new.created);
    live.retain(|old| holder(&old.user) == holder(&new.user));
    // A ServiceAccount replaces its own sessions first, so it cannot end all others of its namespace. The sort is stable.
    live.shared_sort_by_key(|old| old.user != new.user);
    live.truncate((live.len() + 1).saturating_sub(MAX_SESSIONS_PER_USER));
    live.into_iter().chain(expired)
}

/// A user with the `edit` role can create any number of ServiceAccounts, so those of a namespace count as one user.
fn holder(user: &str) -> &str {
    user.rsplit_once(':').filter(|_| user.starts_with(ACCOUNT_PREFIX)).map_or(user, |(namespace, _)| namespace)
}

fn decode(record: &Record) -> Result<StoredSession<'_>, Status> {
    serde_json::from_slice(&record.value).map_err(|_| Status::internal(format!("failed to decode {}", record.key)))
}

fn deletion(id: &str) -> Op {
    Op { key: key_of(id), expect: Expect::Any, action: OpAction::Delete }
}

fn key_of(id: &str) -> ObjectKey {
    ObjectKey::new(RESOURCE, "", &format!("{NAME_PREFIX}{id}"))
}
