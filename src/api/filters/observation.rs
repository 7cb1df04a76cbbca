//! The outermost filter: request metrics, the request's span, and the log of malformed requests.

use std::sync::Arc;

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use http::{Method, Response, StatusCode};

use super::chain::Filter;
use super::context::RequestContext;
use super::refusals::RefusalLog;
use crate::metrics::{Labels, Metrics};
use crate::request::body::Body;
use crate::request::headers::header;
use crate::request::request_info::RequestInfo;
use shoal_kube::catalog::Catalog;
use shoal_kube::status::Status;
use shoal_registry::{Registry, trace};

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
        // The handler takes the headers.
        context.metric_verb = metric_verb(context);
        if let Some(expires) = context.peer.expires {
            self.metrics.observe_client_certificate(expires.since(context.started));
        }
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, _response: Option<&mut Response<Body>>) {
        let Some(outcome) = &context.outcome else { return };
        let client = &context.peer.client;
        let error = outcome.error.as_ref().map(|status| status.reason);
        tracing::debug!(code = outcome.code.as_u16(), ?client, ?error, "answered");
        self.refusals.answered(context.client_ip(), outcome.code, context.started);
        let code = outcome.code.as_u16();
        let catalog = self.registry.catalog();
        let (target, is_custom) = resource_labels(&catalog, &context.info).unwrap_or_default();
        let labels = Labels { verb: context.metric_verb, component: "apiserver", ..target };
        let took = self.registry.world().clock.now().since(context.started);
        self.metrics.answered(&labels, code, took, context.has_passed_filters.then_some(context.waited));
        if outcome.code == StatusCode::TOO_MANY_REQUESTS && !context.has_passed_filters {
            self.metrics.count_termination(&labels, code);
        }
        if is_custom {
            let is_served = |labels: &Labels| catalog.find(labels.group, labels.version, labels.resource).is_some();
            self.metrics.track_custom(&labels, code, catalog.generation(), &is_served);
        }
        record_span(context, &labels, outcome.code);
    }
}

/// Omits the query and the path after a subresource, which can contain credentials.
fn record_span(context: &RequestContext<'_>, labels: &Labels, code: StatusCode) {
    let name = || {
        let name = format!("{} {}/{}", labels.verb, labels.resource, labels.subresource);
        name.trim_end_matches(['/', ' ']).to_owned()
    };
    let rest = context.info.resource.as_ref().map_or("", |resource| &resource.rest);
    trace::request_span(context.cause, context.started, name)
        .with("http.request.method", &context.head.method)
        .with("url.path", &context.info.path.strip_suffix(rest).unwrap_or_default())
        .with_number("http.response.status_code", code.as_u16().into())
        .with("user.name", &context.sender.as_ref().map_or("", |sender| &*sender.user))
        .end(code.is_server_error());
}

/// Follows `cleanVerb` in `k8s.io/apiserver/pkg/endpoints/metrics`.
fn metric_verb(context: &RequestContext<'_>) -> &'static str {
    let is_apply = || header(&context.head.headers, &CONTENT_TYPE).starts_with("application/apply-patch+");
    match (context.info.verb, &context.head.method) {
        ("watch", _) => "WATCH",
        _ if context.info.is_long_running() => "CONNECT",
        ("list", _) => "LIST",
        (_, &(Method::GET | Method::HEAD)) => "GET",
        (_, &Method::POST) => "POST",
        (_, &Method::PUT) => "PUT",
        (_, &Method::PATCH) if is_apply() => "APPLY",
        (_, &Method::PATCH) => "PATCH",
        (_, &Method::DELETE) => "DELETE",
        _ => "other",
    }
}

/// Takes the label values from the catalog and never from the path, so that a client cannot create time series.
/// Also returns whether the resource is a custom resource.
fn resource_labels(catalog: &Catalog, info: &RequestInfo) -> Option<(Labels, bool)> {
    let requested = info.resource.as_ref()?;
    let resource = catalog.find(&requested.group, &requested.version, &requested.plural)?;
    let subresource = match &*requested.subresource {
        "" => "",
        name => resource.subresource(name)?.name,
    };
    let scope = if !requested.effective_name().is_empty() || info.verb == "create" {
        "resource"
    } else if requested.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    };
    let (group, version) = (resource.id.group, resource.version);
    let labels = Labels { group, version, resource: resource.id.plural, subresource, scope, ..Labels::default() };
    Some((labels, resource.custom().is_some()))
}
