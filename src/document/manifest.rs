//! Extracts the objects of one manifest file: decodes the text, flattens lists, and checks each object's identity.

use std::path::Path;

use serde_json::Value;

use crate::bounds::Limits;
use crate::outcome::{Ambiguity, AmbiguousKey, SyntaxError};
use crate::pointer::{at, text};
use crate::stream::read_stream;
use shoal_model::text::{LossyText, decode_lossy};

/// The bytes and values that aliases may add to a file.
const ALIAS_BYTES: usize = 64 << 20;
const ALIAS_NODES: usize = 2_000_000;
/// The levels that a `List` adds above its items.
const LIST_DEPTH: usize = 2;

/// Why a file cannot be used. The message names the file and, if it is known, the line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ManifestError(String);

/// An object and its location.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// The object.
    pub object: Value,
    /// `FILE:LINE`.
    pub place: String,
}

/// The objects of a file, and warnings about its content.
#[derive(Debug, Default)]
pub struct ParsedFile {
    pub manifests: Vec<Manifest>,
    pub warnings: Vec<String>,
}

impl ManifestError {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    fn context(self, place: &str) -> Self {
        Self(format!("{place}: {}", self.0))
    }
}

impl ParsedFile {
    /// Parses the content of the file `name`.
    ///
    /// # Errors
    /// If the content is malformed, or contains something that is not an object.
    pub fn parse(name: &str, bytes: &[u8]) -> Result<Self, ManifestError> {
        let mut file = Self::default();
        let LossyText { text, error: encoding_error } = decode_lossy(bytes);
        let start = text.trim_start().get(.."<html".len()).unwrap_or_default().to_ascii_lowercase();
        if start == "<!doc" || start == "<html" {
            return Err(ManifestError::new(format!("{name}: this is an HTML page, use the URL of the raw file")));
        }
        let documents = read_stream(&text, limits(text.len())).map_err(|error| match encoding_error {
            Some(cause) if text.contains('\0') => ManifestError::new(format!("{name}: {cause}")),
            _ => describe(name, &text, &error),
        })?;
        file.warnings.extend(encoding_error.map(|error| format!("{name}: {error} (it is read as U+FFFD)")));
        for document in documents {
            file.warnings.extend(document.ambiguous_keys.iter().map(|key| describe_key(name, key)));
            let place = format!("{name}:{}", document.line);
            if is_kustomization(name, &document.value) {
                let is_directory = |parent: &&Path| !parent.as_os_str().is_empty() && !name.contains("://");
                let directory = Path::new(name).parent().filter(is_directory).unwrap_or(Path::new("."));
                return Err(ManifestError::new(format!(
                    "{place}: this is a kustomization; {}",
                    kustomize_advice(directory)
                )));
            }
            if is_compose_file(&document.value) {
                let advice = "run it with `shoal compose up`, or print its objects with `shoal compose convert`";
                return Err(ManifestError::new(format!("{place}: this is a Compose file; {advice}")));
            }
            file.collect(&place, document.value).map_err(|error| error.context(&place))?;
        }
        Ok(file)
    }

    /// Adds an object, or the items of a list.
    fn collect(&mut self, place: &str, mut object: Value) -> Result<(), ManifestError> {
        match object {
            Value::Object(_) => {}
            Value::Array(_) => {
                return Err(ManifestError::new("expected an object, found a list; put it in a `kind: List`"));
            }
            _ => return Err(ManifestError::new("expected an object with apiVersion and kind, found plain text")),
        }
        let api_version = required(&object, "apiVersion")?.to_owned();
        let kind = required(&object, "kind")?.to_owned();
        if !is_list(&object) {
            check_metadata(&object)?;
            self.manifests.push(Manifest { object, place: place.to_owned() });
            return Ok(());
        }
        let items = match object.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            None | Some(Value::Null) => Vec::new(),
            Some(_) => return Err(ManifestError::new("items must be a list")),
        };
        for (index, mut item) in items.into_iter().enumerate() {
            // The API server omits the type of the items in a typed list such as a PodList.
            let is_untyped = text(&item, "/apiVersion").is_empty() && text(&item, "/kind").is_empty();
            if let Some(fields) = item.as_object_mut().filter(|_| is_untyped) {
                fields.insert("apiVersion".into(), api_version.as_str().into());
                fields.insert("kind".into(), kind.strip_suffix("List").unwrap_or(&kind).into());
            }
            self.collect(place, item).map_err(|error| error.context(&format!("items[{index}]")))?;
        }
        Ok(())
    }
}

