//! The responses that accept or refuse an upgrade.

use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Response, StatusCode};

use crate::request::body::{self, Body};
use shoal_kube::status::Status;

/// The answer that ends HTTP on a connection.
pub(super) fn switching(to: &'static str) -> Response<Body> {
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(to));
    response
}

pub(super) fn refused(why: &str) -> Status {
    Status::bad_request(format!("Upgrade request required: {why}"))
}
