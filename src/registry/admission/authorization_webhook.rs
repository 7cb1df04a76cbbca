//! Lets admission plugins consult the node's authorization webhook about `bind`, `escalate`, `approve` and `sign`.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;

use crate::authz::RequestAttributes;

/// An authorizer outside the process.
#[async_trait]
pub trait RemoteAuthorizer: Send + Sync + 'static {
    /// Whether it allows `action` in every API version. False if the call fails.
    async fn allows(&self, action: &RequestAttributes<'_>) -> bool;
}

/// The authorization webhook. Clones share it. It allows nothing until it is installed.
#[derive(Clone, Default)]
pub struct AuthorizationWebhook(Arc<OnceLock<Arc<dyn RemoteAuthorizer>>>);

impl AuthorizationWebhook {
    /// Installs the client. Later calls have no effect.
    pub fn install(&self, authorizer: Arc<dyn RemoteAuthorizer>) {
        self.0.get_or_init(|| authorizer);
    }

    /// Call this only after RBAC has refused, so that no request that RBAC allows waits for the webhook.
    pub(super) async fn allows(&self, action: &RequestAttributes<'_>) -> bool {
        let Some(authorizer) = self.0.get() else { return false };
        authorizer.allows(action).await
    }
}
