//! When a request's turn has come, by its level of priority.

use http::Response;
use http::header::HeaderValue;

use crate::filters::fairness::Permit;
use crate::server::service::{Service, too_many};
use shoal_kube::status::Status;
use shoal_plan::flow::{Flow, FlowRequest, Flows};
use shoal_registry::authz::{Named, RequestAttributes};

/// A request whose turn has come.
pub(crate) struct Turn {
    /// `None` where there are no levels yet.
    flow: Option<Flow>,
    /// Held until it is answered.
    _permit: Option<Permit>,
}

impl Turn {
    /// Says in the answer by which objects it was let in.
    pub(crate) fn told<B>(&self, mut response: Response<B>) -> Response<B> {
        let header = |uid: &str| HeaderValue::from_str(uid).ok();
        if let Some(flow) = &self.flow
            && let (Some(schema), Some(level)) = (header(&flow.schema), header(&flow.level.uid))
        {
            let headers = response.headers_mut();
            headers.insert("x-kubernetes-pf-flowschema-uid", schema);
            headers.insert("x-kubernetes-pf-prioritylevel-uid", level);
        }
        response
    }
}

impl Service {
    /// The gauges of all levels, as text.
    pub(crate) fn flow_metrics(&self) -> String {
        self.concurrency.metrics(&self.objects.snapshot().projection::<Flows>())
    }

    /// Waits until a request is to be served. Whoever stays connected needs no permit.
    pub(crate) async fn turn(&self, action: &RequestAttributes<'_>) -> Result<Turn, Status> {
        let identity = action.identity;
        let groups: Vec<&str> = identity.each_group().collect();
        let flows = self.objects.snapshot().projection::<Flows>();
        let flow = flows.of(&FlowRequest { user: &identity.user, groups: &groups, access: action.access() });
        let stays =
            |object: &Named<'_>| matches!(object.subresource, "log" | "exec" | "attach" | "portforward" | "proxy");
        if flow.as_ref().is_some_and(|flow| flow.level.is_exempt)
            || action.verb == "watch"
            || action.object.as_ref().is_some_and(stays)
        {
            return Ok(Turn { flow, _permit: None });
        }
        let permit = self.concurrency.take(flow.clone().unwrap_or_else(|| Flow::of_user(&identity.user)), &flows).await;
        Ok(Turn { flow, _permit: Some(permit.ok_or_else(too_many)?) })
    }
}
