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
        if is_supported || !adds_conversions(request.old, definition) {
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

/// Whether `new` needs its webhook in a way that `old` does not. A definition that an earlier release stored can be
/// updated, but cannot serve more versions.
fn adds_conversions(old: Option<&Value>, new: &Value) -> bool {
    let count_served = |definition: &Value| {
        list(definition, "/spec/versions").iter().filter(|version| is_true(version, "/served")).count()
    };
    needs_webhook(new) && old.is_none_or(|old| !needs_webhook(old) || count_served(new) > count_served(old).max(1))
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The storage version is v2.
    fn definition(strategy: &str, serves_v1: bool, stored: &[&str]) -> Value {
        let versions =
            json!([{ "name": "v1", "served": serves_v1 }, { "name": "v2", "served": true, "storage": true }]);
        let spec = json!({ "versions": versions, "conversion": { "strategy": strategy } });
        json!({ "spec": spec, "status": { "storedVersions": stored } })
    }

    #[test]
    fn conversion_level_is_needed_only_for_new_conversions() {
        let local = definition("None", true, &["v2"]);
        let unused = definition("Webhook", false, &["v2"]);
        let migrating = definition("Webhook", false, &["v1", "v2"]);
        let both_served = definition("Webhook", true, &["v1", "v2"]);
        for (old, new, expected) in [
            (None, &local, false),
            (None, &unused, false),
            (None, &both_served, true),
            (Some(&local), &both_served, true),
            (Some(&unused), &migrating, true),
            (Some(&migrating), &migrating, false),
            (Some(&migrating), &both_served, true),
            (Some(&both_served), &both_served, false),
        ] {
            assert_eq!(adds_conversions(old, new), expected, "{old:?} to {new}");
        }
    }
}
