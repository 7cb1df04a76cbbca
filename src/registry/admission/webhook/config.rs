//! A compiled webhook, and the result of its last call on this node.

use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::webhook_client::{ClientConfig, WebhookClient, WebhookError, WebhookTarget};
use shoal_kube::json::{at, list, text};
use shoal_model::Timestamp;
use shoal_plan::cluster::status::admission::FailingWebhook;
use shoal_plan::cluster::status::printable;
use shoal_policy::conditions::MatchConditions;
use shoal_policy::matching::MatchResources;
use shoal_policy::review::{ReviewVersion, WebhookPhase};

const DEFAULT_TIMEOUT_SECONDS: u64 = 10;
const MAX_TIMEOUT_SECONDS: u64 = 30;
/// A failure is reported for this long if no further call follows it.
const FAILURE_TTL: Duration = Duration::from_mins(5);

/// One item of a configuration's `webhooks`.
pub(super) struct Webhook {
    pub configuration: String,
    pub name: String,
    pub phase: WebhookPhase,
    pub rules: MatchResources,
    pub conditions: MatchConditions,
    pub client: Result<ClientConfig, WebhookError>,
    /// `None` if the webhook accepts no known version.
    pub version: Option<ReviewVersion>,
    pub timeout: Duration,
    pub ignores_failures: bool,
    pub supports_dry_run: bool,
    pub is_reinvocable: bool,
    /// `None` if the last call succeeded. A new version of the configuration starts without a failure.
    failure: Mutex<Option<CallFailure>>,
}

struct CallFailure {
    error: String,
    at: Timestamp,
    /// Consecutive failed calls.
    count: u64,
    /// The Service had no ready endpoint, so the failure ends when it has one.
    had_no_endpoint: bool,
}

impl Webhook {
    /// Compiles the webhooks of a configuration. One that an earlier release stored with invalid fields fails when it is called.
    pub fn compile_all(configuration: &Value, phase: WebhookPhase) -> Vec<Self> {
        let mut compiler = shoal_kube::admission_cel::ExpressionCompiler::new(false);
        let compile = |webhook: &Value| {
            let seconds = at(webhook, "/timeoutSeconds").as_u64().unwrap_or(DEFAULT_TIMEOUT_SECONDS);
            Self {
                configuration: text(configuration, "/metadata/name").to_owned(),
                name: text(webhook, "/name").to_owned(),
                phase,
                rules: MatchResources::of_webhook(webhook),
                conditions: MatchConditions::compile(webhook, &mut compiler),
                client: ClientConfig::parse(at(webhook, "/clientConfig")),
                version: ReviewVersion::negotiate(list(webhook, "/admissionReviewVersions")),
                timeout: Duration::from_secs(seconds.clamp(1, MAX_TIMEOUT_SECONDS)),
                ignores_failures: text(webhook, "/failurePolicy") == "Ignore",
                supports_dry_run: matches!(text(webhook, "/sideEffects"), "None" | "NoneOnDryRun"),
                is_reinvocable: text(webhook, "/reinvocationPolicy") == "IfNeeded",
                failure: Mutex::default(),
            }
        };
        list(configuration, "/webhooks").iter().map(compile).collect()
    }

    /// The value of the `type` label in Kubernetes' metrics.
    pub fn step(&self) -> &'static str {
        match self.phase {
            WebhookPhase::Mutating => "admit",
            WebhookPhase::Validating => "validating",
        }
    }

    /// Whether the webhook's Service is in `namespace`.
    pub fn runs_in(&self, namespace: &str) -> bool {
        let target = self.client.as_ref().map(|client| &client.target);
        matches!(target, Ok(WebhookTarget::Service { namespace: own, .. }) if own == namespace)
    }

    pub fn record_success(&self) {
        *self.failure.lock() = None;
    }

    /// Returns whether the previous call succeeded.
    pub fn record_failure(&self, error: &str, client: &WebhookClient, now: Timestamp) -> bool {
        let had_no_endpoint = self.check(client).is_err();
        let mut failure = self.failure.lock();
        let count = failure.as_ref().map_or(1, |last| last.count + 1);
        *failure = Some(CallFailure { error: printable(error), at: now, count, had_no_endpoint });
        count == 1
    }

    /// Reports the webhook if its last call failed or it cannot be called.
    pub fn report(&self, client: &WebhookClient, now: Timestamp) -> Option<FailingWebhook> {
        let unusable = self.check(client).err();
        let failure = self.failure.lock();
        let failure = failure
            .as_ref()
            .filter(|failure| now.since(failure.at) < FAILURE_TTL && (unusable.is_some() || !failure.had_no_endpoint));
        let error = unusable.map(|error| printable(&error.to_string()));
        Some(FailingWebhook {
            error: error.or_else(|| failure.map(|failure| failure.error.clone()))?,
            name: printable(&self.name),
            configuration: self.configuration.clone(),
            mutating: self.phase == WebhookPhase::Mutating,
            blocking: !self.ignores_failures,
            rules: match self.rules.describe().as_str() {
                "* *.*" | "* *.*/*" => "writes to all resources".to_owned(),
                rules => printable(rules),
            },
            failed_calls: failure.map_or(0, |failure| failure.count),
            last_failure: failure.map(|failure| failure.at.rfc3339()),
            nodes: Vec::new(),
        })
    }

    fn check(&self, client: &WebhookClient) -> Result<(), WebhookError> {
        client.check(self.client.as_ref().map_err(Clone::clone)?)
    }
}
