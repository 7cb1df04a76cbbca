//! Bodies and answers in Kubernetes' protobuf form (`application/vnd.kubernetes.protobuf`), which client-go sends and asks for.
//!
//! Rooms: `wire` cuts bytes into numbered fields, and writes them; `numbers` says what a number is called in JSON; `message`
//! walks a message beside its type's schema and makes the JSON value of it, `encode` makes a message of JSON text.

mod encode;
mod message;
mod numbers;
mod wire;

use serde_json::{Map, Value};

use self::message::Walk;
use self::numbers::Layout;
use self::wire::{FieldReader, FieldWriter, WireValue};
use super::catalog::Catalog;
use super::resource::Resource;
use super::status::Status;
use shoal_document::bounds::Limits;

/// What a body begins with.
const MAGIC: &[u8] = b"k8s\0";
/// The capacity that is reserved for the number and the length of a field.
const HEAD_BYTES: usize = 5;

/// Reads a body: the envelope that says the type, then a message of that type.
///
/// # Errors
/// 400 where it is malformed, too deep, has too many values, or is of a type that is not served here.
pub fn decode(bytes: &[u8], limits: Limits) -> Result<Value, Status> {
    let envelope = bytes.strip_prefix(MAGIC).ok_or_else(|| malformed("the body does not begin with \"k8s\\0\""))?;
    let Envelope { api_version, kind, raw } = Envelope::read(envelope).map_err(malformed)?;
    let name = type_name(api_version, kind).ok_or_else(|| {
        Status::bad_request(format!("no kind {kind:?} is registered for version {api_version:?} in this server"))
    })?;
    let layout = Layout::of(name);
    if layout.is_none() && !super::schema::knows(name) {
        return Err(malformed("the type has no schema"));
    }
    let mut object = Map::new();
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    let describe = |cause: &'static str| match cause {
        message::TOO_DEEP => malformed(&format!("{cause}: exceeded max depth of {}", limits.max_depth)),
        message::TOO_MANY_VALUES => malformed(&format!("{cause}: more than {} values", limits.max_nodes)),
        _ => malformed(cause),
    };
    // A field has at least two bytes, and yields at most four values and keys.
    if raw.len() > limits.max_nodes / 2 {
        Walk::dry_run(limits).fields(layout, raw, &mut Map::new()).map_err(describe)?;
    }
    Walk::new(limits).fields(layout, raw, &mut object).map_err(describe)?;
    Ok(Value::Object(object))
}

/// The message of an object, without its envelope, given its JSON.
///
/// # Errors
/// 500 where it is not an object of its type.
pub fn encode(type_name: &str, json: &[u8]) -> Result<Vec<u8>, Status> {
    encode::message(type_name, json).map_err(unwritable)
}

/// Whether a resource's objects have a form in protobuf.
pub fn is_known(resource: &Resource) -> bool {
    resource.custom().is_none() && numbers::has_message(resource.type_name)
}

/// The type of a complete JSON object by what it says that it is; `None` where it has no form in protobuf.
pub fn type_of(api_version: &str, kind: &str) -> Option<&'static str> {
    let status = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
    let name = if (api_version, kind) == ("v1", "Status") { Some(status) } else { type_name(api_version, kind) };
    name.filter(|name| numbers::has_message(name))
}

/// What comes before a message of `length` bytes: the envelope that says its type.
pub fn envelope(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let mut writer = type_meta(api_version, kind, 0);
    writer.head(2, length);
    writer.out
}

/// A message as an item of a list. An envelope holds its message in a field of the same number.
pub fn item(message: &[u8]) -> Vec<u8> {
    let mut writer = FieldWriter { out: Vec::with_capacity(message.len() + HEAD_BYTES) };
    writer.bytes(2, message);
    writer.out
}

