//! Bodies in: bytes to a JSON value, with bounds on size, depth and node count, and every duplicate key found.
//!
//! Rooms: `build` makes the value in one pass from any serde deserializer; `yaml` has the YAML options and cuts documents
//! apart; `bounds` looks at values that are here already; `text` mends what is no text.

pub(crate) mod bounds;
mod build;
#[cfg(test)]
mod tests;
mod text;
mod yaml;

pub use self::bounds::Limits;
use serde::de::DeserializeSeed;
use serde_json::Value;

use self::build::{Builder, DecodeState};
use super::status::{Reason, Status};

pub use self::yaml::{Document, duplicate_yaml_key, split_yaml_documents};

/// How a body is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// `application/json`.
    Json,
    /// `application/yaml`. One document.
    Yaml,
    /// `application/vnd.kubernetes.protobuf`.
    Protobuf,
}

/// A decoded body.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// The value; of a key that appears twice, the last one.
    pub value: Value,
    /// Paths of the keys that appear more than once, e.g. `spec.containers[0].image`, in order of appearance.
    pub duplicates: Vec<String>,
}

/// Reads a body.
///
/// # Errors
/// 413 where it is larger than `limits` allows; 400 with line and column where it is not the format it claims to be,
/// too deep, or has too many values.
pub fn decode(bytes: &[u8], format: Format, limits: Limits) -> Result<Decoded, Status> {
    if bytes.len() > limits.max_bytes {
        return Err(too_large(limits.max_bytes));
    }
    let mut seen = DecodeState::new(limits);
    let value = match format {
        Format::Json => match json(bytes, &mut seen) {
            Ok(value) => value,
            Err(reason) => {
                let mended = text::mended(bytes).ok_or_else(|| syntax(&reason))?;
                seen = DecodeState::new(limits);
                json(&mended, &mut seen).map_err(|reason| syntax(&reason))?
            }
        },
        Format::Protobuf => protobuf(bytes, limits)?,
        Format::Yaml => yaml::single(bytes, &mut seen).map_err(|reason| yaml_syntax(&reason))?,
    };
    Ok(Decoded { value, duplicates: seen.duplicates })
}

/// Reads one document of a stream that [`split_yaml_documents`] cut; errors count lines from the stream's start.
///
/// # Errors
/// As [`decode`].
pub fn decode_yaml_document(document: Document<'_>, limits: Limits) -> Result<Decoded, Status> {
    if document.text.len() > limits.max_bytes {
        return Err(too_large(limits.max_bytes));
    }
    let mut seen = DecodeState::new(limits);
    let value = yaml::document(document, &mut seen).map_err(|reason| yaml_syntax(&reason))?;
    Ok(Decoded { value, duplicates: seen.duplicates })
}

/// 413, as Kubernetes says it.
pub fn too_large(max_bytes: usize) -> Status {
    Status::new(Reason::RequestEntityTooLarge, format!("Request entity too large: limit is {max_bytes}"))
}

/// A message counts its own nesting; as JSON it has lists between, and whole documents in some fields.
fn protobuf(bytes: &[u8], limits: Limits) -> Result<Value, Status> {
    let value = super::protobuf::decode(bytes, limits)?;
    limits.check(&value).map_err(|reason| syntax(&reason))?;
    Ok(value)
}

fn json(bytes: &[u8], seen: &mut DecodeState) -> Result<Value, String> {
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = Builder::root(seen).deserialize(&mut deserializer).map_err(|error| error.to_string())?;
    deserializer.end().map_err(|error| error.to_string())?;
    Ok(value)
}

fn syntax(reason: &str) -> Status {
    Status::bad_request(format!("couldn't get version/kind; json parse error: {reason}"))
}

fn yaml_syntax(reason: &str) -> Status {
    syntax(&format!("error converting YAML to JSON: yaml: {reason}"))
}
