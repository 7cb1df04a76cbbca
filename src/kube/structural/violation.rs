//! Faults of a schema or of an object, in the words of Kubernetes' field errors.

use serde_json::Value;

use super::number::number_text;
use crate::status::Cause;

/// At most this many are gathered: a reader learns nothing from more, and a hostile object may have millions.
const VIOLATIONS_MAX: usize = 100;

/// Bytes of a value that are repeated in a message. Kubernetes repeats all of it.
const SHOWN_MAX: usize = 10_000;

/// A fault of a schema or of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// E.g. `spec.containers[0].image`; `<nil>` where Kubernetes names the field in the message only.
    pub path: String,
    /// What kind of fault it is.
    pub kind: ViolationKind,
    /// What follows after `<path>: `, e.g. `Required value`.
    pub message: String,
}

/// The kinds of Kubernetes' field errors that a schema or its objects may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViolationKind {
    /// A missing field.
    Required,
    /// A wrong value.
    Invalid,
    /// A value of another type or format.
    TypeInvalid,
    /// A value outside of a fixed set.
    NotSupported,
    /// A value that must be there only once.
    Duplicate,
    /// A text with too many characters.
    TooLong,
    /// A list or object with too many entries.
    TooMany,
    /// A field that may not be set here.
    Forbidden,
    /// A schema that the server cannot process.
    Internal,
}

impl Violation {
    /// Builds the message from the kind, the value unless it is omitted, and the detail unless it is empty.
    pub(super) fn new(path: String, kind: ViolationKind, value: Option<&Value>, detail: &str) -> Self {
        let title = match kind {
            ViolationKind::Required => "Required value",
            ViolationKind::Invalid | ViolationKind::TypeInvalid => "Invalid value",
            ViolationKind::NotSupported => "Unsupported value",
            ViolationKind::Duplicate => "Duplicate value",
            ViolationKind::TooLong => "Too long",
            ViolationKind::TooMany => "Too many",
            ViolationKind::Forbidden => "Forbidden",
            ViolationKind::Internal => "Internal error",
        };
        let value = value.map(shown);
        let parts = [title, value.as_deref().unwrap_or_default(), detail];
        Self { path, kind, message: parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ") }
    }
}

impl From<Violation> for Cause {
    fn from(Violation { path, kind, message }: Violation) -> Self {
        Self { reason: kind.reason(), message, field: path }
    }
}

impl ViolationKind {
    /// The reason of a cause in a `Status`, e.g. `FieldValueRequired`.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Forbidden => "FieldValueForbidden",
            Self::Internal => "InternalError",
        }
    }
}

/// The faults found so far; each is there once.
#[derive(Debug, Default)]
pub struct Violations(Vec<Violation>);

impl Violations {
    pub fn into_vec(self) -> Vec<Violation> {
        self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether more are not taken.
    pub fn is_full(&self) -> bool {
        self.0.len() >= VIOLATIONS_MAX
    }

    pub fn append(&mut self, others: Self) {
        others.0.into_iter().for_each(|violation| self.add(violation));
    }

    pub fn add(&mut self, violation: Violation) {
        if !self.is_full() && !self.0.contains(&violation) {
            self.0.push(violation);
        }
    }

    fn push(&mut self, path: String, kind: ViolationKind, message: String) {
        self.add(Violation { path, kind, message });
    }

    pub fn required(&mut self, path: String, detail: &str) {
        let message = if detail.is_empty() { "Required value".into() } else { format!("Required value: {detail}") };
        self.push(path, ViolationKind::Required, message);
    }

    pub fn invalid(&mut self, path: String, value: &Value, detail: &str) {
        self.push(path, ViolationKind::Invalid, format!("Invalid value: {}: {detail}", shown(value)));
    }

    pub fn type_invalid(&mut self, path: String, value: &Value, detail: &str) {
        self.push(path, ViolationKind::TypeInvalid, format!("Invalid value: {}: {detail}", shown(value)));
    }

    /// Texts are told as they are, other values as JSON.
    pub fn not_supported(&mut self, path: String, value: &Value, allowed: &[Value]) {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
        let allowed: Vec<String> = allowed.iter().map(|value| format!("{:?}", text(value))).collect();
        let message = format!("Unsupported value: {}: supported values: {}", shown(value), allowed.join(", "));
        self.push(path, ViolationKind::NotSupported, message);
    }

    pub fn duplicate(&mut self, path: String, value: &Value) {
        self.push(path, ViolationKind::Duplicate, format!("Duplicate value: {}", shown(value)));
    }

    /// The bound is one of characters, though Kubernetes speaks of bytes.
    pub fn too_long(&mut self, path: String, max: i64) {
        let unit = if max == 1 { "byte" } else { "bytes" };
        self.push(path, ViolationKind::TooLong, format!("Too long: may not be more than {max} {unit}"));
    }

    pub fn too_many(&mut self, path: String, count: usize, max: i64) {
        let unit = if max == 1 { "item" } else { "items" };
        self.push(path, ViolationKind::TooMany, format!("Too many: {count}: must have at most {max} {unit}"));
    }

    pub fn forbidden(&mut self, path: String, detail: &str) {
        self.push(path, ViolationKind::Forbidden, format!("Forbidden: {detail}"));
    }
}

pub fn shown(value: &Value) -> String {
    let mut text = match value {
        Value::Number(number) => number_text(number),
        other => other.to_string(),
    };
    if text.len() > SHOWN_MAX {
        text.truncate(text.floor_char_boundary(SHOWN_MAX));
        text.push_str("...");
    }
    text
}
