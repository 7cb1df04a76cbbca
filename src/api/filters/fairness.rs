//! The API Priority and Fairness filter: classifies a request and waits for a seat of its priority level.

use std::sync::Arc;

use async_trait::async_trait;
use http::Response;
use http::header::{HeaderName, HeaderValue};

use super::chain::Filter;
use super::context::RequestContext;
use super::seats::ConcurrencyLimit;
use super::user_shares::too_many_requests;
use crate::request::body::Body;
use shoal_kube::status::Status;
use shoal_plan::flow::{Flow, FlowRequest, Flows};
use shoal_registry::identity::MASTERS;
use shoal_view::ObjectCache;

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// Sets `RequestContext::flow`. Long-running requests, health checks and exempt levels take no seat.
pub struct FairnessFilter {
    /// The seats of all priority levels.
    pub seats: Arc<ConcurrencyLimit>,
    /// Holds the `Flows` projection.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Filter for FairnessFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        let flows = self.objects.snapshot().projection::<Flows>();
        let user = context.user()?;
        let groups: Vec<&str> = user.each_group().collect();
        let is_administrator = groups.contains(&MASTERS);
        let access = context.info.attributes(user).access();
        context.flow = flows.of(&FlowRequest { user: &user.user, groups: &groups, access });

        // No FlowSchema may lock out the administrators, who must be able to repair it.
        let is_exempt = context.flow.as_ref().is_some_and(|flow| flow.level.is_exempt || is_administrator);
        if is_exempt || context.info.is_long_running() || context.info.is_health_check() {
            return Ok(());
        }
        let user = context.user()?;
        let flow = context.flow.clone().unwrap_or_else(|| Flow::of_user(&user.user));
        // If each ServiceAccount is a flow, a namespace must not gain seats by creating more of them.
        let namespace = user.account_namespace().filter(|_| flow.of.ends_with(&*user.user)).map(Arc::from);
        let queued_at = tokio::time::Instant::now();
        let seat = self.seats.take(flow, namespace, &flows).await;
        context.waited += queued_at.elapsed();
        context.held.seat = Some(seat.ok_or_else(too_many_requests)?);
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, response: Option<&mut Response<Body>>) {
        let (Some(flow), Some(response)) = (&context.flow, response) else { return };
        if let (Ok(schema), Ok(level)) = (HeaderValue::from_str(&flow.schema), HeaderValue::from_str(&flow.level.uid)) {
            response.headers_mut().insert(SCHEMA_UID, schema);
            response.headers_mut().insert(LEVEL_UID, level);
        }
    }
}
