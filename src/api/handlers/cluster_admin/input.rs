//! Validates the names and the small JSON bodies of administrative requests.

use crate::request::body::{self, Body};
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::status::Status;

/// Longest name of a node or id of a token, in bytes.
const MAX_NAME_BYTES: usize = 253;
/// Limits of a request body; the largest holds a certificate signing request.
const BODY: Limits = Limits { max_bytes: 4096, max_depth: 4, max_nodes: 32 };

/// A name that may be written into messages and logs.
pub(super) fn name(text: &str) -> Result<String, Status> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.len() <= MAX_NAME_BYTES && text.chars().all(plain) {
        return Ok(text.to_owned());
    }
    Err(Status::bad_request("a name must consist of at most 253 letters, digits, '-', '_' and '.'"))
}

/// What a body asks for; an empty one asks for the defaults.
pub(super) async fn read<T: Default + serde::de::DeserializeOwned>(body: Body) -> Result<T, Status> {
    let bytes = body::read(body).await?;
    if bytes.is_empty() {
        return Ok(T::default());
    }
    let value = decode::decode(&bytes, Format::Json, BODY)?.value;
    // A list would be taken for the fields in their order.
    if !value.is_object() {
        return Err(Status::bad_request("the body must be an object"));
    }
    serde_json::from_value(value).map_err(|error| Status::bad_request(error.to_string()))
}