/// An [`item`] in its envelope.
pub fn enveloped(api_version: &str, kind: &str, item: &[u8]) -> Vec<u8> {
    let mut whole = type_meta(api_version, kind, item.len()).out;
    whole.extend_from_slice(item);
    whole
}

/// The start of an envelope, with capacity for `more` bytes.
fn type_meta(api_version: &str, kind: &str, more: usize) -> FieldWriter {
    let mut writer = FieldWriter { out: Vec::with_capacity(api_version.len() + kind.len() + 4 * HEAD_BYTES + more) };
    writer.out.extend_from_slice(MAGIC);
    let start = writer.open(1);
    writer.bytes(1, api_version.as_bytes());
    writer.bytes(2, kind.as_bytes());
    writer.close(start);
    writer
}

/// The metadata of a list, as the list's message has it.
///
/// # Errors
/// 500 where it is no such metadata.
pub fn list_metadata(json: &[u8]) -> Result<Vec<u8>, Status> {
    first_field("io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta", json)
}

/// The message of a `PartialObjectMetadata`, given the JSON of its metadata.
///
/// # Errors
/// 500 where it is no such metadata.
pub fn partial_metadata(json: &[u8]) -> Result<Vec<u8>, Status> {
    first_field("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", json)
}

fn first_field(type_name: &str, json: &[u8]) -> Result<Vec<u8>, Status> {
    let mut writer = FieldWriter::default();
    writer.bytes(1, &encode(type_name, json)?);
    Ok(writer.out)
}

/// An event of a watch: its kind, and an object in its envelope.
pub fn watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let mut raw = FieldWriter::default();
    raw.bytes(1, object);
    let mut writer = FieldWriter::default();
    writer.bytes(1, kind.as_bytes());
    writer.bytes(2, &raw.out);
    writer.out
}

fn unwritable(why: &str) -> Status {
    Status::internal(format!("the object cannot be written as protobuf: {why}"))
}

struct Envelope<'a> {
    api_version: &'a str,
    kind: &'a str,
    raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let mut envelope = Self { api_version: "", kind: "", raw: &[] };
        let mut fields = FieldReader::new(bytes);
        while let Some(field) = fields.field()? {
            match field {
                (1, WireValue::Bytes(meta)) => envelope.type_meta(meta)?,
                (2, WireValue::Bytes(raw)) => envelope.raw = raw,
                (3, WireValue::Bytes(encoding)) if !encoding.is_empty() => {
                    return Err("contentEncoding is not supported");
                }
                _ => {}
            }
        }
        Ok(envelope)
    }

    fn type_meta(&mut self, bytes: &'a [u8]) -> Result<(), &'static str> {
        let mut fields = FieldReader::new(bytes);
        while let Some(field) = fields.field()? {
            match field {
                (1, WireValue::Bytes(text)) => self.api_version = wire::text(text)?,
                (2, WireValue::Bytes(text)) => self.kind = wire::text(text)?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The schema name of what a body says it is: an object of the table, or a body that subresources and DELETE take.
fn type_name(api_version: &str, kind: &str) -> Option<&'static str> {
    match (api_version, kind) {
        (_, "DeleteOptions") => Some("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions"),
        ("v1", "Binding") => Some("io.k8s.api.core.v1.Binding"),
        // cluster-autoscaler evicts with the beta version, which has the same fields.
        ("policy/v1" | "policy/v1beta1", "Eviction") => Some("io.k8s.api.policy.v1.Eviction"),
        ("authentication.k8s.io/v1", "TokenRequest") => Some("io.k8s.api.authentication.v1.TokenRequest"),
        ("autoscaling/v1", "Scale") => Some("io.k8s.api.autoscaling.v1.Scale"),
        _ => Catalog::built_in().by_kind(api_version, kind).map(|row| row.type_name),
    }
}

fn malformed(why: &str) -> Status {
    Status::bad_request(format!("couldn't get version/kind; proto parse error: {why}"))
}

#[cfg(test)]
mod tests;
