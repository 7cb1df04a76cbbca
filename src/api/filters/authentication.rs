//! The filter that identifies the sender of a request.

use std::sync::Arc;

use async_trait::async_trait;

use super::chain::Filter;
use super::context::RequestContext;
use super::refusals::RefusalLog;
use crate::credentials::authn::{Authenticators, take_protocol_token};
use shoal_kube::status::Status;
use shoal_registry::authz::unauthorized;

/// Sets `RequestContext::sender`, or rejects the credentials with 401.
pub struct AuthenticationFilter {
    /// One authenticator for each kind of credentials.
    pub authenticators: Authenticators,
    /// Any client can cause a failure, so failures go to this rate-limited log.
    pub refusals: Arc<RefusalLog>,
}

#[async_trait]
impl Filter for AuthenticationFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        take_protocol_token(&mut context.head.headers)?;
        match self.authenticators.authenticate(context.peer, &context.head.headers).await {
            Ok(sender) => {
                context.sender = Some(sender.authenticated());
                Ok(())
            }
            Err(reason) => {
                self.refusals.authentication_failed(context.client_ip(), &reason, context.started);
                Err(unauthorized())
            }
        }
    }
}
