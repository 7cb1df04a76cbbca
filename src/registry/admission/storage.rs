//! Admission of claims and volumes: they are protected from their first version on, and grow only where their class allows it.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::projection::ConfigProjection;
use super::request::AdmissionRequest;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Quantity};
use shoal_plan::storage::{BETA_CLASS, CLAIM_PROTECTION, VOLUME_PROTECTION, VolumeFacts, disk_size};

/// Adds the finalizer that the volume controller takes away.
pub struct StorageProtection;

/// Refuses a larger request where nobody would grow the volume.
pub struct ClaimResize {
    /// Whether each StorageClass allows volume expansion.
    expandable: ConfigProjection<bool>,
}

impl ClaimResize {
    pub fn new() -> Self {
        let compile = |class: Value| Some(is_true(&class, "/allowVolumeExpansion"));
        Self { expandable: ConfigProjection::new(id::STORAGE_CLASSES, compile) }
    }
}

#[async_trait]
impl Admission for StorageProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PERSISTENT_VOLUME_CLAIMS) || request.creates(id::PERSISTENT_VOLUMES)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let own = if request.resource.namespaced { CLAIM_PROTECTION } else { VOLUME_PROTECTION };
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

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.updates(id::PERSISTENT_VOLUME_CLAIMS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, claim: &Value) -> Result<(), Status> {
        if request.old.map(class_of).is_some_and(|was| was != class_of(claim) && !was.is_empty()) {
            return Err(request.forbidden(claim, "the storage class of a PersistentVolumeClaim cannot be changed"));
        }
        let size = |claim: &Value| Quantity::parse(text(claim, "/spec/resources/requests/storage"));
        if size(claim) <= request.old.and_then(size) {
            return Ok(());
        }
        if self.expandable.get(request.store, "")?.get(class_of(claim)) == Some(&true) {
            let fits = size(claim).zip(local_node(request, claim)).map(|(size, node)| disk_size::check(size, &node));
            return fits.unwrap_or(Ok(())).map_err(|why| request.forbidden(claim, &why));
        }
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        Err(request.forbidden(claim, why))
    }
}

/// The Node that has the claim's volume, if that is a local one.
fn local_node(request: &AdmissionRequest<'_>, claim: &Value) -> Option<Object> {
    let get = |resource, name: &str| {
        let record = request.store.get(&ObjectKey::new(resource, "", name))?;
        Some(Object::read(record.key.clone(), record.modified, record.value.clone()))
    };
    let volume = get(id::PERSISTENT_VOLUMES, text(claim, "/spec/volumeName"))?;
    get(id::NODES, VolumeFacts::of(&volume).ok()?.home.as_deref()?)
}

fn class_of(claim: &Value) -> &str {
    let older = at(claim, "/metadata/annotations").get(BETA_CLASS).and_then(Value::as_str);
    older.unwrap_or_else(|| text(claim, "/spec/storageClassName"))
}
