//! Remembers which conversion webhooks this node cannot call, for `shoal status`.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::webhook_client::WebhookError;
use shoal_kube::catalog::Catalog;
use shoal_model::{CollectTree as _, ResourceId, Timestamp};
use shoal_plan::cluster::status::admission::MAX_FAILING_WEBHOOKS;
use shoal_plan::cluster::status::printable;

/// A failure is reported for this long if no further call follows it.
const FAILURE_TTL: Duration = Duration::from_mins(5);

/// The failed last calls, by resource. A webhook that responds but rejects an object has not failed.
#[derive(Default)]
pub(crate) struct ConversionFailures(Mutex<BTreeMap<ResourceId, FailedCall>>);

struct FailedCall {
    /// The definition's `spec.conversion.webhook` at the time.
    webhook: Value,
    error: String,
    at: Timestamp,
}

impl ConversionFailures {
    /// Records the result of a call.
    pub fn record(&self, resource: ResourceId, webhook: &Value, error: Option<&WebhookError>, now: Timestamp) {
        let mut failures = self.0.lock();
        failures.retain(|known, call| *known != resource && now.since(call.at) < FAILURE_TTL);
        if let Some(error) = error.filter(|_| failures.len() < MAX_FAILING_WEBHOOKS) {
            let error = printable(&error.to_string());
            failures.insert(resource, FailedCall { webhook: webhook.clone(), error, at: now });
        }
    }

    /// The errors by the name of the definition, unless its webhook was changed or removed since.
    pub fn report(&self, catalog: &Catalog, now: Timestamp) -> BTreeMap<String, String> {
        let webhook_of = |resource| catalog.by_id(resource)?.custom()?.versioning.webhook();
        let failures = self.0.lock();
        failures
            .iter()
            .filter(|(id, call)| now.since(call.at) < FAILURE_TTL && webhook_of(**id) == Some(&call.webhook))
            .map(|(id, call)| (format!("{}.{}", id.plural, id.group), call.error.clone()))
            .collect_tree()
    }
}
