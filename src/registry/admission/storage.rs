//! Admission of claims and volumes: they are protected from their first version on, and grow only where their class allows it.

use async_trait::async_trait;
use serde_json::Value;

use super::{Admission, Attempt, Matcher, Operation};
use crate::parse;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Quantity};
use shoal_plan::storage::{BETA_CLASS, CLAIM_PROTECTION, VOLUME_PROTECTION};

/// Adds the finalizer that the volume controller takes away.
pub struct StorageProtection;

/// Refuses a larger request where nobody would grow the volume.
pub struct ClaimResize;

#[async_trait]
impl Admission for StorageProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn matcher(&self) -> Matcher {
        Matcher { operations: &[Operation::Create], resources: &[id::PERSISTENT_VOLUME_CLAIMS, id::PERSISTENT_VOLUMES] }
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let own = if attempt.resource.namespaced { CLAIM_PROTECTION } else { VOLUME_PROTECTION };
        let others = list(object, "/metadata/finalizers").iter().filter(|one| *one != own).cloned();
        let all: Vec<Value> = others.chain([own.into()]).collect();
        if let Some(metadata) = object.get_mut("metadata") {
            set(metadata, "finalizers", all);
        }
        Ok(())
    }
}

#[async_trait]
impl Admission for ClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn matcher(&self) -> Matcher {
        Matcher { operations: &[Operation::Update], resources: &[id::PERSISTENT_VOLUME_CLAIMS] }
    }

    async fn validate(&self, attempt: &Attempt<'_>, claim: &Value) -> Result<Vec<shoal_store::Op>, Status> {
        let size = |claim: &Value| Quantity::parse(text(claim, "/spec/resources/requests/storage"));
        let class = attempt.store.get(&ObjectKey::new(id::STORAGE_CLASSES, "", class_of(claim)));
        let allows = |class: std::sync::Arc<shoal_store::Record>| {
            parse(&class.value).is_ok_and(|class| is_true(&class, "/allowVolumeExpansion"))
        };
        if attempt.old.map(class_of).is_some_and(|was| was != class_of(claim) && !was.is_empty()) {
            let why = "the storage class of a PersistentVolumeClaim cannot be changed";
            return Err(Status::forbidden("", attempt.resource.id.plural, text(claim, "/metadata/name"), why));
        }
        if size(claim) <= attempt.old.and_then(size) || class.is_some_and(allows) {
            return Ok(Vec::new());
        }
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        Err(Status::forbidden("", attempt.resource.id.plural, text(claim, "/metadata/name"), why))
    }
}

fn class_of(claim: &Value) -> &str {
    let older = at(claim, "/metadata/annotations").get(BETA_CLASS).and_then(Value::as_str);
    older.unwrap_or_else(|| text(claim, "/spec/storageClassName"))
}
