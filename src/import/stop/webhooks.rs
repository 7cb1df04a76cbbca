//! Finds the admission webhooks that the source calls when workloads stop and start.
//!
//! An import never changes their configuration, so it must not stop a backend that the stop or its reversal needs.

use serde_json::Value;
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;

use super::pods::{follows_owner, template, workloads};
use super::roles::names_any;
use super::step::stoppable_resources;
use crate::fields::{WEBHOOK_CONFIGURATIONS, has_labels, selects};
use crate::objects::{ClusterObjects, object_key, of_resource};

/// A webhook for writes of workloads, served by pods of the source.
pub(super) struct WorkloadWebhook<'a> {
    pub configuration: &'a ObjectKey,
    /// The workloads whose pods its Service selects.
    pub backends: Vec<&'a ObjectKey>,
    source: &'a ClusterObjects,
    webhook: &'a Value,
}

pub(super) fn find(source: &ClusterObjects) -> Vec<WorkloadWebhook<'_>> {
    let mut found = Vec::new();
    for (configuration, object) in WEBHOOK_CONFIGURATIONS.into_iter().flat_map(|name| of_resource(source, name)) {
        for webhook in list(object, "/webhooks") {
            if intercepts(webhook, &["CREATE", "UPDATE", "DELETE"])
                && let Some(backends) = find_backends(source, webhook)
            {
                found.push(WorkloadWebhook { configuration, backends, source, webhook });
            }
        }
    }
    found
}

impl WorkloadWebhook<'_> {
    /// Whether the source rejects writes of the object or its pods while the webhook has no backend.
    /// Match conditions are assumed to be true.
    pub(super) fn is_required_for(&self, key: &ObjectKey) -> bool {
        let Some(object) = self.source.get(key) else { return false };
        let namespace = self.source.get(&object_key("namespaces", "", &key.namespace));
        let selector = at(self.webhook, "/objectSelector");
        text(self.webhook, "/failurePolicy") != "Ignore"
            && namespace.is_none_or(|namespace| selects(at(self.webhook, "/namespaceSelector"), namespace))
            && (selects(selector, object) || selects(selector, template(key, object)))
    }

    /// Whether stopping its backend would block a patch, the restart of a backend in `all`, or the pods outside the
    /// imported `namespace`.
    pub(super) fn needs_backend(&self, all: &[Self], namespace: Option<&str>) -> bool {
        let blocks_changes = intercepts(self.webhook, &["UPDATE", "DELETE"]);
        let objects = stoppable_resources().into_iter().flat_map(|resource| of_resource(self.source, resource));
        objects.filter(|(key, _)| self.is_required_for(key)).any(|(key, _)| {
            blocks_changes
                || namespace.is_some_and(|name| name != &*key.namespace)
                || all.iter().any(|other| other.backends.contains(&key))
        })
    }
}

/// Returns `None` if the webhook calls a URL or a Service without a selector.
fn find_backends<'a>(source: &'a ClusterObjects, webhook: &Value) -> Option<Vec<&'a ObjectKey>> {
    let reference = webhook.pointer("/clientConfig/service")?;
    let namespace = text(reference, "/namespace");
    let Some(service) = source.get(&object_key("services", namespace, text(reference, "/name"))) else {
        return Some(Vec::new());
    };
    let selector = service.pointer("/spec/selector")?;
    let backends = workloads(source).filter(|(key, object)| {
        &*key.namespace == namespace
            && !follows_owner(key, object)
            && at(object, "/spec/replicas").as_i64() != Some(0)
            && has_labels(template(key, object), selector)
    });
    Some(backends.map(|(key, _)| key).collect())
}

fn intercepts(webhook: &Value, operations: &[&str]) -> bool {
    stoppable_resources().into_iter().chain(["controllerrevisions.apps"]).any(|resource| {
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        list(webhook, "/rules").iter().any(|rule| {
            names_any(rule, "/operations", operations)
                && names_any(rule, "/apiGroups", &[group])
                && names_any(rule, "/resources", &[plural])
        })
    })
}
