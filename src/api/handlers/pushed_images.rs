//! The interface through which a node serves `/shoal/v1/namespaces/NAMESPACE/images` and `/shoal/v1/pushed-images`.

use async_trait::async_trait;
use http::Response;
use http::header::{CONTENT_LENGTH, HeaderValue};
use serde_json::Value;

use crate::codec::answer;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;

/// Serves pushed images.
#[async_trait]
pub trait ImageRoutes: Send + Sync {
    /// Serves a request that is authorized for `namespace`, which is empty for all. `rest` is the path after `images`.
    async fn serve(&self, namespace: &str, rest: &str, incoming: Incoming) -> Result<Response<Body>, Status>;
}

pub fn json_response(document: &Value) -> Response<Body> {
    answer::response("application/json", document.to_string())
}

pub fn blob_response(size: u64, content: Body) -> Response<Body> {
    let mut response = answer::typed("application/octet-stream", content);
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(size));
    response
}
