//! Recognizes the writes that replace the pods of a webhook that has no ready endpoint.
//!
//! The webhook could never admit them. Ignoring its failure gives users no new power: a workload whose pods the Service
//! selects already receives the webhook's calls, and can mount its key.

use serde_json::Value;

use super::config::Webhook;
use crate::admission::request::AdmissionRequest;
use crate::errors::parse;
use crate::webhook_client::WebhookTarget;
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

/// Whether `webhook` cannot be called, and a controller writes a pod that its Service selects or a ReplicaSet of such pods.
pub(super) fn is_recovery(webhook: &Webhook, request: &AdmissionRequest<'_>, object: &Value) -> bool {
    let Ok(client) = &webhook.client else { return false };
    let WebhookTarget::Service { namespace, name, .. } = &client.target else { return false };
    if namespace != request.namespace || !request.identity.is_controller() {
        return false;
    }
    let pointer = match request.resource.id {
        id::PODS => "/metadata/labels",
        id::REPLICA_SETS => "/spec/template/metadata/labels",
        _ => return false,
    };
    if request.webhook_client.check(client).is_ok() {
        return false;
    }
    let Some(service) = read(request, id::SERVICES, name) else { return false };
    let Some(selector) = at(&service, "/spec/selector").as_object() else { return false };
    // A Binding does not have the labels of its pod.
    let bound = if request.subresource == Some("binding") { read(request, id::PODS, request.name) } else { None };
    let labels = at(bound.as_ref().or(request.old).unwrap_or(object), pointer);
    !selector.is_empty() && selector.iter().all(|(label, value)| labels.get(label) == Some(value))
}

/// `None` if the object is missing or cannot be decoded. The failure policy then applies.
fn read(request: &AdmissionRequest<'_>, resource: ResourceId, name: &str) -> Option<Value> {
    let record = request.store.of(resource).get(&ObjectKey::new(resource, request.namespace, name))?;
    parse(&record.value).ok()
}
