//! The ES256 keys that sign tokens, and their rotation. [`shoal_registry::token_keys`] stores them.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey};
use serde_json::{Value, json};

use shoal_kube::status::Status;
use shoal_model::{Revision, Timestamp};
use shoal_registry::token_keys::{KeyEntries, SIGNING_PERIOD, StoredKeys};
use shoal_registry::{Registry, store_failure};
use shoal_store::{self as store, Txn};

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

/// The decoded keys, with the revision that they were read at.
#[derive(Default)]
pub struct TokenKeys(Mutex<(Option<Revision>, Arc<[TokenKey]>)>);

impl TokenKeys {
    /// Every key, the newest first.
    pub fn known(&self, registry: &Registry) -> Arc<[TokenKey]> {
        self.decoded(&StoredKeys::read(registry.store()))
    }

    /// The key that signs now. Creates, rotates or migrates the stored keys first if that is due.
    ///
    /// # Errors
    /// If there is no key and none can be stored.
    pub async fn signing(&self, registry: &Registry) -> Result<TokenKey, Status> {
        for _ in 0..ATTEMPTS {
            let stored = StoredKeys::read(registry.store());
            let now = registry.world().clock.now();
            let newest = self.decoded(&stored).first().cloned();
            let key = match &newest {
                Some(key) if now >= key.made + SIGNING_PERIOD => TokenKey::generate(now).map_err(Status::internal)?,
                Some(key) if stored.needs_migration() => key.clone(),
                Some(key) => return Ok(key.clone()),
                None => TokenKey::generate(now).map_err(Status::internal)?,
            };
            let mut entries = stored.entries()?;
            entries.drop_expired(now);
            entries.0.insert(key.made, STANDARD.encode(&key.pkcs8));
            let ops = stored.replace(&entries, registry.world())?;
            match registry.store().commit(Txn { ops, fence: None, cause: 0 }).await {
                Ok(_) => {
                    if stored.needs_migration() {
                        tracing::info!("moved the ServiceAccount signing keys out of their Secret");
                    }
                    return Ok(key);
                }
                // Another node has changed the keys.
                Err(store::Error::Conflict { .. }) => {
                    registry.store().barrier().await.map_err(|error| store_failure(&error))?;
                }
                // This node may be unable to write. The previous key still signs valid tokens.
                Err(error) => return newest.ok_or_else(|| store_failure(&error)),
            }
        }
        Err(Status::internal("too many conflicts while updating the token signing keys; try again"))
    }

    fn decoded(&self, stored: &StoredKeys) -> Arc<[TokenKey]> {
        let mut cached = self.0.lock();
        if cached.0 != stored.revision() {
            let entries = stored.entries().inspect_err(|status| tracing::error!("{}", status.message));
            *cached = (stored.revision(), entries.map(|entries| decode(&entries)).unwrap_or_default());
        }
        Arc::clone(&cached.1)
    }
}

fn decode(entries: &KeyEntries) -> Arc<[TokenKey]> {
    let key = |(made, text): (&Timestamp, &String)| {
        let key = STANDARD.decode(text).ok().and_then(|pkcs8| TokenKey::read(*made, &pkcs8).ok());
        if key.is_none() {
            tracing::error!(made = %made.rfc3339(), "cannot decode a token signing key; tokens signed with it are rejected");
        }
        key
    };
    entries.0.iter().rev().filter_map(key).collect()
}
