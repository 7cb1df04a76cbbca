//! One call to a webhook, with its failure policy, metrics, warnings and audit annotations.

use std::time::Duration;

use tokio::time::Instant;

use super::config::Webhook;
use crate::admission::exemption::Enforcement;
use crate::admission::request::AdmissionRequest;
use crate::trace;
use crate::webhook_client::{CallLimits, WebhookError};
use crate::webhook_wait::PendingCall;
use shoal_kube::status::Status;
use shoal_model::Uid;
use shoal_policy::review::{EncodedRequest, ReviewError, ReviewResponse, WebhookPatch, WebhookPhase};
use shoal_world::pool;

/// The longest wait for a webhook whose failure is ignored to keep the cluster running.
const ESSENTIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A response may be this many bytes larger than twice the request, which many webhooks send back.
const VALIDATING_RESPONSE_BYTES: usize = 1 << 20;
/// As above, with space for a base64-encoded patch as large as a request body.
const MUTATING_RESPONSE_BYTES: usize = 4 << 20;

/// A call that is about to be made.
pub(super) struct WebhookCall<'a> {
    pub webhook: &'a Webhook,
    pub request: &'a AdmissionRequest<'a>,
    pub enforcement: &'a Enforcement,
    /// 1 if the webhook is reinvoked, and otherwise 0.
    pub round: u8,
    /// The webhook's position, for audit annotations.
    pub index: usize,
}

enum CallError {
    /// The webhook returned no usable response. `code` is for the metrics.
    Failed {
        cause: String,
        code: u16,
    },
    Denied(Status),
    /// The webhook was not called, and the request fails whatever the failure policy.
    Unsupported(Status),
}

