//! Answers: what a verb produced, written as the client wants it.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderValue, RETRY_AFTER, WARNING};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use super::compress::Finite;
pub use super::media::{response, typed};
use super::negotiate::{Accepted, Encoding, Shape};
use super::protobuf::{self, ProtobufCache};
use super::shapes::{self, ListForm, TableOptions};
use crate::request::body::Body;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::{Revision, Timestamp};
use shoal_registry::Listing;
use shoal_store::Record;

/// Bound on the warnings of one answer.
const MAX_WARNINGS: usize = 32;
/// As in Kubernetes, warnings of at most this many characters together are not truncated.
const MAX_UNTRUNCATED_CHARS: usize = 4096;
/// Characters that each warning keeps otherwise.
const TRUNCATED_WARNING_CHARS: usize = 512;

/// What a verb produced.
pub enum Payload {
    /// One object of the resource.
    Object(Arc<Resource>, Bytes),
    /// Objects of the resource.
    List(Arc<Resource>, Listing),
    /// A `Scale`.
    Scale(Bytes),
    /// Something that has no table: a `Status`, a review.
    Plain(Bytes),
    /// An answer that is complete.
    Whole(Response<Body>),
}

/// What a verb answers.
pub struct ApiResponse {
    /// Status code.
    pub code: StatusCode,
    /// What it produced.
    pub payload: Payload,
    /// For `Warning` headers.
    pub warnings: Vec<String>,
    /// The stored version that a get returns, by which its protobuf form is cached.
    pub record: Option<Arc<Record>>,
}

impl ApiResponse {
    /// 200.
    pub fn ok(payload: Payload) -> Self {
        Self { code: StatusCode::OK, payload, warnings: Vec::new(), record: None }
    }

    /// 201.
    pub fn created(payload: Payload) -> Self {
        Self { code: StatusCode::CREATED, ..Self::ok(payload) }
    }

    /// With warnings, where there is something to warn of.
    pub fn warn(mut self, of: impl IntoIterator<Item = impl std::fmt::Display>) -> Self {
        self.warnings.extend(of.into_iter().map(|of| of.to_string()));
        self
    }
}

/// Writes an answer as `accepted` says.
///
/// # Errors
/// 500 where an object cannot be written in that form.
pub async fn write(
    answer: ApiResponse,
    accepted: Accepted,
    now: Timestamp,
    with: TableOptions,
    messages: &ProtobufCache,
) -> Result<Response<Body>, Status> {
    let ApiResponse { code, payload, warnings, record } = answer;
    let mut response = match (payload, accepted.shape) {
        (Payload::Whole(response), _) => response,
        (Payload::Object(_, bytes), Shape::Metadata) if accepted.encoding == Encoding::Protobuf => {
            response(protobuf::MEDIA, protobuf::partial(with.api_version, &bytes)?)
        }
        (Payload::List(_, listing), Shape::Metadata) if accepted.encoding == Encoding::Protobuf => {
            protobuf::partial_list(with.api_version, &listing).await?
        }
        (Payload::Object(resource, bytes), _) if accepted.encoding == Encoding::Protobuf => {
            response(protobuf::MEDIA, protobuf::object(messages, &resource, &bytes, record.as_ref())?)
        }
        (Payload::List(resource, listing), _) if accepted.encoding == Encoding::Protobuf => {
            protobuf::list(messages, &resource, &listing).await?
        }
        (Payload::Scale(bytes), Shape::Table) => encoded(shapes::scale_table(&bytes, now, with)?, accepted.encoding)?,
        (Payload::Object(_, bytes) | Payload::Scale(bytes), Shape::Metadata) => {
            encoded(shapes::metadata_only(&bytes, with)?, accepted.encoding)?
        }
        (Payload::Plain(bytes), _) | (Payload::Object(_, bytes) | Payload::Scale(bytes), Shape::Object) => {
            encoded(bytes, accepted.encoding)?
        }
        (Payload::Object(resource, bytes), Shape::Table) => {
            encoded(shapes::table_of(&resource, &bytes, now, with)?, accepted.encoding)?
        }
        (Payload::List(resource, listing), shape) => {
            list(ListForm { resource, shape, now, with }, listing, accepted.encoding).await?
        }
    };
    if response.status() == StatusCode::OK {
        *response.status_mut() = code;
    }
    warn(response.headers_mut(), &warnings);
    Ok(response)
}

/// Writes a JSON document in `encoding`. It stays JSON if its kind has no protobuf form.
pub(crate) fn encoded(bytes: Bytes, encoding: Encoding) -> Result<Response<Body>, Status> {
    let (kind, bytes) = match encoding {
        Encoding::Json => ("application/json", bytes),
        Encoding::Yaml => ("application/yaml", yaml(&bytes)?),
        Encoding::Protobuf => match protobuf::plain(&bytes)? {
            Some(message) => (protobuf::MEDIA, message),
            None => ("application/json", bytes),
        },
    };
    Ok(response(kind, bytes))
}

fn yaml(json: &[u8]) -> Result<Bytes, Status> {
    let value: Value = serde_json::from_slice(json).map_err(|error| Status::internal(error.to_string()))?;
    let text = serde_saphyr::to_string(&value).map_err(|error| Status::internal(error.to_string()))?;
    Ok(text.into())
}

async fn list(form: ListForm, listing: Listing, encoding: Encoding) -> Result<Response<Body>, Status> {
    let body = form.body(listing)?;
    if encoding == Encoding::Json {
        let mut response = typed("application/json", body);
        response.extensions_mut().insert(Finite);
        return Ok(response);
    }
    let whole = body.collect().await.map_err(|error| Status::internal(error.to_string()))?;
    encoded(whole.to_bytes(), encoding)
}

/// Writes a failure.
pub fn failure(status: &Status, encoding: Encoding) -> Response<Body> {
    let bytes = Bytes::from(status.to_value().to_string());
    let mut response = encoded(bytes.clone(), encoding).unwrap_or_else(|_| self::response("application/json", bytes));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let Some(seconds) = status.retry_after_seconds {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    let warnings: Vec<String> = status.warning.iter().flat_map(|text| text.lines()).map(str::to_owned).collect();
    warn(response.headers_mut(), &warnings);
    response
}

/// Paths that are no objects' are told in plain text.
pub fn no_page() -> Response<Body> {
    let mut response = self::response("text/plain; charset=utf-8", "404 page not found\n");
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// The `Status` that says that something was done.
pub fn success(revision: Option<Revision>) -> Bytes {
    let metadata = revision.map_or_else(|| json!({}), |at| json!({ "resourceVersion": at.to_string() }));
    let body = json!({ "kind": "Status", "apiVersion": "v1", "metadata": metadata, "status": "Success" });
    Bytes::from(body.to_string())
}

/// Adds `Warning` headers.
pub fn warn(headers: &mut HeaderMap, warnings: &[String]) {
    let total: usize = warnings.iter().map(|warning| warning.chars().count()).sum();
    let limit = if total <= MAX_UNTRUNCATED_CHARS { total } else { TRUNCATED_WARNING_CHARS };
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let text: String = warning.chars().filter(|c| !c.is_control()).take(limit).collect();
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            headers.append(WARNING, value);
        }
    }
}
