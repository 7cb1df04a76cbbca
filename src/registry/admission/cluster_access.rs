//! Tells permissions that hold in the whole cluster from those that a RoleBinding grants in one namespace.

use std::sync::Arc;

use super::authorization_webhook::AuthorizationWebhook;
use crate::authz::{ALL_FIELDS, Named, RequestAttributes, is_administrator};
use crate::identity::Identity;
use shoal_plan::rights::Rights;
use shoal_view::ObjectCache;

/// The authorizers.
#[derive(Clone)]
pub struct ClusterAccess {
    /// The roles and bindings.
    pub objects: Arc<ObjectCache>,
    /// Can allow what RBAC does not.
    pub webhook: AuthorizationWebhook,
}

impl ClusterAccess {
    /// Whether `identity` may label every namespace, and so choose what pods may do on the nodes.
    pub async fn manages_namespaces(&self, identity: &Identity) -> bool {
        self.allows(identity, "patch", "namespaces", "").await
            || self.allows(identity, "update", "namespaces", "").await
    }

    /// Whether `identity` has `verb` on all objects of a resource of the core group.
    pub async fn allows(&self, identity: &Identity, verb: &str, plural: &str, subresource: &str) -> bool {
        let named = Named { group: "", plural, subresource, namespace: "", name: "", fields: &ALL_FIELDS };
        let action = RequestAttributes { identity, verb, path: "", object: Some(named) };
        let rights = self.objects.snapshot().projection::<Rights>();
        is_administrator(identity)
            || rights.allow(&identity.user, identity.each_group(), action.access())
            || self.webhook.allows(&action).await
    }
}
