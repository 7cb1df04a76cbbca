//! The versions of a custom resource, served or not, and the webhook that converts between them.

use std::sync::Arc;

use serde_json::Value;

use crate::json::{at, text};
use crate::resource::Resource;

/// Shared by all rows of one definition. Cheap to clone.
#[derive(Clone)]
pub struct Versioning {
    webhook: Option<Arc<Value>>,
    /// Empty if there is only one version, and inside of these rows themselves.
    rows: Arc<[Arc<Resource>]>,
}

impl Versioning {
    pub(super) fn of(spec: &Value) -> Self {
        let has_webhook = text(spec, "/conversion/strategy") == "Webhook";
        Self { webhook: has_webhook.then(|| Arc::new(at(spec, "/conversion/webhook").clone())), rows: Arc::new([]) }
    }

    pub(super) fn with_rows(&self, rows: Arc<[Arc<Resource>]>) -> Self {
        Self { webhook: self.webhook.clone(), rows }
    }

    /// The definition's `spec.conversion.webhook`; `None` unless the strategy is `Webhook`.
    pub fn webhook(&self) -> Option<&Value> {
        self.webhook.as_deref()
    }

    /// A row for each version that treats this version as the storage version, so that a write through it converts
    /// nothing. These rows are not in the catalog and have no published schema.
    pub fn rows(&self) -> &[Arc<Resource>] {
        &self.rows
    }

    /// The one of [`Self::rows`] for an `apiVersion`.
    pub fn row(&self, api_version: &str) -> Option<&Resource> {
        self.rows.iter().map(|row| &**row).find(|row| row.is_version(api_version))
    }
}
