//! Lets admission plugins and the explain endpoints consult the node's authorization webhook.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;

use crate::authz::{Decision, RequestAttributes};

/// The API version of a check that is about all versions of a resource.
pub(super) const ANY_VERSION: &str = "*";

/// An authorizer outside the process.
#[async_trait]
pub trait RemoteAuthorizer: Send + Sync + 'static {
    /// Whether there is a webhook to call.
    fn is_configured(&self) -> bool;

    /// Decides an action on which the local authorizers have no opinion, for `local_reason`.
    async fn review(&self, action: &RequestAttributes<'_>, version: &str, local_reason: String) -> Decision;
}

/// The authorization webhook. Clones share it. It allows nothing until it is installed.
#[derive(Clone, Default)]
pub struct AuthorizationWebhook(Arc<OnceLock<Arc<dyn RemoteAuthorizer>>>);

impl AuthorizationWebhook {
    /// Installs the client. Later calls have no effect.
    pub fn install(&self, authorizer: Arc<dyn RemoteAuthorizer>) {
        self.0.get_or_init(|| authorizer);
    }

    /// Whether there is a webhook to call.
    pub fn is_configured(&self) -> bool {
        self.0.get().is_some_and(|authorizer| authorizer.is_configured())
    }

    /// Returns `local`, or the webhook's decision if `local` has no opinion. `version` is the resource's API version.
    pub async fn decide(&self, local: Decision, action: &RequestAttributes<'_>, version: &str) -> Decision {
        match (local, self.0.get()) {
            (Decision::NoOpinion(reason), Some(authorizer)) => authorizer.review(action, version, reason).await,
            (decision, _) => decision,
        }
    }

    /// Call this only after RBAC has refused, so that no request that RBAC allows waits for the webhook.
    pub(super) async fn allows(&self, action: &RequestAttributes<'_>) -> bool {
        matches!(self.decide(Decision::no_opinion(), action, ANY_VERSION).await, Decision::Allow(_))
    }
}
