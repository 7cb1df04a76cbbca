//! The plugins `MutatingAdmissionPolicy` and `ValidatingAdmissionPolicy`. `shoal_policy` evaluates the expressions.
//!
//! - `selection` finds the policies and bindings that apply to a request, and `params` their parameters.
//! - `mutation` and `validation` run the two phases.
//! - `param_access` requires the author of a policy or a binding to be allowed to read its parameters.

mod mutation;
mod param_access;
mod params;
mod selection;
mod validation;

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use self::selection::{PolicyRun, PolicySource};
use super::access_checks::ExpressionAuthorizer;
use super::authorization_webhook::AuthorizationWebhook;
use super::exemption::{Enforcement, Exemptions, is_always_exempt, report_bypass};
use super::external::ExternalRequest;
use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use super::user_info::admission_user;
pub(super) use param_access::PolicyParamAccess;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_view::ObjectCache;

/// Both kinds of policy, as one plugin.
pub(super) struct AdmissionPolicies {
    mutating: PolicySource,
    validating: PolicySource,
    exemptions: Exemptions,
    authorizer: ExpressionAuthorizer,
}

impl AdmissionPolicies {
    pub fn new(objects: &Arc<ObjectCache>, webhook: AuthorizationWebhook) -> Self {
        Self {
            mutating: PolicySource::new(id::MUTATING_ADMISSION_POLICIES, id::MUTATING_ADMISSION_POLICY_BINDINGS),
            validating: PolicySource::new(id::VALIDATING_ADMISSION_POLICIES, id::VALIDATING_ADMISSION_POLICY_BINDINGS),
            exemptions: Exemptions::new(Arc::clone(objects)),
            authorizer: ExpressionAuthorizer::new(objects, webhook),
        }
    }

    /// Returns `None` if no policy applies, and otherwise whether errors are ignored whatever the `failurePolicy`.
    fn ignores_failures(&self, request: &AdmissionRequest<'_>) -> Option<bool> {
        match self.exemptions.enforcement(request) {
            Enforcement::Full => Some(false),
            Enforcement::Essential | Enforcement::Repair(_) => Some(true),
            Enforcement::Bypassed(bypass) => {
                report_bypass(request, &bypass);
                None
            }
            Enforcement::Exempt => None,
        }
    }
}

#[async_trait]
impl Admission for AdmissionPolicies {
    fn name(&self) -> &'static str {
        "AdmissionPolicy"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        // As in Kubernetes, a policy cannot break authentication or authorization by denying reviews.
        (self.validating.may_match(request) || self.mutating.may_match(request))
            && !request.is_review()
            && !is_always_exempt(request)
    }

    fn is_external(&self) -> bool {
        true
    }

    fn mutates(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation != Operation::Delete && self.mutating.may_match(request)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let Some(ignores_failures) = self.ignores_failures(request) else { return Ok(()) };
        let user = admission_user(request.identity);
        let external = ExternalRequest::new(request, &user, &self.authorizer);
        let run = PolicyRun { request, external: &external, ignores_failures };
        mutation::mutate(&run, &self.mutating.current(request.store)?, object, reinvocation).await
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if !self.validating.may_match(request) {
            return Ok(());
        }
        let Some(ignores_failures) = self.ignores_failures(request) else { return Ok(()) };
        let user = admission_user(request.identity);
        let external = ExternalRequest::new(request, &user, &self.authorizer);
        let run = PolicyRun { request, external: &external, ignores_failures };
        validation::validate(&run, &self.validating.current(request.store)?, object).await
    }
}
