//! RBAC escalation prevention: a user can grant only permissions that they hold, unless they may `escalate` or `bind`.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::{Map, Value};

use super::authorization_webhook::AuthorizationWebhook;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::authz::{ALL_FIELDS, Named, RequestAttributes};
use crate::identity::MASTERS;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::rights::{self, PolicyRule, Rights, Uncovered};
use shoal_view::ObjectCache;

/// Metadata that grants nothing and that garbage collection or the server changes.
const BOOKKEEPING: [&str; 5] = ["finalizers", "managedFields", "ownerReferences", "resourceVersion", "selfLink"];

/// The admission plugin.
pub struct Escalation {
    /// The roles and bindings.
    pub objects: Arc<ObjectCache>,
    /// Can allow `escalate` or `bind` if RBAC rejects the write.
    pub webhook: AuthorizationWebhook,
}

#[async_trait]
impl Admission for Escalation {
    fn name(&self) -> &'static str {
        "RBACEscalation"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        matches!(request.operation, Operation::Create | Operation::Update)
            && matches!(
                request.resource.id,
                id::ROLES | id::CLUSTER_ROLES | id::ROLE_BINDINGS | id::CLUSTER_ROLE_BINDINGS
            )
            && !request.identity.is_controller()
            && !request.identity.is_in(MASTERS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if request.old.is_some_and(|old| differs_only_in_bookkeeping(old, object)) {
            return Ok(());
        }
        let AdmissionRequest { identity, namespace, .. } = *request;
        let group = request.resource.id.group;
        let is_binding = request.resource.kind.ends_with("Binding");
        let (verb, kind, name) = if is_binding {
            ("bind", text(object, "/roleRef/kind"), text(object, "/roleRef/name"))
        } else {
            ("escalate", request.resource.kind, request.name)
        };
        let resource = if kind == "Role" { "roles" } else { "clusterroles" };
        let rights = self.objects.snapshot().projection::<Rights>();
        let named = Named { group, plural: resource, subresource: "", namespace, name, fields: &ALL_FIELDS };
        let action = RequestAttributes { identity, verb, path: "", object: Some(named) };
        if rights.allow(&identity.user, identity.each_group(), action.access()) {
            return Ok(());
        }

        let own: Vec<&PolicyRule> = rights.rules(&identity.user, identity.each_group(), namespace).collect();
        let uncovered = if is_binding {
            // A role that does not exist yet could grant anything later.
            let Some(rules) = rights.of_role(namespace, kind, name) else {
                return self.reject_unless_allowed(&action, Status::not_found(group, resource, name)).await;
            };
            rights::missing(&own, rules)
        } else {
            let rules: Vec<PolicyRule> = serde_json::from_value(at(object, "/rules").clone()).unwrap_or_default();
            rights::missing(&own, &rules)
        };
        // Removing an aggregation rule counts too: the role would keep permissions that are later taken from its sources.
        let is_aggregated =
            [Some(object), request.old].into_iter().flatten().any(|role| !at(role, "/aggregationRule").is_null());
        let user = &identity.user;
        let reason = match uncovered {
            Some(Uncovered::Permission(permission)) => {
                format!("user {user:?} is attempting to grant RBAC permissions not currently held: {permission}")
            }
            Some(Uncovered::TooComplex) => format!(
                "the rules are too large to compare with the permissions of user {user:?}; split the role, or grant the verb {verb:?}"
            ),
            None if is_aggregated && rights::missing(&own, &full_authority()).is_some() => {
                "must have cluster-admin privileges to use the aggregationRule".to_owned()
            }
            None => return Ok(()),
        };
        self.reject_unless_allowed(&action, request.forbidden(object, &reason)).await
    }
}

impl Escalation {
    async fn reject_unless_allowed(&self, action: &RequestAttributes<'_>, rejection: Status) -> Result<(), Status> {
        if self.webhook.allows(action).await { Ok(()) } else { Err(rejection) }
    }
}

/// Kubernetes' `IsOnlyMutatingGCFields` (`pkg/registry/rbac/helpers.go`).
fn differs_only_in_bookkeeping(old: &Value, new: &Value) -> bool {
    fn without<'v>(object: &'v Value, ignored: &'v [&str]) -> impl Iterator<Item = (&'v String, &'v Value)> {
        object.as_object().into_iter().flat_map(Map::iter).filter(|(name, _)| !ignored.contains(&name.as_str()))
    }
    without(old, &["metadata"]).eq(without(new, &["metadata"]))
        && without(at(old, "/metadata"), &BOOKKEEPING).eq(without(at(new, "/metadata"), &BOOKKEEPING))
}

/// Every verb on every resource and every non-resource URL.
fn full_authority() -> [PolicyRule; 2] {
    let all = || vec!["*".to_owned()];
    [
        PolicyRule { verbs: all(), api_groups: Some(all()), resources: Some(all()), ..PolicyRule::default() },
        PolicyRule { verbs: all(), non_resource_urls: Some(all()), ..PolicyRule::default() },
    ]
}
