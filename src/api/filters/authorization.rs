//! The filter that authorizes a request by its `RequestInfo`.

use std::sync::Arc;

use async_trait::async_trait;

use super::chain::Filter;
use super::context::RequestContext;
use crate::auth_webhooks::AuthWebhooks;
use shoal_kube::status::Status;
use shoal_registry::authz::Authorizer;

/// Sets `RequestContext::decision`, and rejects a request that is not allowed.
pub struct AuthorizationFilter(pub Arc<dyn Authorizer>, pub Arc<AuthWebhooks>);

#[async_trait]
impl Filter for AuthorizationFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        let attributes = context.info.attributes(context.user()?);
        let version = context.info.resource.as_ref().map_or("", |resource| &resource.version);
        let decision = self.1.decide(&*self.0, &attributes, version).await;
        let result = decision.enforce(&attributes);
        context.decision = Some(decision);
        result
    }
}
