//! Accessors for request headers.

use http::HeaderMap;
use http::header::{HeaderName, UPGRADE};

/// Returns a header's first value. Empty if the header is missing or is not text.
pub fn header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the items of a comma-separated header, in order.
pub fn offered<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|offer| !offer.is_empty()).collect()
}

/// Whether the client requests an upgrade to WebSocket.
pub fn is_websocket(headers: &HeaderMap) -> bool {
    header(headers, &UPGRADE).eq_ignore_ascii_case("websocket")
}