impl WebhookCall<'_> {
    /// Calls the webhook. Returns its patch and the size of its response, unless it has none or its failure is ignored.
    pub async fn send(&self, encoded: &EncodedRequest) -> Result<Option<(WebhookPatch, usize)>, Status> {
        let started = Instant::now();
        let result = self.exchange(encoded).await;
        let elapsed = started.elapsed();
        self.observe(result.as_ref().err(), elapsed);
        match result {
            Ok(patch) => {
                self.webhook.record_success();
                Ok(patch)
            }
            Err(CallError::Denied(status)) => {
                self.webhook.record_success();
                Err(status)
            }
            Err(CallError::Unsupported(status)) => Err(status),
            Err(CallError::Failed { cause, .. }) => self.apply_failure_policy(&cause, elapsed).map(|()| None),
        }
    }

    /// The key of an audit annotation about this call.
    pub fn annotation_key(&self, prefix: &str) -> String {
        format!("{prefix}.webhook.admission.k8s.io/round_{}_index_{}", self.round, self.index)
    }

    async fn exchange(&self, encoded: &EncodedRequest) -> Result<Option<(WebhookPatch, usize)>, CallError> {
        let Self { webhook, request, .. } = *self;
        if request.dry_run && !webhook.supports_dry_run {
            let message = format!("admission webhook {:?} does not support dry run", webhook.name);
            return Err(CallError::Unsupported(Status::bad_request(message)));
        }
        let version = webhook.version.ok_or_else(|| CallError::Failed {
            cause: "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)"
                .to_owned(),
            code: 400,
        })?;
        let config = webhook.client.as_ref().map_err(Clone::clone)?;
        let uid = Uid::random(&mut request.entropy.fork()).to_string();
        let body = encoded.to_review(version, &uid);
        let allowance = match webhook.phase {
            WebhookPhase::Mutating => MUTATING_RESPONSE_BYTES,
            WebhookPhase::Validating => VALIDATING_RESPONSE_BYTES,
        };
        let limits = CallLimits { timeout: self.timeout(), max_response_bytes: allowance + 2 * body.len() };
        let span = trace::span(request.cause, "webhook").with("shoal.webhook", &webhook.name);
        let pending = PendingCall::begin();
        let body = request.webhook_calls.track(request.webhook_client.post(config, body.into(), limits)).await;
        drop(pending);
        span.end(body.is_err());
        let body = body?;
        let interpret = async {
            let mut response = ReviewResponse::parse(&body, version, webhook.phase, &uid)?;
            if request.audit.is_enabled() {
                for (key, value) in &response.audit_annotations {
                    request.audit.add(format!("{}/{key}", webhook.name), value.as_str());
                }
            }
            for warning in response.warnings.iter().filter(|warning| !warning.is_empty()) {
                request.warnings.add(warning.as_str());
            }
            match response.take_denial(&webhook.name) {
                Some(denial) => Err(CallError::Denied(denial)),
                None => Ok(response.patch()?.map(|patch| (patch, body.len()))),
            }
        };
        pool::run(body.len(), interpret).await
    }

    fn apply_failure_policy(&self, cause: &str, elapsed: Duration) -> Result<(), Status> {
        let Self { webhook, request, .. } = *self;
        // A webhook that only missed the shortened timeout is not failing.
        let was_cut_short = self.timeout() < webhook.timeout && elapsed >= self.timeout();
        if !was_cut_short && webhook.record_failure(cause, request.webhook_client, request.clock.now()) {
            let (name, configuration) = (&webhook.name, &webhook.configuration);
            tracing::warn!(webhook = name, configuration, error = cause, "failed to call an admission webhook");
        }
        if !self.fails_open() {
            return Err(Status::internal(format!("failed calling webhook {:?}: {cause}", webhook.name)));
        }
        request.metrics.webhook_fail_open.increment(&[("name", webhook.name.as_str()), ("type", webhook.step())]);
        let prefix = match webhook.phase {
            WebhookPhase::Mutating => "failed-open.mutation",
            WebhookPhase::Validating => "failed-open.validating",
        };
        request.audit.add(self.annotation_key(prefix), webhook.name.as_str());
        Ok(())
    }

    fn observe(&self, error: Option<&CallError>, elapsed: Duration) {
        let (code, rejection) = match error {
            None => (200, None),
            Some(CallError::Failed { code, .. }) => (*code, (!self.fails_open()).then_some("calling_webhook_error")),
            Some(CallError::Denied(status)) => (status.code, Some("no_error")),
            Some(CallError::Unsupported(_)) => (0, Some("apiserver_internal_error")),
        };
        let code = code.to_string();
        let name = ("name", self.webhook.name.as_str());
        let operation = ("operation", self.request.operation.as_str());
        let step = ("type", self.webhook.step());
        let rejected = ("rejected", if rejection.is_some() { "true" } else { "false" });
        let metrics = self.request.metrics;
        metrics.webhook_requests.increment(&[("code", code.as_str()), name, operation, rejected, step]);
        metrics.webhook_duration.observe(&[name, operation, rejected, step], elapsed);
        if let Some(error_type) = rejection {
            let labels = [("error_type", error_type), name, operation, ("rejection_code", code.as_str()), step];
            metrics.webhook_rejections.increment(&labels);
        }
    }

    fn fails_open(&self) -> bool {
        self.webhook.ignores_failures || *self.enforcement != Enforcement::Full
    }

    fn timeout(&self) -> Duration {
        match self.enforcement {
            Enforcement::Full => self.webhook.timeout,
            _ => self.webhook.timeout.min(ESSENTIAL_TIMEOUT),
        }
    }
}

impl From<WebhookError> for CallError {
    fn from(error: WebhookError) -> Self {
        let (stage, code) = match error {
            WebhookError::Config(_) => ("could not get REST client", 500),
            WebhookError::Call { .. } => ("failed to call webhook", 503),
            WebhookError::Http { code, .. } => ("failed to call webhook", code.min(600)),
        };
        Self::Failed { cause: format!("{stage}: {error}"), code }
    }
}

impl From<ReviewError> for CallError {
    fn from(error: ReviewError) -> Self {
        Self::Failed { cause: error.to_string(), code: 503 }
    }
}
