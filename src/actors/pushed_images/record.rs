//! The catalogs in the store. They are read from the local replica, and written by compare-and-swap.

use serde::Deserialize;
use serde_json::json;

use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Revision, Scope, json_text};
use shoal_procedure::image_catalog::{self, ImageCatalog, ImageOwner};
use shoal_registry::encode::encode;
use shoal_registry::store_failure;
use shoal_store::{Expect, Op, OpAction, Record, Store, Txn};
use shoal_view::Stored as _;

const RESOURCE: ResourceId = ResourceId::new("", image_catalog::RESOURCE);

/// A catalog and the version of its record.
#[derive(Debug, Clone)]
pub struct StoredCatalog {
    /// `None` if there is no record.
    pub revision: Option<Revision>,
    pub catalog: ImageCatalog,
}

impl StoredCatalog {
    /// The catalog of an existing namespace. It is empty if the record is of an earlier namespace of that name.
    pub fn read(store: &Store, namespace: &str) -> Result<Self, Status> {
        let owner = current_owner(store, namespace)?.ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
        let record = store.get(&record_key(namespace));
        let stored = record.as_deref().map(Self::decode).transpose()?;
        let revision = record.map(|record| record.modified);
        let current = stored.filter(|stored| stored.catalog.owner == owner);
        Ok(current.unwrap_or_else(|| Self { revision, catalog: ImageCatalog { owner, ..ImageCatalog::default() } }))
    }

    /// The record of `owner`, even if its namespace is deleted.
    pub fn of_owner(store: &Store, owner: &ImageOwner) -> Result<Option<Self>, Status> {
        let stored = store.get(&record_key(&owner.namespace)).as_deref().map(Self::decode).transpose()?;
        Ok(stored.filter(|stored| stored.catalog.owner == *owner))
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
        let namespace = &self.catalog.owner.namespace;
        let key = record_key(namespace);
        let action = if self.catalog.images.is_empty() {
            OpAction::Delete
        } else {
            let object = json!({ "metadata": { "name": namespace }, "catalog": self.catalog });
            encode(&key.resource, &object).map_err(|error| Status::internal(error.to_string()))?.into_action()
        };
        let expect = self.revision.map_or(Expect::Absent, Expect::Revision);
        match store.commit(Txn::one(Op { key, expect, action }, 0)).await {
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
        Ok(Self { revision: Some(record.modified), catalog: document.catalog })
    }
}

/// All catalogs.
pub fn scope() -> Scope {
    Scope::resource(RESOURCE, None)
}

/// The record is cluster-scoped. The namespace controller could not delete it, and would wait for it forever.
fn record_key(namespace: &str) -> ObjectKey {
    ObjectKey::new(RESOURCE, "", namespace)
}

fn current_owner(store: &Store, namespace: &str) -> Result<Option<ImageOwner>, Status> {
    let Some(record) = store.get(&ObjectKey::new(id::NAMESPACES, "", namespace)) else { return Ok(None) };
    let object = record.object();
    if !object.is_readable() {
        return Err(Status::internal(format!("failed to decode the namespace {namespace}")));
    }
    Ok(Some(ImageOwner { namespace: namespace.to_owned(), uid: object.uid().to_owned() }))
}
