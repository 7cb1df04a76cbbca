//! The latest upgrade operation in the store.
//!
//! It shares the resource of the token signing keys, which the API does not serve and a restore does not write.

use serde::Deserialize;
use serde_json::json;

use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_procedure::upgrade::operation::{FORMAT, UpgradeOperation};
use shoal_registry::encode::encode;
use shoal_registry::store_failure;
use shoal_store::{Expect, Op, Store, Txn, record};

const NAME: &str = "upgrade";

/// The record as the local replica has it.
pub(super) struct StoredOperation {
    /// `None` if there is no record.
    pub revision: Option<Revision>,
    /// An error if the record cannot be decoded. A new operation replaces such a record.
    pub operation: Result<Option<UpgradeOperation>, Status>,
}

impl StoredOperation {
    pub fn read(store: &Store) -> Self {
        let record = store.get(&key());
        Self {
            revision: record.as_ref().map(|record| record.modified),
            operation: record.map(|record| decode(&record.value)).transpose(),
        }
    }

    /// Reads the latest committed record.
    pub async fn read_current(store: &Store) -> Result<Self, Status> {
        store.barrier().await.map_err(|error| store_failure(&error))?;
        Ok(Self::read(store))
    }

    /// Fails with a conflict if the record has changed.
    pub async fn replace(&self, store: &Store, operation: &UpgradeOperation) -> Result<(), Status> {
        let key = key();
        let object = json!({ "metadata": { "name": NAME }, "operation": operation });
        let encoded = encode(&key.resource, &object).map_err(|error| Status::internal(error.to_string()))?;
        let expect = self.revision.map_or(Expect::Absent, Expect::Revision);
        let committed = store.commit(Txn::one(Op { key, expect, action: encoded.into_action() }, 0)).await;
        committed.map(drop).map_err(|error| store_failure(&error))
    }
}

fn key() -> ObjectKey {
    ObjectKey::new(ResourceId::new("", record::TOKEN_KEYS), "", NAME)
}

fn decode(value: &[u8]) -> Result<UpgradeOperation, Status> {
    #[derive(Deserialize)]
    struct Stored {
        operation: UpgradeOperation,
    }
    let stored = serde_json::from_slice::<Stored>(value).ok().filter(|stored| stored.operation.format == FORMAT);
    stored.map(|stored| stored.operation).ok_or_else(|| {
        Status::internal("failed to decode the state of the last upgrade; `shoal upgrade --finalize` replaces it")
    })
}
