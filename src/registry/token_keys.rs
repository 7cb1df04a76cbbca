//! Storage of the ServiceAccount token signing keys.
//!
//! From feature level [`level::TOKEN_KEYS`] on, the keys are one record of a resource that the API does not serve. Below
//! that level they are a Secret, which older releases read. The first write at the new level moves them in one
//! transaction. Both forms have the same `data`: the creation time of each key in microseconds, and its PKCS#8 in base64.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use crate::encode::encode;
use shoal_kube::json::set;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Revision, Timestamp, Uid};
use shoal_store::{Expect, Op, OpAction, Record, Store, level, record};
use shoal_world::World;

/// How long a key signs before a new one replaces it.
pub const SIGNING_PERIOD: Duration = Duration::from_hours(30 * 24);
/// The maximum lifetime of a token.
pub const MAX_TOKEN_LIFETIME: Duration = Duration::from_hours(365 * 24);
/// The name of the Secret. Admission keeps it reserved at every level.
const SECRET_NAME: &str = "shoal-token-keys";
const SECRET_NAMESPACE: &str = "kube-system";
const RESOURCE: ResourceId = ResourceId::new("", record::TOKEN_KEYS);

/// Private keys in base64, by creation time.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyEntries(pub BTreeMap<Timestamp, String>);

/// Both storage locations, as the local replica had them at one moment.
pub struct StoredKeys {
    secret: Option<Arc<Record>>,
    record: Option<Arc<Record>>,
    has_level: bool,
}

/// The store key of the record.
pub fn record_key() -> ObjectKey {
    ObjectKey::new(RESOURCE, "", "service-accounts")
}

/// The store key of the Secret.
pub fn secret_key() -> ObjectKey {
    ObjectKey::new(id::SECRETS, SECRET_NAMESPACE, SECRET_NAME)
}

/// Whether `key` is [`record_key`], or the record of the front-proxy CA, which has the same resource.
pub fn is_record(key: &ObjectKey) -> bool {
    key.is(RESOURCE)
}

/// Whether `key` is [`secret_key`].
pub fn is_secret(key: &ObjectKey) -> bool {
    key.is(id::SECRETS) && &*key.namespace == SECRET_NAMESPACE && &*key.name == SECRET_NAME
}

impl KeyEntries {
    /// Decodes the record or the Secret.
    pub fn decode(json: &[u8]) -> Result<Self, Status> {
        #[derive(Deserialize)]
        struct Stored {
            #[serde(default)]
            data: BTreeMap<i64, String>,
        }
        // The decoder's message could quote a key.
        let stored: Stored =
            serde_json::from_slice(json).map_err(|_| Status::internal("failed to decode the token signing keys"))?;
        Ok(Self(stored.data.into_iter().map(|(created, key)| (Timestamp(created), key)).collect_tree()))
    }

    /// Drops the keys whose tokens have all expired.
    pub fn drop_expired(&mut self, now: Timestamp) {
        self.0.retain(|created, _| now.since(*created) < SIGNING_PERIOD + MAX_TOKEN_LIFETIME);
    }

    /// Adds the keys of `other` that are missing and not expired. Returns their number.
    pub fn import(&mut self, mut other: Self, now: Timestamp) -> usize {
        other.drop_expired(now);
        other.0.retain(|created, _| !self.0.contains_key(created));
        let added = other.0.len();
        self.0.append(&mut other.0);
        added
    }
}

impl StoredKeys {
    pub fn read(store: &Store) -> Self {
        // In this order, a concurrent migration cannot hide the keys.
        let secret = store.get(&secret_key());
        let record = store.get(&record_key());
        Self { secret, record, has_level: store.level() >= level::TOKEN_KEYS }
    }

    /// The revision of the keys in use; `None` if the cluster has none yet.
    pub fn revision(&self) -> Option<Revision> {
        self.current().map(|current| current.modified)
    }

    /// The keys in use.
    pub fn entries(&self) -> Result<KeyEntries, Status> {
        self.current().map_or_else(|| Ok(KeyEntries::default()), |current| KeyEntries::decode(&current.value))
    }

    /// Whether the keys are still in the Secret although the feature level allows the record.
    pub fn needs_migration(&self) -> bool {
        self.has_level && self.current_secret().is_some()
    }

    /// The operations that store `entries`, and migrate the Secret if that is due. They fail if either location has changed.
    pub fn replace(&self, entries: &KeyEntries, world: &World) -> Result<Vec<Op>, Status> {
        let data: BTreeMap<String, &String> =
            entries.0.iter().map(|(created, key)| (created.0.to_string(), key)).collect_tree();
        let mut secret = Op { key: secret_key(), expect: unchanged(self.secret.as_deref()), action: OpAction::Check };
        let mut record = Op { key: record_key(), expect: unchanged(self.record.as_deref()), action: OpAction::Check };
        let (target, previous) = if self.has_level { (&mut record, &self.record) } else { (&mut secret, &self.secret) };
        let mut object = match previous {
            Some(previous) => serde_json::from_slice(&previous.value)
                .map_err(|_| Status::internal("failed to decode the token signing keys"))?,
            None => new_object(&target.key, world),
        };
        set(&mut object, "data", json!(data));
        let encoded = encode(&target.key.resource, &object).map_err(|error| Status::internal(error.to_string()))?;
        target.action = encoded.into_action();
        if self.needs_migration() {
            secret.action = OpAction::Delete;
        }
        Ok(vec![secret, record])
    }

    fn current(&self) -> Option<&Record> {
        self.current_secret().or_else(|| self.record.as_deref().filter(|_| self.has_level))
    }

    /// The Secret, if it holds the keys in use. A Secret that was created after the record never does. A record that is
    /// newer than the Secret is not this cluster's: an older release has copied it from a backup.
    fn current_secret(&self) -> Option<&Record> {
        let predates_record =
            |secret: &&Record| self.record.as_ref().is_none_or(|record| secret.created < record.created);
        self.secret.as_deref().filter(|secret| !self.has_level || predates_record(secret))
    }
}

fn unchanged(record: Option<&Record>) -> Expect {
    record.map_or(Expect::Absent, |record| Expect::Revision(record.modified))
}

fn new_object(key: &ObjectKey, world: &World) -> serde_json::Value {
    let mut metadata = json!({
        "name": &*key.name,
        "uid": Uid::random(&mut world.entropy.fork()).to_string(),
        "creationTimestamp": world.clock.now().rfc3339(),
    });
    if is_record(key) {
        return json!({ "metadata": metadata });
    }
    set(&mut metadata, "namespace", SECRET_NAMESPACE);
    json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "shoal.dev/token-keys" })
}
