//! What roles and their bindings allow (RBAC).

use std::sync::Arc;

use super::{Authorizer, Decision, RequestAttributes};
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
        let rights = self.objects.snapshot().projection::<Rights>();
        let identity = action.identity;
        let allowed = rights.allow(&identity.user, identity.each_group(), action.access());
        if allowed { Decision::Allow } else { Decision::no_opinion() }
    }

    fn rules(&self, identity: &Identity, namespace: &str) -> Vec<PolicyRule> {
        let rights = self.objects.snapshot().projection::<Rights>();
        rights.rules(&identity.user, identity.each_group(), namespace).cloned().collect()
    }
}
