//! The part of the status response about API extensions: failing webhooks, the bypass and aggregated APIs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of webhooks in a report.
pub const MAX_FAILING_WEBHOOKS: usize = 50;

/// The state of admission on one node, or merged over the voters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AdmissionStatus {
    /// `None` if no bypass is in force.
    pub bypass: Option<BypassStatus>,
    pub failing_webhooks: Vec<FailingWebhook>,
    /// The last error of each conversion webhook that cannot be called, by CustomResourceDefinition.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_conversions: BTreeMap<String, String>,
}

/// An admission bypass that is in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BypassStatus {
    /// The administrator who started it.
    pub user: String,
    /// RFC 3339.
    pub until: String,
}

/// A webhook whose last call failed, or that cannot be called.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FailingWebhook {
    pub name: String,
    /// The name of its `MutatingWebhookConfiguration` or `ValidatingWebhookConfiguration`.
    pub configuration: String,
    pub mutating: bool,
    /// Whether its `failurePolicy` is `Fail`.
    pub blocking: bool,
    /// The requests that its rules match, such as `CREATE pods`.
    pub rules: String,
    /// The last error.
    pub error: String,
    /// Consecutive failed calls.
    pub failed_calls: u64,
    /// RFC 3339. `None` if the webhook was not called recently.
    pub last_failure: Option<String>,
    /// The nodes that report it.
    pub nodes: Vec<String>,
}

impl AdmissionStatus {
    /// Adds the report of `node`.
    pub fn merge(&mut self, node: &str, report: Self) {
        self.bypass = self.bypass.take().or(report.bypass);
        self.failing_conversions.extend(report.failing_conversions);
        for webhook in report.failing_webhooks {
            let has_space = self.failing_webhooks.len() < MAX_FAILING_WEBHOOKS;
            match self.failing_webhooks.iter_mut().find(|known| known.id() == webhook.id()) {
                Some(known) => {
                    known.nodes.push(node.to_owned());
                    known.failed_calls = known.failed_calls.saturating_add(webhook.failed_calls);
                    if webhook.last_failure > known.last_failure {
                        known.last_failure = webhook.last_failure;
                        known.error = webhook.error;
                    }
                }
                None if has_space => {
                    self.failing_webhooks.push(FailingWebhook { nodes: vec![node.to_owned()], ..webhook });
                }
                None => {}
            }
        }
    }

    /// The reasons for a degraded verdict. A webhook whose failures are ignored is not one.
    pub(super) fn problems(&self) -> Vec<String> {
        let blocking = self.failing_webhooks.iter().filter(|webhook| webhook.blocking);
        let blocking =
            blocking.map(|webhook| format!("admission webhook {} fails and blocks {}", webhook.name, webhook.rules));
        let bypass = self.bypass.iter().map(|bypass| format!("admission is bypassed until {}", bypass.until));
        let conversions = self.failing_conversions.iter().map(|(definition, error)| {
            format!("the conversion webhook of {definition} fails and blocks requests for other versions: {error}")
        });
        blocking.chain(conversions).chain(bypass).collect()
    }
}

impl FailingWebhook {
    fn id(&self) -> (bool, &str, &str) {
        (self.mutating, &self.configuration, &self.name)
    }
}

/// Whether the APIService `name` serves metrics. These APIs are read-only by their specification, so a terminating
/// namespace does not wait for them. In Kubernetes it does.
pub fn is_metrics_api(name: &str) -> bool {
    matches!(name.split_once('.'), Some((_, "metrics.k8s.io" | "custom.metrics.k8s.io" | "external.metrics.k8s.io")))
}
