//! What roles and their bindings allow (RBAC).

use std::sync::Arc;

use super::{Authorizer, Decision, Grant, RequestAttributes, default_roles};
use crate::identity::Identity;
use shoal_plan::rights::{PolicyRule, Rights};
use shoal_view::ObjectCache;

/// Decides for everybody to whom a role was given.
pub struct RoleAuthorizer {
    /// The roles and bindings.
    pub objects: Arc<ObjectCache>,
}

impl Authorizer for RoleAuthorizer {
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision {
        let snapshot = self.objects.snapshot();
        let rights = snapshot.projection::<Rights>();
        let (identity, access) = (action.identity, action.access());
        let bound = rights.allowing_binding(&identity.user, identity.each_group(), access).map(Grant::Binding);
        let grant =
            bound.or_else(|| default_roles::allowing(&snapshot, &rights, identity, access).map(Grant::DefaultRole));
        grant.map_or_else(Decision::no_opinion, Decision::Allow)
    }

    fn rules(&self, identity: &Identity, namespace: &str) -> Vec<PolicyRule> {
        let rights = self.objects.snapshot().projection::<Rights>();
        rights.rules(&identity.user, identity.each_group(), namespace).cloned().collect()
    }
}
