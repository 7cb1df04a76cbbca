//! Prevents privilege escalation through parameters: a policy can copy them into its messages, so its author must be
//! allowed to read them. Kubernetes has these checks in the strategies of policies and bindings.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use crate::admission::authorization_webhook::{ANY_VERSION, AuthorizationWebhook};
use crate::admission::plugin::Admission;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authz::{self, ALL_FIELDS, Authorizer, Decision, Named, RequestAttributes};
use crate::errors::parse;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::{ObjectKey, ResourceId};
use shoal_policy::definition::ParamKind;
use shoal_policy::matching::is_admission_configuration;
use shoal_view::ObjectCache;

pub(in crate::admission) struct PolicyParamAccess {
    authorizer: Arc<dyn Authorizer>,
    webhook: AuthorizationWebhook,
}

impl PolicyParamAccess {
    pub fn new(objects: &Arc<ObjectCache>, webhook: AuthorizationWebhook) -> Self {
        Self { authorizer: authz::standard(Arc::clone(objects)), webhook }
    }

    async fn check_policy(&self, request: &AdmissionRequest<'_>, policy: &Value) -> Option<Cause> {
        let kind = ParamKind::of(policy)?;
        let is_unchanged = request.old.and_then(ParamKind::of).as_ref() == Some(&kind);
        if is_unchanged || self.allows(request, "get", group_and_plural(request, &kind), "*", "*").await {
            return None;
        }
        let message = format!(
            "user {:?} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
            request.identity.user, kind.kind, kind.api_version
        );
        Some(Cause::forbidden("spec.paramKind", &message))
    }

    async fn check_binding(
        &self,
        request: &AdmissionRequest<'_>,
        binding: &Value,
        policies: ResourceId,
    ) -> Option<Cause> {
        let reference = Some(at(binding, "/spec/paramRef")).filter(|reference| !reference.is_null())?;
        let policy_name = text(binding, "/spec/policyName");
        if request
            .old
            .is_some_and(|old| at(old, "/spec/paramRef") == reference && text(old, "/spec/policyName") == policy_name)
        {
            return None;
        }
        let record = request.store.of(policies).get(&ObjectKey::new(policies, "", policy_name));
        let policy = record.and_then(|record| parse(&record.value).ok());
        let kind = policy.as_ref().and_then(ParamKind::of);
        let resource = kind.as_ref().map_or(("*", "*"), |kind| group_and_plural(request, kind));
        let name = text(reference, "/name");
        let verb = if name.is_empty() { "list" } else { "get" };
        if self.allows(request, verb, resource, text(reference, "/namespace"), name).await {
            return None;
        }
        let lacking = format!("user {:?} does not have {verb:?} permission", request.identity.user);
        let unknown = match (&policy, &kind) {
            (None, _) => Some(format!("get policy {policy_name}")),
            (_, Some(kind)) if resource.1 == "*" => {
                Some(format!("resolve paramKind {} {}", kind.api_version, kind.kind))
            }
            _ => None,
        };
        let message = match unknown {
            Some(step) => format!(
                "unable to {step} to determine minimum required permissions and {lacking} for all groups, versions and resources"
            ),
            None => format!("{lacking} on the object referenced by paramRef"),
        };
        Some(Cause::forbidden("spec.paramRef", &message))
    }

    async fn allows(
        &self,
        request: &AdmissionRequest<'_>,
        verb: &str,
        (group, plural): (&str, &str),
        namespace: &str,
        name: &str,
    ) -> bool {
        let object = Some(Named { group, plural, subresource: "", namespace, name, fields: &ALL_FIELDS });
        let action = RequestAttributes { identity: request.identity, verb, path: "", object };
        matches!(self.webhook.decide(self.authorizer.decide(&action), &action, ANY_VERSION).await, Decision::Allow(_))
    }
}

#[async_trait]
impl Admission for PolicyParamAccess {
    fn name(&self) -> &'static str {
        "PolicyParamAccess"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        is_admission_configuration(request.resource)
            && request.subresource.is_none()
            && matches!(request.operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let resource = request.resource;
        let cause = match resource.id {
            id::VALIDATING_ADMISSION_POLICIES | id::MUTATING_ADMISSION_POLICIES => {
                self.check_policy(request, object).await
            }
            id::VALIDATING_ADMISSION_POLICY_BINDINGS => {
                self.check_binding(request, object, id::VALIDATING_ADMISSION_POLICIES).await
            }
            id::MUTATING_ADMISSION_POLICY_BINDINGS => {
                self.check_binding(request, object, id::MUTATING_ADMISSION_POLICIES).await
            }
            _ => None,
        };
        cause.map_or(Ok(()), |cause| Err(Status::invalid(resource.id.group, resource.kind, request.name, vec![cause])))
    }
}

/// A kind that is not served yet can become any resource of its group.
fn group_and_plural<'k>(request: &AdmissionRequest<'_>, kind: &'k ParamKind) -> (&'k str, &'static str) {
    let group = kind.api_version.split_once('/').map_or("", |(group, _)| group);
    let catalog = request.catalog.current();
    (group, catalog.by_kind(&kind.api_version, &kind.kind).map_or("*", |resource| resource.id.plural))
}
