//! Answers for people: JSON over several lines, where a client asks for it or is one that people read.

use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use serde_json::Value;

use crate::request::body::{self, Body};
use crate::request::headers::header;
use shoal_registry::query::Query;

/// Longer answers are left as they are, in bytes.
const BYTES_MAX: u64 = 4 << 20;
/// Clients that show what they get.
const READERS: [&str; 3] = ["curl/", "Mozilla/", "Wget/"];

/// Whether a request wants it.
pub fn is_wanted(query: &Query, headers: &HeaderMap) -> bool {
    match query.get("pretty") {
        Some(said) => !matches!(said, "" | "0" | "false"),
        None => READERS.iter().any(|reader| header(headers, &USER_AGENT).starts_with(reader)),
    }
}

/// The same answer over several lines.
pub async fn printed(response: Response<Body>) -> Response<Body> {
    let length = http_body::Body::size_hint(response.body()).exact();
    if header(response.headers(), &CONTENT_TYPE) != "application/json" || length.is_none_or(|length| length > BYTES_MAX)
    {
        return response;
    }
    let (parts, rest) = response.into_parts();
    // What is here already cannot fail.
    let bytes = rest.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let lines = serde_json::from_slice::<Value>(&bytes).and_then(|value| serde_json::to_string_pretty(&value));
    let body = lines.map_or_else(|_| body::full(bytes), |lines| body::full(lines + "\n"));
    Response::from_parts(parts, body)
}
