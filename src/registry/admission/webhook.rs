//! Mutating and validating admission webhooks, as in Kubernetes' `apiserver/pkg/admission/plugin/webhook`.
//!
//! - `config` compiles a webhook and remembers its last failure.
//! - `call` sends one `AdmissionReview` and applies the failure policy.
//! - `dispatch` selects the webhooks of a request, converts the objects and applies patches.

mod call;
mod config;
mod dispatch;

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use self::config::Webhook;
use self::dispatch::{Dispatch, ReinvocationState};
use super::access_checks::ExpressionAuthorizer;
use super::authorization_webhook::AuthorizationWebhook;
use super::bypass::Bypass;
use super::exemption::{Enforcement, Exemptions, is_always_exempt, report_bypass};
use super::external::ExternalRequest;
use super::plugin::{Admission, Reinvocation};
use super::projection::{CompiledObjects, ConfigProjection};
use super::request::AdmissionRequest;
use super::user_info::admission_user;
use crate::webhook_client::WebhookClient;
use shoal_kube::status::Status;
use shoal_model::{ResourceId, Timestamp};
use shoal_plan::cluster::status::admission::{AdmissionStatus, BypassStatus, MAX_FAILING_WEBHOOKS};
use shoal_policy::review::WebhookPhase;
use shoal_store::Store;
use shoal_view::ObjectCache;

const MUTATING: ResourceId = ResourceId::new("admissionregistration.k8s.io", "mutatingwebhookconfigurations");
const VALIDATING: ResourceId = ResourceId::new("admissionregistration.k8s.io", "validatingwebhookconfigurations");

/// Kubernetes' `MutatingAdmissionWebhook` and `ValidatingAdmissionWebhook` plugins. Clones share their state.
#[derive(Clone)]
pub struct AdmissionWebhooks(Arc<Shared>);

struct Shared {
    mutating: ConfigProjection<Vec<Webhook>>,
    validating: ConfigProjection<Vec<Webhook>>,
    exemptions: Exemptions,
    /// For `authorizer` in match conditions.
    authorizer: ExpressionAuthorizer,
}

impl AdmissionWebhooks {
    /// `objects` has the roles and bindings.
    pub fn new(objects: Arc<ObjectCache>, authorization: AuthorizationWebhook) -> Self {
        let projection = |resource, phase| {
            ConfigProjection::new(resource, move |configuration| Some(Webhook::compile_all(&configuration, phase)))
        };
        Self(Arc::new(Shared {
            mutating: projection(MUTATING, WebhookPhase::Mutating),
            validating: projection(VALIDATING, WebhookPhase::Validating),
            authorizer: ExpressionAuthorizer::new(&objects, authorization),
            exemptions: Exemptions::new(objects),
        }))
    }

    /// The bypass, and the webhooks that fail on this node.
    pub fn status(&self, store: &Store, client: &WebhookClient, now: Timestamp) -> AdmissionStatus {
        let configurations: Vec<_> = self.projections().iter().filter_map(|one| one.get(store, "").ok()).collect();
        let failing = configurations.iter().flat_map(each).filter_map(|webhook| webhook.report(client, now));
        let bypass = Bypass::active(store, now);
        AdmissionStatus {
            bypass: bypass.map(|bypass| BypassStatus { user: bypass.user, until: bypass.until.rfc3339() }),
            failing_webhooks: failing.take(MAX_FAILING_WEBHOOKS).collect(),
            ..AdmissionStatus::default()
        }
    }

    fn projections(&self) -> [&ConfigProjection<Vec<Webhook>>; 2] {
        [&self.0.mutating, &self.0.validating]
    }

    /// `None` if none of `configurations` is called for `request`.
    fn enforcement(
        &self,
        request: &AdmissionRequest<'_>,
        configurations: &CompiledObjects<Vec<Webhook>>,
    ) -> Option<Enforcement> {
        if !may_match(request, configurations) {
            return None;
        }
        match self.0.exemptions.enforcement(request) {
            Enforcement::Exempt => None,
            Enforcement::Bypassed(bypass) => {
                report_bypass(request, &bypass);
                None
            }
            enforcement => Some(enforcement),
        }
    }
}

#[async_trait]
impl Admission for AdmissionWebhooks {
    fn name(&self) -> &'static str {
        "AdmissionWebhooks"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        // If the configurations cannot be read, the phases reject the request.
        let matches = |projection: &&ConfigProjection<Vec<Webhook>>| {
            projection.get(request.store, "").map_or(true, |configurations| may_match(request, &configurations))
        };
        !request.is_review() && self.projections().iter().any(matches) && !is_always_exempt(request)
    }

    fn is_external(&self) -> bool {
        true
    }

    fn reports_changes(&self) -> bool {
        true
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let configurations = self.0.mutating.get(request.store, "")?;
        let is_second_pass = reinvocation.is_second_pass();
        if is_second_pass && !each(&configurations).any(|webhook| webhook.is_reinvocable) {
            return Ok(());
        }
        let Some(enforcement) = self.enforcement(request, &configurations) else { return Ok(()) };
        let webhooks: Vec<_> = each(&configurations).collect();
        let user = admission_user(request.identity);
        let external = ExternalRequest::new(request, &user, &self.0.authorizer);
        let dispatch = Dispatch { request, external: &external, enforcement: &enforcement };
        let mut state: ReinvocationState =
            reinvocation.with_state(|state: &mut ReinvocationState| std::mem::take(state));
        // Boxed separately, so that a request without a mutating webhook allocates no large future.
        if Box::pin(dispatch.mutate(&webhooks, object, &mut state, is_second_pass)).await? {
            reinvocation.report_change(dispatch.patched_state());
        }
        reinvocation.with_state(|stored: &mut ReinvocationState| *stored = state);
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let configurations = self.0.validating.get(request.store, "")?;
        let Some(enforcement) = self.enforcement(request, &configurations) else { return Ok(()) };
        let webhooks: Vec<_> = each(&configurations).collect();
        let user = admission_user(request.identity);
        let external = ExternalRequest::new(request, &user, &self.0.authorizer);
        let dispatch = Dispatch { request, external: &external, enforcement: &enforcement };
        Box::pin(dispatch.validate(&webhooks, object)).await
    }
}

/// The webhooks in the order in which they are called: by the name of the configuration, then by position.
fn each(configurations: &CompiledObjects<Vec<Webhook>>) -> impl Iterator<Item = &Webhook> {
    configurations.iter().flat_map(|(_, webhooks)| webhooks)
}

fn may_match(request: &AdmissionRequest<'_>, configurations: &CompiledObjects<Vec<Webhook>>) -> bool {
    each(configurations).any(|webhook| request.may_match(&webhook.rules))
}
