//! The catalogs in the store. They are read from the local replica, and written by compare-and-swap.

use serde::Deserialize;
use serde_json::json;

use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Revision, Scope, json_text};
use shoal_procedure::image_catalog::{self, ImageCatalog, ImageOwner};
use shoal_registry::encode::encode;
use shoal_registry::store_failure;
use shoal_store::{Expect, Op, OpAction, Record, Store, Txn, level};
use shoal_view::Stored as _;

const RESOURCE: ResourceId = ResourceId::new("", image_catalog::RESOURCE);

/// A catalog and the version of its record.
#[derive(Debug, Clone)]
pub struct StoredCatalog {
    /// `None` if there is no record.
    pub revision: Option<Revision>,
    pub catalog: ImageCatalog,
    key: ObjectKey,
    /// For a new catalog: its other possible key, with the revision there. A concurrent push may have chosen that key.
    other: Option<(ObjectKey, Option<Revision>)>,
}

impl StoredCatalog {
    /// The catalog of an existing namespace. The images of an earlier namespace of that name are not in it.
    pub fn read(store: &Store, namespace: &str) -> Result<Self, Status> {
        let owner = current_owner(store, namespace)?.ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
        let [by_uid, by_name] = record_keys(&owner);
        let [at_uid, at_name] = [&by_uid, &by_name].map(|key| store.get(key).map(|record| record.modified));
        if let Some(stored) = Self::of_owner(store, &owner)? {
            return Ok(stored);
        }
        // Older nodes read only the key without the UID, so until the finalization an earlier catalog is replaced.
        let ((key, revision), other) = if store.level() >= level::CLOSED_DEFAULTS {
            ((by_uid, at_uid), (by_name, at_name))
        } else {
            ((by_name, at_name), (by_uid, at_uid))
        };
        Ok(Self { revision, catalog: ImageCatalog { owner, ..ImageCatalog::default() }, key, other: Some(other) })
    }

    /// The record of `owner`, even if its namespace is deleted.
    pub fn of_owner(store: &Store, owner: &ImageOwner) -> Result<Option<Self>, Status> {
        for record in record_keys(owner).iter().filter_map(|key| store.get(key)) {
            let stored = Self::decode(&record)?;
            if stored.catalog.owner == *owner {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    /// Every record, including those of deleted namespaces.
    pub fn all(store: &Store) -> Result<Vec<Self>, Status> {
        let page = store.list(&scope(), None, None, 0).map_err(|error| store_failure(&error))?;
        page.records.iter().map(|record| Self::decode(record)).collect()
    }

    /// Whether its namespace still exists. An undecodable Namespace does.
    pub fn is_current(&self, store: &Store) -> bool {
        let owner = &self.catalog.owner;
        !current_owner(store, &owner.namespace).is_ok_and(|current| current.as_ref() != Some(owner))
    }

    /// Stores the catalog, or deletes the record if it has no images. Returns false if the record has changed.
    pub async fn write(&self, store: &Store) -> Result<bool, Status> {
        let key = self.key.clone();
        let action = if self.catalog.images.is_empty() {
            OpAction::Delete
        } else {
            let object = json!({ "metadata": { "name": key.name }, "catalog": self.catalog });
            encode(&key.resource, &object).map_err(|error| Status::internal(error.to_string()))?.into_action()
        };
        let expect = |revision: Option<Revision>| revision.map_or(Expect::Absent, Expect::Revision);
        let mut txn = Txn::one(Op { key, expect: expect(self.revision), action }, 0);
        txn.ops.extend(self.other.clone().map(|(key, at)| Op { key, expect: expect(at), action: OpAction::Check }));
        match store.commit(txn).await {
            Ok(_) => Ok(true),
            Err(shoal_store::Error::Conflict { .. }) => Ok(false),
            Err(error) => Err(store_failure(&error)),
        }
    }

    fn decode(record: &Record) -> Result<Self, Status> {
        #[derive(Deserialize)]
        struct Document {
            catalog: ImageCatalog,
        }
        let document: Document = json_text::read(&record.value)
            .map_err(|error| Status::internal(format!("failed to decode {}: {error}", record.key)))?;
        Ok(Self { revision: Some(record.modified), catalog: document.catalog, key: record.key.clone(), other: None })
    }
}

/// All catalogs.
pub fn scope() -> Scope {
    Scope::resource(RESOURCE, None)
}

/// The key of a catalog, and the key that it has if it was created below feature level 13.
///
/// The record is cluster-scoped. The namespace controller could not delete it, and would wait for it forever.
fn record_keys(ImageOwner { namespace, uid }: &ImageOwner) -> [ObjectKey; 2] {
    [&format!("{namespace}/{uid}"), namespace].map(|name| ObjectKey::new(RESOURCE, "", name))
}

fn current_owner(store: &Store, namespace: &str) -> Result<Option<ImageOwner>, Status> {
    let Some(record) = store.get(&ObjectKey::new(id::NAMESPACES, "", namespace)) else { return Ok(None) };
    let object = record.object();
    if !object.is_readable() {
        return Err(Status::internal(format!("failed to decode the namespace {namespace}")));
    }
    Ok(Some(ImageOwner { namespace: namespace.to_owned(), uid: object.uid().to_owned() }))
}
