//! Rejects a CustomResourceDefinition that depends on a conversion webhook while a node may ignore that webhook.
//!
//! A node of an earlier release would change only the `apiVersion`, and prune the fields that the webhook renames.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use shoal_kube::json::{is_true, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_store::level;

/// The admission plugin.
pub struct ConversionLevel;

#[async_trait]
impl Admission for ConversionLevel {
    fn name(&self) -> &'static str {
        "ConversionLevel"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::CUSTOM_RESOURCE_DEFINITIONS) || request.updates(id::CUSTOM_RESOURCE_DEFINITIONS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, definition: &Value) -> Result<(), Status> {
        let is_supported = request.store.level() >= level::CONVERSION_WEBHOOKS;
        if is_supported || !needs_webhook(definition) || request.old.is_some_and(needs_webhook) {
            return Ok(());
        }
        let detail = format!(
            "conversion webhooks need feature level {}; upgrade all nodes, or use only one version",
            level::CONVERSION_WEBHOOKS
        );
        let causes = vec![Cause::invalid("spec.conversion.strategy", &"Webhook".into(), &detail)];
        Err(Status::invalid(request.resource.id.group, request.resource.kind, request.name, causes))
    }
}

/// Whether objects may be read or stored in more than one version, with a webhook between them.
fn needs_webhook(definition: &Value) -> bool {
    let stored = list(definition, "/status/storedVersions");
    let is_used = |version: &&Value| {
        is_true(version, "/served")
            || is_true(version, "/storage")
            || stored.iter().any(|name| name == text(version, "/name"))
    };
    text(definition, "/spec/conversion/strategy") == "Webhook"
        && list(definition, "/spec/versions").iter().filter(is_used).count() > 1
}
