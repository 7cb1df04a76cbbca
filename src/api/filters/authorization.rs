//! The filter that authorizes a request by its `RequestInfo`.

use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;

use super::chain::Filter;
use super::context::RequestContext;
use super::fairness::FairnessFilter;
use crate::auth_webhooks::AuthWebhooks;
use shoal_kube::status::Status;
use shoal_procedure::image_catalog;
use shoal_registry::authz::{ALL_FIELDS, Authorizer, Named, RequestAttributes};
use shoal_registry::slow_calls::on_slow;

/// Sets `RequestContext::decision`, and rejects a request that is not allowed.
pub struct AuthorizationFilter {
    pub authorizer: Arc<dyn Authorizer>,
    pub webhooks: Arc<AuthWebhooks>,
    /// A request that released its seat while the webhook was slow waits here for another.
    pub fairness: FairnessFilter,
}

#[async_trait]
impl Filter for AuthorizationFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        let mut seat = context.held.seat.take();
        let had_seat = seat.is_some();
        let attributes = map_pushed_images(context.info.attributes(context.user()?));
        let version = context.info.resource.as_ref().map_or("", |resource| &resource.version);
        let decision =
            on_slow(pin!(self.webhooks.decide(&*self.authorizer, &attributes, version)), || drop(seat.take())).await;
        let result = decision.enforce(&attributes);
        context.held.seat = seat;
        context.decision = Some(decision);
        if result.is_ok() && had_seat && context.held.seat.is_none() {
            return self.fairness.enter(context).await;
        }
        result
    }
}

/// Authorizes a request for pushed images as one for all Deployments of the namespace, because moving a tag changes
/// the code that they run. The roles `edit` and `view` of every release then apply. Pods would not do: nodes may
/// create them.
fn map_pushed_images(attributes: RequestAttributes<'_>) -> RequestAttributes<'_> {
    let Some((namespace, rest)) = image_catalog::split_path(attributes.path) else { return attributes };
    let verb = if attributes.verb == "get" && rest.is_empty() { "list" } else { "update" };
    let object =
        Named { group: "apps", plural: "deployments", subresource: "", namespace, name: "", fields: &ALL_FIELDS };
    RequestAttributes { verb, object: Some(object), ..attributes }
}
