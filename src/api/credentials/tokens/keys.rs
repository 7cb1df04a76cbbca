//! The keys that tokens are signed with. All nodes share them in a Secret that only the cluster itself writes; whoever may read the
//! secrets of `kube-system` can be anybody, there as in any cluster.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey};
use serde_json::{Value, json};

use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_registry::identity::Identity;
use shoal_registry::options::WriteOptions;
use shoal_registry::{Caller, Registry, ResourceRef, parse};

/// Where they are.
pub const NAMESPACE: &str = "kube-system";
/// The Secret's name.
pub const NAME: &str = shoal_registry::admission::TOKEN_KEYS;
/// For how long a key signs.
const SIGNS: Duration = Duration::from_hours(30 * 24);
/// For how long a token may be valid at most; a key is kept until none that it signed is.
pub const LIFETIME_MAX: Duration = Duration::from_hours(365 * 24);
const ATTEMPTS: usize = 8;

/// A key.
#[derive(Clone)]
pub struct TokenKey {
    /// What tokens call it.
    pub id: String,
    /// Since when there is one.
    made: Timestamp,
    pkcs8: Vec<u8>,
    pair: Arc<EcdsaKeyPair>,
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenKey({})", self.id)
    }
}

impl TokenKey {
    /// A new one.
    ///
    /// # Errors
    /// Where the system has no randomness.
    pub fn generate(now: Timestamp) -> Result<Self, String> {
        let algorithm = &signature::ECDSA_P256_SHA256_FIXED_SIGNING;
        let made = EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new()).map_err(|error| error.to_string())?;
        Self::read(now, made.as_ref())
    }

    fn read(made: Timestamp, pkcs8: &[u8]) -> Result<Self, String> {
        let algorithm = &signature::ECDSA_P256_SHA256_FIXED_SIGNING;
        let pair =
            EcdsaKeyPair::from_pkcs8(algorithm, pkcs8, &SystemRandom::new()).map_err(|error| error.to_string())?;
        let digest = ring::digest::digest(&ring::digest::SHA256, pair.public_key().as_ref());
        Ok(Self { id: URL_SAFE_NO_PAD.encode(digest), made, pkcs8: pkcs8.to_vec(), pair: Arc::new(pair) })
    }

    /// Signs a message.
    ///
    /// # Errors
    /// Where the system has no randomness.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, String> {
        let signed = self.pair.sign(&SystemRandom::new(), message).map_err(|error| error.to_string())?;
        Ok(signed.as_ref().to_vec())
    }

    /// Whether a signature of a message is its own.
    pub fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, self.pair.public_key().as_ref());
        key.verify(message, signature).is_ok()
    }

    /// Its public half (RFC 7517): an uncompressed point is `4`, `x` and `y`.
    pub fn published(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        let (x, y) = point.get(1..).unwrap_or_default().split_at_checked(32).unwrap_or_default();
        json!({
            "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": self.id,
            "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y),
        })
    }
}

/// The keys as they were read last.
#[derive(Default)]
pub struct TokenKeys(Mutex<(Revision, Arc<[TokenKey]>)>);

impl TokenKeys {
    /// Every key, the newest first.
    pub fn known(&self, registry: &Registry) -> Arc<[TokenKey]> {
        let Some(record) = registry.store().get(&ObjectKey::new(id::SECRETS, NAMESPACE, NAME)) else {
            return Arc::default();
        };
        let mut kept = self.0.lock();
        if kept.0 != record.modified {
            *kept = (record.modified, parse(&record.value).map(|secret| read(&secret)).unwrap_or_default().into());
        }
        Arc::clone(&kept.1)
    }

    /// The key that signs now: made, or replaced by a new one, where it is time.
    ///
    /// # Errors
    /// Where none can be made or written.
    pub async fn signing(&self, registry: &Registry) -> Result<TokenKey, Status> {
        for _ in 0..ATTEMPTS {
            let (known, now) = (self.known(registry), registry.world().clock.now());
            if let Some(newest) = known.first().filter(|newest| now < newest.made + SIGNS) {
                return Ok(newest.clone());
            }
            let new = TokenKey::generate(now).map_err(Status::internal)?;
            let kept = known.iter().filter(|key| now < key.made + SIGNS + LIFETIME_MAX);
            match write(registry, std::iter::once(&new).chain(kept)).await {
                Ok(()) => return Ok(new),
                // Somebody else has made one just now.
                Err(status) if status.code == 409 => {
                    registry.store().barrier().await.map_err(|error| shoal_registry::store_failure(&error))?;
                }
                // Nodes that do not vote write none, and an old key signs as well.
                Err(status) => return known.first().cloned().ok_or(status),
            }
        }
        Err(Status::internal("too many conflicts while updating the token signing keys; try again"))
    }
}

/// Entries are named after the time at which the key was made, in microseconds.
fn read(secret: &Value) -> Vec<TokenKey> {
    let data = secret.get("data").and_then(Value::as_object).into_iter().flatten();
    let key = |(made, text): (&String, &Value)| {
        let made = Timestamp(made.parse().ok()?);
        let key = STANDARD.decode(text.as_str()?).ok().and_then(|pkcs8| TokenKey::read(made, &pkcs8).ok());
        if key.is_none() {
            tracing::error!(made = %made.rfc3339(), "cannot decode a token signing key; tokens signed with it are rejected");
        }
        key
    };
    let mut keys: Vec<TokenKey> = data.filter_map(key).collect();
    keys.sort_by_key(|key| std::cmp::Reverse(key.made));
    keys
}

async fn write(registry: &Registry, keys: impl Iterator<Item = &TokenKey>) -> Result<(), Status> {
    let data: Value = keys.map(|key| (key.made.0.to_string(), Value::from(STANDARD.encode(&key.pkcs8)))).collect();
    let (catalog, caller) = (registry.catalog(), Caller::new(Identity::controller("token-keys"), 0));
    let row = catalog.by_id(id::SECRETS).ok_or_else(Status::no_such_path)?;
    let old = registry.store().get(&ObjectKey::new(id::SECRETS, NAMESPACE, NAME));
    let mut metadata = json!({ "name": NAME, "namespace": NAMESPACE });
    if let Some(old) = &old {
        metadata["resourceVersion"] = old.modified.to_string().into();
    }
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "shoal.dev/token-keys", "data": data,
    });
    let options = WriteOptions::default();
    if old.is_some() {
        let place = ResourceRef::object(row, NAMESPACE, NAME);
        registry.update(&caller, &place, body, &options).await.map(drop)
    } else {
        registry.create(&caller, row, NAMESPACE, body, &options).await.map(drop)
    }
}
