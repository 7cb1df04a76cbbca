//! The front-proxy CA, and the client certificate with which this node identifies itself to extension API servers.
//!
//! Extension API servers trust the user name that the holder of such a certificate sends. The CA key is therefore stored
//! beside the token signing keys, in a record that the API does not serve and that a restore does not touch. Each replica
//! issues its own certificate and keeps it in memory.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

use shoal_kube::status::Status;
use shoal_mesh::identity::{self, Credential, SigningAuthority};
use shoal_model::{ObjectKey, ResourceId, Revision, Timestamp, Uid};
use shoal_plan::aggregation::FRONT_PROXY_NAME;
use shoal_registry::encode::encode;
use shoal_registry::{Registry, store_failure};
use shoal_store::{Expect, Op, Record, Txn, level, record};

/// A new CA is published for this long before it signs, and its predecessor stays published for as long afterwards.
pub const CA_OVERLAP: Duration = Duration::from_mins(10);
const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(365 * 24);
const RENEW_AFTER: Duration = Duration::from_hours(30 * 24);

/// This node's client certificate.
#[derive(Default)]
pub struct FrontProxyIdentity(Mutex<Option<Issued>>);

struct Issued {
    /// The version of the record that the certificate was checked against.
    revision: Revision,
    issued: Timestamp,
    renew_at: Timestamp,
    credential: Arc<Credential>,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredAuthorities {
    /// The oldest first.
    authorities: Vec<StoredAuthority>,
}

#[derive(Serialize, Deserialize)]
struct StoredAuthority {
    /// In microseconds since the epoch.
    created: i64,
    /// Identifies the cluster CA that was signing at that time.
    cluster_ca: String,
    certificate: String,
    key: String,
}

impl FrontProxyIdentity {
    /// Returns the current certificate and its key. It issues a new one after a change of the CAs, and monthly.
    ///
    /// # Errors
    /// If the cluster has no front-proxy CA yet, or the CA is unusable.
    pub fn credential(&self, registry: &Registry) -> Result<Arc<Credential>, String> {
        let missing = "the front-proxy CA does not exist yet; it is created when all voters and standbys are upgraded";
        let record = registry.store().get(&record_key()).ok_or(missing)?;
        let now = registry.world().clock.now();
        let mut current = self.0.lock();
        let is_valid = |own: &&Issued| own.revision == record.modified && (own.issued..own.renew_at).contains(&now);
        if let Some(own) = current.as_ref().filter(is_valid) {
            return Ok(Arc::clone(&own.credential));
        }
        let stored = StoredAuthorities::decode(&record)?.authorities;
        let ready = stored.iter().rfind(|authority| authority.signs_from() <= now);
        let signer = ready.or(stored.first()).ok_or(missing)?;
        let next_signer = stored.iter().skip(1).map(StoredAuthority::signs_from).find(|from| *from > now);
        // The subject of a CA follows from its key, so this is the issuer that the published certificate names.
        let authority = SigningAuthority::with_key(&signer.key, now).map_err(|error| error.to_string())?;
        let credential = authority.issue_client(FRONT_PROXY_NAME, "", CERTIFICATE_LIFETIME, now);
        let credential = Arc::new(credential.map_err(|error| error.to_string())?);
        let renew_at = next_signer.unwrap_or(now + RENEW_AFTER);
        *current =
            Some(Issued { revision: record.modified, issued: now, renew_at, credential: Arc::clone(&credential) });
        Ok(credential)
    }
}

/// Creates the CA, or replaces it if `cluster_ca` has changed. Returns the certificates to publish, in PEM, or `None` while
/// a replica runs a release that would write the key to disk unencrypted.
///
/// # Errors
/// If the record cannot be decoded or written.
pub async fn reconcile_authorities(registry: &Registry, cluster_ca: &str) -> Result<Option<String>, Status> {
    let store = registry.store();
    if store.level() < level::TOKEN_KEYS {
        return Ok(None);
    }
    let now = registry.world().clock.now();
    let record = store.get(&record_key());
    let stored = record.as_deref().map(StoredAuthorities::decode).transpose().map_err(Status::internal)?;
    let mut authorities = stored.unwrap_or_default().authorities;
    let obsolete = authorities.iter().rposition(|authority| authority.signs_from() + CA_OVERLAP <= now).unwrap_or(0);
    authorities.drain(..obsolete);
    let is_outdated = authorities.last().is_none_or(|newest| newest.cluster_ca != cluster_ca);
    if is_outdated {
        let authority = StoredAuthority::generate(cluster_ca, now);
        authorities.push(authority.map_err(|error| Status::internal(error.to_string()))?);
    }
    if is_outdated || obsolete > 0 {
        let key = record_key();
        let uid = Uid::random(&mut registry.world().entropy.fork()).to_string();
        let metadata = json!({ "name": &*key.name, "uid": uid, "creationTimestamp": now.rfc3339() });
        let object = json!({ "metadata": metadata, "authorities": authorities });
        let action = encode(&key.resource, &object).map_err(|error| Status::internal(error.to_string()))?.into_action();
        let expect = record.map_or(Expect::Absent, |record| Expect::Revision(record.modified));
        store.commit(Txn::one(Op { key, expect, action }, 0)).await.map_err(|error| store_failure(&error))?;
    }
    Ok(Some(authorities.iter().map(|authority| authority.certificate.as_str()).collect()))
}

impl StoredAuthorities {
    fn decode(record: &Record) -> Result<Self, String> {
        // The decoder's message could quote a key.
        serde_json::from_slice(&record.value).map_err(|_| "failed to decode the front-proxy CA".to_owned())
    }
}

impl StoredAuthority {
    fn generate(cluster_ca: &str, now: Timestamp) -> Result<Self, identity::Error> {
        let (key, _request) = identity::request()?;
        let certificate = SigningAuthority::with_key(&key, now)?.certificate_pem().to_owned();
        Ok(Self { created: now.0, cluster_ca: cluster_ca.to_owned(), certificate, key })
    }

    fn signs_from(&self) -> Timestamp {
        Timestamp(self.created) + CA_OVERLAP
    }
}

/// The name must sort before that of the token keys: an older client's restore takes the resource's last record for them.
fn record_key() -> ObjectKey {
    ObjectKey::new(ResourceId::new("", record::TOKEN_KEYS), "", "front-proxy")
}
