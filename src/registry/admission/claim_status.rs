//! Authorizes the parts of a ResourceClaim's status separately, through two synthetic subresources.
//!
//! A change of `allocation` or `reservedFor` needs `resourceclaims/binding`. A change of a driver's entries in
//! `devices` needs `resourceclaims/driver` for that driver. Kubernetes checks this in the status strategy
//! (`pkg/registry/resource/utils.go`), so the response is 422.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::authorization_webhook::AuthorizationWebhook;
use super::plugin::Admission;
use super::request::{AdmissionRequest, RequestOptions};
use crate::authz::{Decision, Named, RequestAttributes};
use crate::identity::{Identity, MASTERS};
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::CollectTree as _;
use shoal_plan::rights::Rights;
use shoal_view::ObjectCache;

/// The node of the pod that a ServiceAccount token is bound to.
const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

/// The admission plugin.
pub struct ClaimStatusAuthorization {
    /// The roles and bindings.
    pub objects: Arc<ObjectCache>,
    /// Consulted if RBAC does not allow the change.
    pub webhook: AuthorizationWebhook,
}

#[async_trait]
impl Admission for ClaimStatusAuthorization {
    fn name(&self) -> &'static str {
        "ResourceClaimStatusAuthorization"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.subresource == Some("status")
            && request.resource.id == id::RESOURCE_CLAIMS
            && !request.identity.is_controller()
            && !request.identity.is_in(MASTERS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let old = request.old.unwrap_or(&Value::Null);
        let is_patch = matches!(request.options, RequestOptions::Write(options) if options.is_patch);
        let verb = if is_patch { "patch" } else { "update" };
        let allocation = at(object, "/status/allocation");
        let mut causes = Vec::new();
        if allocation != at(old, "/status/allocation")
            || list(object, "/status/reservedFor") != list(old, "/status/reservedFor")
        {
            let binding = Named::of(request.resource, "binding", "", "");
            if let Err(denial) = self.authorize(request.identity, &[verb.to_owned()], binding).await {
                let needed = format!("resource=\"resourceclaims/binding\", verb=\"{verb}\" permission: {denial}");
                let detail = format!("changing status.allocation or status.reservedFor requires {needed}");
                causes.push(Cause::forbidden("status.allocation", &detail));
            }
        }
        let mut verbs = vec![format!("arbitrary-node:{verb}")];
        if is_on_allocated_node(request.identity, allocation) {
            verbs.insert(0, format!("associated-node:{verb}"));
        }
        // Deallocation drops all entries, and needs no permission for their drivers.
        let drivers = if allocation.is_null() { BTreeSet::new() } else { changed_drivers(old, object) };
        for driver in drivers {
            let named = Named::of(request.resource, "driver", request.namespace, driver);
            if let Err(denial) = self.authorize(request.identity, &verbs, named).await {
                let needed = format!("resource=\"resourceclaims/driver\", verb=\"[{}]\" permission", verbs.join(" "));
                let detail = format!("changing status.devices requires {needed}: {denial}");
                causes.push(Cause::forbidden("status.devices", &detail));
            }
        }
        if causes.is_empty() {
            return Ok(());
        }
        Err(Status::invalid(request.resource.id.group, request.resource.kind, request.name, causes))
    }
}

impl ClaimStatusAuthorization {
    /// Succeeds if any of the verbs is allowed. The error is the denial of the first.
    async fn authorize(&self, identity: &Identity, verbs: &[String], named: Named<'_>) -> Result<(), String> {
        let rights = self.objects.snapshot().projection::<Rights>();
        let mut actions = Vec::new();
        for verb in verbs {
            actions.push(RequestAttributes { identity, verb, path: "", object: Some(named.clone()) });
        }
        if actions.iter().any(|action| rights.allow(&identity.user, identity.each_group(), action.access())) {
            return Ok(());
        }
        for action in &actions {
            if self.webhook.allows(action).await {
                return Ok(());
            }
        }
        let denial = actions.first().and_then(|action| Decision::no_opinion().enforce(action).err());
        Err(denial.map_or_default(|status| status.message))
    }
}

/// The drivers of the entries in `status.devices` that are added, changed or removed.
fn changed_drivers<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a str> {
    let [old, new] = [old, new].map(|claim| {
        let key = |device: &'a Value| ["/driver", "/pool", "/device", "/shareID"].map(|name| text(device, name));
        list(claim, "/status/devices").iter().map(|device| (key(device), device)).collect_tree::<BTreeMap<_, _>>()
    });
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).map(|[driver, ..]| *driver).collect_tree()
}

/// Whether the client is a ServiceAccount of a pod on the one node that the allocation selects.
fn is_on_allocated_node(identity: &Identity, allocation: &Value) -> bool {
    let Some([node]) = identity.extra.get(NODE_NAME_EXTRA).map(Vec::as_slice) else { return false };
    let [term] = list(allocation, "/nodeSelector/nodeSelectorTerms") else { return false };
    let ([field], []) = (list(term, "/matchFields"), list(term, "/matchExpressions")) else { return false };
    identity.account_namespace().is_some()
        && text(field, "/key") == "metadata.name"
        && text(field, "/operator") == "In"
        && matches!(list(field, "/values"), [only] if only.as_str() == Some(node.as_str()))
}
