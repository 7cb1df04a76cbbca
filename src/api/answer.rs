//! Answers: what a verb produced, written as the client wants it.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WARNING};
use http::{HeaderMap, Response, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::body::{self, Body, Pieces};
use super::negotiate::{Accepted, Encoding, Shape};
use super::protobuf::{self, ProtobufCache};
use super::registry::{Listing, face, parse};
use shoal_kube::object::managed_span;
use shoal_kube::print::{self, IncludeObject};
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::{Revision, Timestamp};

/// Bound on the warnings of one answer.
const MAX_WARNINGS: usize = 32;
/// Bound on one warning, in bytes.
const MAX_WARNING_BYTES: usize = 512;

/// What a verb produced.
pub enum Payload {
    /// One object of the resource.
    Object(Arc<Resource>, Bytes),
    /// Objects of the resource.
    List(Arc<Resource>, Listing),
    /// Something that has no table: a `Status`, a `Scale`.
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
}

impl ApiResponse {
    /// 200.
    pub fn ok(payload: Payload) -> Self {
        Self { code: StatusCode::OK, payload, warnings: Vec::new() }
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
    let ApiResponse { code, payload, warnings } = answer;
    let mut response = match (payload, accepted.shape) {
        (Payload::Whole(response), _) => response,
        (Payload::Object(resource, bytes), _) if accepted.encoding == Encoding::Protobuf => {
            response(protobuf::MEDIA, protobuf::object(messages, &resource, &bytes)?)
        }
        (Payload::List(resource, listing), _) if accepted.encoding == Encoding::Protobuf => {
            protobuf::list(messages, &resource, &listing).await?
        }
        (Payload::Plain(bytes), _) | (Payload::Object(_, bytes), Shape::Object) => encoded(bytes, accepted.encoding)?,
        (Payload::Object(_, bytes), Shape::Metadata) => encoded(metadata_only(&bytes)?.into(), accepted.encoding)?,
        (Payload::Object(resource, bytes), Shape::Table) => {
            encoded(table(&resource, &[with.read(&bytes)?], None, now, with)?, accepted.encoding)?
        }
        (Payload::List(resource, listing), Shape::Object) => list(&resource, listing, accepted.encoding)?,
        (Payload::List(_, listing), Shape::Metadata) => encoded(metadata_list(&listing)?, accepted.encoding)?,
        (Payload::List(resource, listing), Shape::Table) => {
            let rows: Result<Vec<Value>, Status> =
                listing.records.iter().map(|record| with.read(&face(&resource, record)?)).collect();
            encoded(table(&resource, &rows?, Some(&listing), now, with)?, accepted.encoding)?
        }
    };
    if response.status() == StatusCode::OK {
        *response.status_mut() = code;
    }
    warn(response.headers_mut(), &warnings);
    Ok(response)
}

/// How a table is wanted.
#[derive(Debug, Clone, Copy, Default)]
pub struct TableOptions {
    /// What each row carries of its object.
    pub include: IncludeObject,
    /// Leave the column definitions out (all but the first event of a watch).
    pub no_headers: bool,
}

impl TableOptions {
    /// As much of an object as its row needs.
    fn read(self, object: &[u8]) -> Result<Value, Status> {
        if self.include == IncludeObject::Object { parse(object) } else { parse(&managed_span::strip(object)) }
    }
}

fn encoded(bytes: Bytes, encoding: Encoding) -> Result<Response<Body>, Status> {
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

/// A complete answer.
pub fn response(content_type: &'static str, bytes: impl Into<Bytes>) -> Response<Body> {
    typed(content_type, body::full(bytes))
}

/// An answer with any body.
pub fn typed(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

fn yaml(json: &[u8]) -> Result<Bytes, Status> {
    let value: Value = serde_json::from_slice(json).map_err(|error| Status::internal(error.to_string()))?;
    let text = serde_saphyr::to_string(&value).map_err(|error| Status::internal(error.to_string()))?;
    Ok(text.into())
}

fn list(resource: &Resource, listing: Listing, encoding: Encoding) -> Result<Response<Body>, Status> {
    let head = format!(
        r#"{{"kind":"{}","apiVersion":"{}","metadata":{},"items":["#,
        resource.list_kind,
        resource.api_version(),
        list_metadata(&listing)
    );
    if encoding == Encoding::Json && !resource.is_converted() {
        let comma = Bytes::from_static(b",");
        let objects = listing.records.iter().flat_map(|record| [comma.clone(), record.value.clone()]).skip(1);
        let whole = std::iter::once(head.into()).chain(objects).chain([Bytes::from_static(b"]}\n")]);
        return Ok(typed("application/json", body::pieces(Pieces::new(whole.collect::<Vec<_>>()))));
    }
    let mut out = head.into_bytes();
    for (at, record) in listing.records.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(&face(resource, record)?);
    }
    out.extend_from_slice(b"]}");
    encoded(out.into(), encoding)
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

#[derive(Deserialize)]
struct Head<'a> {
    #[serde(borrow)]
    metadata: &'a RawValue,
}

/// An object's metadata as `PartialObjectMetadata`, without managed fields.
pub fn metadata_only(object: &[u8]) -> Result<String, Status> {
    let object = managed_span::strip(object);
    let head: Head<'_> = serde_json::from_slice(&object).map_err(|error| Status::internal(error.to_string()))?;
    let metadata = head.metadata.get();
    Ok(format!(r#"{{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":{metadata}}}"#))
}

fn metadata_list(listing: &Listing) -> Result<Bytes, Status> {
    let items: Vec<String> =
        listing.records.iter().map(|record| metadata_only(&record.value)).collect::<Result<_, _>>()?;
    let text = format!(
        r#"{{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{},"items":[{}]}}"#,
        list_metadata(listing),
        items.join(",")
    );
    Ok(text.into())
}

fn table(
    resource: &Resource,
    objects: &[Value],
    listing: Option<&Listing>,
    now: Timestamp,
    with: TableOptions,
) -> Result<Bytes, Status> {
    let metadata = match (listing, objects.first()) {
        (Some(listing), _) => list_metadata(listing),
        (None, Some(object)) => json!({ "resourceVersion": object.pointer("/metadata/resourceVersion") }),
        (None, None) => json!({}),
    };
    let table = print::table(resource, objects, now, with.include, !with.no_headers, metadata);
    serde_json::to_vec(&table).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

/// A table of one object, for a watch event.
pub fn table_of(resource: &Resource, object: &[u8], now: Timestamp, with: TableOptions) -> Result<Bytes, Status> {
    table(resource, &[with.read(object)?], None, now, with)
}

/// Writes a failure.
pub fn failure(status: &Status, encoding: Encoding) -> Response<Body> {
    let bytes = Bytes::from(status.to_value().to_string());
    let mut response = encoded(bytes.clone(), encoding).unwrap_or_else(|_| self::response("application/json", bytes));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let Some(seconds) = status.retry_after_seconds {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    warn(response.headers_mut(), status.warning.as_slice());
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
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let text: String = warning.chars().filter(|c| !c.is_control()).take(MAX_WARNING_BYTES).collect();
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            headers.append(WARNING, value);
        }
    }
}
