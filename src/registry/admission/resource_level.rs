//! Rejects objects of the kinds that Kubernetes 1.37 added while a replica may not know those kinds.
//!
//! An old replica would not send them to workers, and could not delete them with their namespace or owner.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ResourceId;
use shoal_store::level;

const NEW_RESOURCES: [ResourceId; 4] =
    [id::CLUSTER_TRUST_BUNDLES, id::DEVICE_TAINT_RULES, id::POD_CERTIFICATE_REQUESTS, id::STORAGE_VERSION_MIGRATIONS];

/// The admission plugin.
pub struct ResourceLevel;

#[async_trait]
impl Admission for ResourceLevel {
    fn name(&self) -> &'static str {
        "ResourceLevel"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        NEW_RESOURCES.into_iter().any(|resource| request.creates(resource))
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, _object: &Value) -> Result<(), Status> {
        if request.store.level() >= level::KUBERNETES_1_37 {
            return Ok(());
        }
        let message = format!(
            "failed to create the {}: it needs feature level {}; upgrade all nodes",
            request.resource.kind,
            level::KUBERNETES_1_37
        );
        Err(Status::new(Reason::ServiceUnavailable, message))
    }
}
