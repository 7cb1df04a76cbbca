//! The autoscalers' requests to extension API servers: metrics, and the `scale` subresource.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, StatusCode};
use serde_json::Value;

use super::aggregator::Aggregator;
use super::headers::{escape, own_request};
use crate::client::ResponseLimits;
use shoal_kube::json::{list, text};
use shoal_kube::status::{Reason, Status};
use shoal_model::json_text;
use shoal_plan::aggregation::RemoteApi;
use shoal_world::pool;

/// As in Kubernetes.
const USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
const JSON: &str = "application/json";
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(10), max_bytes: 8 << 20 };
/// A server's error message is cut to this many characters.
const MAX_MESSAGE_CHARS: usize = 256;

/// A client of one aggregated API.
pub struct ExtensionApi {
    aggregator: Arc<Aggregator>,
    api: Arc<RemoteApi>,
}

impl ExtensionApi {
    /// The first of `versions` of `group` that an APIService delegates to another server. An available one is preferred.
    pub fn find(aggregator: &Arc<Aggregator>, group: &str, versions: &[&str]) -> Result<Option<Self>, Status> {
        let apis = aggregator.apis()?;
        let registered = versions.iter().filter_map(|version| apis.get(&format!("{version}.{group}")));
        let api = registered.min_by_key(|api| text(&api.condition, "/status") == "False");
        Ok(api.map(|api| Self { aggregator: Arc::clone(aggregator), api: Arc::clone(api) }))
    }

    /// Percent-encodes a path segment or a query value.
    pub fn escape(text: &str) -> String {
        escape(text)
    }

    /// The resource of a kind, from the server's last discovery document.
    pub fn resource_of(&self, kind: &str) -> Option<String> {
        let download = self.aggregator.backend(&self.api).observed.lock().resources.clone()?;
        let resources: Value = json_text::read(&download.bytes).ok()?;
        let resource = list(&resources, "").iter().find(|resource| text(resource, "/responseKind/kind") == kind)?;
        Some(text(resource, "/resource").to_owned())
    }

    /// Sends GET, or PUT with `body`, to a percent-encoded `path` below `/apis/GROUP/VERSION/`.
    pub fn send<'a>(&'a self, path: &'a str, body: Option<&'a Value>) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(async move {
            let client = self.aggregator.client(&self.aggregator.backend(&self.api));
            let client = client.map_err(|cause| self.unavailable(&cause))?;
            let method = if body.is_some() { Method::PUT } else { Method::GET };
            let path = format!("/apis/{}/{path}", self.api.group_version());
            let mut request = own_request(method, &path, USER, JSON).map_err(Status::internal)?;
            if let Some(body) = body {
                request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
                *request.body_mut() = Bytes::from(body.to_string());
            }
            let response = client.send(request, LIMITS).await.map_err(|error| self.unavailable(&error.to_string()))?;
            let bytes = response.body();
            let decoded = pool::run(bytes.len(), async { json_text::read::<Value>(bytes) }).await;
            let reason = match response.status() {
                status if status.is_success() => {
                    return decoded.map_err(|error| self.unavailable(&format!("the response is not JSON: {error}")));
                }
                StatusCode::NOT_FOUND => Reason::NotFound,
                StatusCode::CONFLICT => Reason::Conflict,
                _ => Reason::ServiceUnavailable,
            };
            let message: String =
                text(&decoded.unwrap_or_default(), "/message").chars().take(MAX_MESSAGE_CHARS).collect();
            Err(Status::new(reason, format!("APIService {} returned {}: {message}", self.api.name, response.status())))
        })
    }

    fn unavailable(&self, cause: &str) -> Status {
        Status::new(Reason::ServiceUnavailable, format!("APIService {} is unavailable: {cause}", self.api.name))
    }
}