/// The command to use for a kustomization in `directory`.
pub fn kustomize_advice(directory: &Path) -> String {
    format!("shoal does not run Kustomize. Use `kubectl kustomize {} | shoal apply -f -`", directory.display())
}

/// A file can be much larger than a request. The API server limits the size of each object.
fn limits(text_bytes: usize) -> Limits {
    Limits {
        max_bytes: text_bytes + ALIAS_BYTES,
        max_depth: Limits::REQUEST.max_depth + LIST_DEPTH,
        max_nodes: text_bytes / 4 + ALIAS_NODES,
    }
}

/// As in kubectl, any kind with `items` is a list. The exception is a named custom resource whose `items` are not objects
/// with metadata.
fn is_list(object: &Value) -> bool {
    let Some(items) = object.get("items") else { return text(object, "/kind") == "List" };
    let is_object = |item: &Value| item.get("metadata").is_some();
    text(object, "/kind") == "List"
        || text(object, "/metadata/name").is_empty()
        || items.as_array().is_some_and(|items| !items.is_empty() && items.iter().all(is_object))
}

fn is_kustomization(name: &str, object: &Value) -> bool {
    let has_its_name = Path::new(name).file_stem().is_some_and(|stem| stem.eq_ignore_ascii_case("kustomization"));
    match text(object, "/apiVersion") {
        "" => has_its_name || text(object, "/kind") == "Kustomization",
        api_version => api_version.starts_with("kustomize.config.k8s.io/"),
    }
}

fn is_compose_file(object: &Value) -> bool {
    let is_untyped = at(object, "/apiVersion").is_null() && at(object, "/kind").is_null();
    is_untyped && (at(object, "/services").is_object() || at(object, "/include").is_array())
}

fn check_metadata(object: &Value) -> Result<(), ManifestError> {
    if text(object, "/metadata/generateName").is_empty() {
        required(object, "metadata.name")?;
    }
    optional(object, "metadata.namespace").map(drop)
}

fn required<'a>(object: &'a Value, field: &str) -> Result<&'a str, ManifestError> {
    optional(object, field)?.ok_or_else(|| ManifestError::new(format!("{field} is missing; every object needs it")))
}

fn optional<'a>(object: &'a Value, field: &str) -> Result<Option<&'a str>, ManifestError> {
    match at(object, &format!("/{}", field.replace('.', "/"))) {
        Value::Null => Ok(None),
        Value::String(value) => Ok(Some(value.as_str()).filter(|value| !value.is_empty())),
        other => Err(ManifestError::new(format!("{field} must be a string, but is read as {other}; quote it"))),
    }
}

fn describe(name: &str, text: &str, error: &SyntaxError) -> ManifestError {
    let line = text.lines().nth(error.line.saturating_sub(1)).unwrap_or_default();
    // The parser often fails some lines after these mistakes.
    let find_line =
        |is_wrong: fn(&str) -> bool| text.lines().take(error.line).position(is_wrong).map(|index| index + 1);
    let advice = if line.contains('\0') {
        "; the file is binary or mixes UTF-8 and UTF-16".to_owned()
    } else if line.starts_with("```") {
        "; remove the Markdown code fence".to_owned()
    } else if line.contains("{{") && !error.cause.contains("{{") {
        "; if this is a template, render it first".to_owned()
    } else if let Some(number) = find_line(|line| line.contains(":\u{A0}") || line.starts_with('\u{A0}')) {
        format!("; line {number} has a no-break space (U+00A0) in place of a space")
    } else if let Some(number) = find_line(|line| line.starts_with("//") || line.starts_with("/*")) {
        format!("; line {number} is not a comment in YAML or JSON")
    } else {
        String::new()
    };
    ManifestError::new(format!("{name}: {error}{advice}"))
}

fn describe_key(name: &str, key: &AmbiguousKey) -> String {
    let AmbiguousKey { ambiguity, path, line, .. } = key;
    let cause = match ambiguity {
        Ambiguity::Duplicate if path == "kind" => "is set twice; the last value is used. Is a `---` line missing?",
        Ambiguity::Duplicate => "is set twice; the last value is used",
        Ambiguity::OverriddenByMerge => "replaces a key that precedes `<<`; put `<<` first to keep that key",
        Ambiguity::Boolean => "is the result of a key that YAML reads as a boolean; quote the key",
    };
    format!("{name}:{line}: {path} {cause}")
}
