//! Nobody gives rights that he does not have himself, unless he may (`escalate`, `bind`): by a role, or by binding one.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::{Admission, Attempt, Matcher, Operation};
use crate::identity::MASTERS;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::rights::{self, Access, PolicyRule, Rights};
use shoal_store::Op;
use shoal_view::ObjectCache;

/// See the module.
pub struct Escalation {
    /// The roles and bindings as they are.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Admission for Escalation {
    fn name(&self) -> &'static str {
        "RBACEscalation"
    }

    fn matcher(&self) -> Matcher {
        Matcher {
            operations: &[Operation::Create, Operation::Update],
            resources: &[id::ROLES, id::CLUSTER_ROLES, id::ROLE_BINDINGS, id::CLUSTER_ROLE_BINDINGS],
        }
    }

    async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let identity = attempt.identity;
        if identity.is_controller() || identity.is_in(MASTERS) {
            return Ok(Vec::new());
        }
        let rights = self.objects.snapshot().projection::<Rights>();
        let is_binding = attempt.resource.kind.ends_with("Binding");
        let (verb, role) = if is_binding { ("bind", text(object, "/roleRef/name")) } else { ("escalate", "") };
        let kind = if is_binding { text(object, "/roleRef/kind") } else { attempt.resource.kind };
        let name = if is_binding { role } else { text(object, "/metadata/name") };
        let resource = if kind == "Role" { "roles" } else { "clusterroles" };
        let access = Access::Object {
            verb,
            group: attempt.resource.id.group,
            resource,
            subresource: "",
            namespace: attempt.namespace,
            name,
        };
        if rights.allow(&identity.user, identity.each_group(), access) {
            return Ok(Vec::new());
        }
        let wanted: Vec<PolicyRule> = if is_binding {
            // What a role will allow that is yet to come nobody knows.
            let missing = || Status::not_found(attempt.resource.id.group, resource, role);
            rights.of_role(attempt.namespace, kind, role).ok_or_else(missing)?.to_vec()
        } else {
            given(object)
        };
        let own: Vec<&PolicyRule> = rights.rules(&identity.user, identity.each_group(), attempt.namespace).collect();
        let Some(more) = rights::missing(&own, &wanted) else { return Ok(Vec::new()) };
        let why =
            format!("user {:?} is attempting to grant RBAC permissions not currently held: {more}", identity.user);
        Err(Status::forbidden(
            attempt.resource.id.group,
            attempt.resource.id.plural,
            text(object, "/metadata/name"),
            &why,
        ))
    }
}

/// What a role allows; one that is made of others may come to allow anything.
fn given(role: &Value) -> Vec<PolicyRule> {
    let rules = serde_json::from_value(at(role, "/rules").clone()).unwrap_or_default();
    if at(role, "/aggregationRule").is_null() {
        return rules;
    }
    let all = || Some(vec!["*".to_owned()]);
    let anything =
        PolicyRule { verbs: vec!["*".to_owned()], api_groups: all(), resources: all(), ..PolicyRule::default() };
    vec![anything]
}
