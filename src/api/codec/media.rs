//! Media types, and the parts of a response that all encodings share.

use bytes::Bytes;
use http::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use serde_json::Value;

use crate::request::body::{self, Body};
use shoal_registry::Listing;

/// The media type of Kubernetes' protobuf encoding.
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// A complete answer.
pub fn response(content_type: &'static str, bytes: impl Into<Bytes>) -> Response<Body> {
    typed(content_type, body::full(bytes))
}

/// An answer with any body.
pub fn typed(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    // The filters, the listener and hyper add six more.
    response.headers_mut().reserve(8);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    // Logs are written by pods: no browser may take them for a page of the API's origin.
    if content_type.starts_with("text/plain") {
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
    response
}

/// The metadata of a list.
pub fn list_metadata(listing: &Listing) -> Value {
    let mut metadata = serde_json::Map::new();
    metadata.insert("resourceVersion".into(), listing.revision.to_string().into());
    if let Some(token) = &listing.continue_token {
        metadata.insert("continue".into(), token.as_str().into());
    }
    if let Some(remaining) = listing.remaining {
        metadata.insert("remainingItemCount".into(), remaining.into());
    }
    Value::Object(metadata)
}
