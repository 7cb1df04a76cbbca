//! The outermost filter: request metrics, and the log of malformed requests.

use std::sync::Arc;

use async_trait::async_trait;
use http::Response;

use super::chain::Filter;
use super::context::RequestContext;
use super::refusals::RefusalLog;
use crate::metrics::{Labels, Metrics};
use crate::request::body::Body;
use crate::request::request_info::RequestInfo;
use shoal_kube::catalog::Catalog;
use shoal_kube::status::Status;
use shoal_registry::Registry;

/// Counts and times every request, including those that a later filter rejects.
pub struct Observation {
    /// The request metrics.
    pub metrics: Metrics,
    /// Provides the clock and the catalog.
    pub registry: Arc<Registry>,
    /// The rate-limited log.
    pub refusals: Arc<RefusalLog>,
}

#[async_trait]
impl Filter for Observation {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        context.held.gauge = Some(self.metrics.hold_request());
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, _response: Option<&mut Response<Body>>) {
        let Some(outcome) = &context.outcome else { return };
        let client = &context.peer.client;
        let error = outcome.error.as_ref().map(|status| status.reason);
        tracing::debug!(code = outcome.code.as_u16(), ?client, ?error, "answered");
        self.refusals.answered(context.client_ip(), outcome.code, context.started);
        let code = outcome.code.as_u16();
        let other = Labels { verb: "other", group: "", resource: "", subresource: "", code };
        let labels = resource_labels(&self.registry.catalog(), &context.info, code).unwrap_or(other);
        self.metrics.answered(&labels, self.registry.world().clock.now().since(context.started));
    }
}

/// Takes the label values from the catalog and never from the path, so that a client cannot create time series.
fn resource_labels(catalog: &Catalog, info: &RequestInfo, code: u16) -> Option<Labels> {
    let requested = info.resource.as_ref()?;
    let resource = catalog.find(&requested.group, &requested.version, &requested.plural)?;
    let subresource = match &*requested.subresource {
        "" => "",
        name => resource.subresource(name)?.name,
    };
    Some(Labels { verb: info.verb, group: resource.id.group, resource: resource.id.plural, subresource, code })
}
