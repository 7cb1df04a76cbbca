//! Conversion of values from and to JSON, and to text for error messages.

use std::fmt::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value as Json;

use super::{List, ListData, Map, MapData, Value, format_double};
use crate::budget::{Budget, MAP_SIZE, Meter, PER_CALL_LIMIT, VALUE_SIZE};
use crate::error::EvalError;
use crate::time::{Timestamp, format_duration, parse_schema_duration};
use crate::types::{DeclKind, DeclType};

const TYPE_NAMES: [&str; 12] = [
    "bool",
    "bytes",
    "double",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
];

/// Items and entries that one error message shows.
const SHOWN_MAX: usize = 100;

/// Characters of a string that an error message shows.
const SHOWN_TEXT_MAX: usize = 1024;

/// The longest duration or timestamp in an object, in bytes. It is parsed on every read, at no cost.
const TIME_TEXT_MAX: usize = 256;

impl<'a> Value<'a> {
    /// Reads JSON that no schema describes.
    #[inline]
    pub fn json(json: &'a Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(number) => {
                number.as_i64().map_or_else(|| Self::Double(number.as_f64().unwrap_or(f64::NAN)), Self::Int)
            }
            Json::String(text) => text.as_str().into(),
            Json::Array(items) => Self::List(List(ListData::Json(items, None))),
            Json::Object(fields) => Self::Map(Map(MapData::Json(fields, None))),
        }
    }

    /// Reads JSON through its schema. Only the top level is checked; a mismatch below fails when it is selected.
    #[inline]
    pub fn typed(json: &'a Json, decl: &'a DeclType) -> Result<Self, EvalError> {
        Ok(match (&decl.kind, json) {
            (DeclKind::String | DeclKind::IntOrString, Json::String(text)) => text.as_str().into(),
            (DeclKind::Object(_) | DeclKind::Map(_), Json::Object(fields)) => {
                Self::Map(Map(MapData::Json(fields, Some(decl))))
            }
            (DeclKind::List(..), Json::Array(items)) => Self::List(List(ListData::Json(items, Some(decl)))),
            (DeclKind::Dyn, _) | (DeclKind::Bool, Json::Bool(_)) => Self::json(json),
            (DeclKind::Int | DeclKind::IntOrString, Json::Number(number)) if number.is_i64() => Self::json(json),
            _ => return convert(json, decl).ok_or_else(|| mismatch(json, decl)),
        })
    }

    /// Converts a result. A struct becomes an object with the fields that were set.
    pub fn to_json(&self) -> Result<Json, EvalError> {
        self.to_json_metered(&mut Budget::new(PER_CALL_LIMIT).meter())
    }

    pub(super) fn to_json_metered(&self, meter: &mut Meter) -> Result<Json, EvalError> {
        meter.allocate(VALUE_SIZE + self.byte_len())?;
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            // Go writes a whole double without a fraction, so it is read back as an integer.
            Self::Double(number) if number.fract() == 0.0 && number.abs() < 9e15 => (*number as i64).into(),
            Self::Double(number) if number.is_finite() => (*number).into(),
            Self::String(text) => (&**text).into(),
            Self::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Self::Duration(nanos) => format_duration(*nanos).into(),
            Self::Timestamp(time) => time.to_string().into(),
            Self::List(list) => list.iter().map(|item| item?.to_json_metered(meter)).collect::<Result<_, _>>()?,
            Self::Map(map) => map.to_json(meter)?,
            Self::Struct(object) => object.fields.to_json(meter)?,
            Self::Optional(Some(value)) => value.to_json_metered(meter)?,
            _ => return Err(EvalError::new(format!("cannot convert {self} of type '{}' to JSON", self.type_name()))),
        })
    }

    /// Checks that each struct inside of this one is named after its field path, such as `Object.spec.containers`.
    pub fn check_type_names(&self) -> Result<(), String> {
        let Self::Struct(root) = self else { return Ok(()) };
        self.check_names_at(root.name, &mut Budget::new(PER_CALL_LIMIT).meter()).map_err(|error| error.to_string())
    }

    fn check_names_at(&self, path: &str, meter: &mut Meter) -> Result<(), EvalError> {
        meter.work(VALUE_SIZE + path.len())?;
        match self {
            Self::Struct(object) if object.name != path => Err(EvalError::new(format!(
                "unexpected type name {:?}, expected {path:?}, which matches field name path from root Object type",
                object.name
            ))),
            Self::Struct(object) => object.fields.iter().try_for_each(|field| {
                let (name, value) = field?;
                value.check_names_at(&format!("{path}.{name}"), meter)
            }),
            Self::List(list @ List(ListData::Built(_))) => {
                list.iter().try_for_each(|item| item?.check_names_at(path, meter))
            }
            Self::Map(map @ Map(MapData::Built(_))) => {
                map.iter().try_for_each(|entry| entry?.1.check_names_at(path, meter))
            }
            _ => Ok(()),
        }
    }

    fn show(&self, f: &mut fmt::Formatter<'_>, left: &mut usize) -> fmt::Result {
        match self {
            Self::Null => f.write_str("NULL_VALUE"),
            Self::Bool(flag) => write!(f, "{flag}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Uint(number) => write!(f, "{number}"),
            Self::Double(number) => f.write_str(&format_double(*number)),
            Self::String(text) => write!(f, "{:.SHOWN_TEXT_MAX$}", &**text),
            Self::Bytes(bytes) => {
                let bytes: Vec<String> = bytes.iter().take(SHOWN_MAX).map(u8::to_string).collect();
                write!(f, "[{}]", bytes.join(" "))
            }
            Self::Duration(nanos) => f.write_str(&format_duration(*nanos)),
            Self::Timestamp(time) => write!(f, "{time}"),
            Self::List(list) => show_all(f, ['[', ']'], &mut list.iter().flatten().map(|item| (None, item)), left),
            Self::Map(map) => {
                show_all(f, ['{', '}'], &mut map.iter().flatten().map(|(key, value)| (Some(key), value)), left)
            }
            Self::Optional(None) => f.write_str("optional.none()"),
            Self::Optional(Some(value)) => {
                f.write_str("optional(")?;
                value.show(f, left)?;
                f.write_char(')')
            }
            Self::Type(name) => f.write_str(name),
            Self::Struct(_) | Self::Opaque(_) => f.write_str(self.type_name()),
        }
    }
}

/// Formats a value for an error message, much as Go's `%v` does. Long values are cut short.
impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut left = SHOWN_MAX;
        self.show(f, &mut left)
    }
}

fn show_all(
    f: &mut fmt::Formatter<'_>,
    [open, close]: [char; 2],
    entries: &mut dyn Iterator<Item = (Option<Value<'_>>, Value<'_>)>,
    left: &mut usize,
) -> fmt::Result {
    f.write_char(open)?;
    for (index, (key, value)) in entries.enumerate() {
        f.write_str(if index == 0 { "" } else { ", " })?;
        if *left == 0 {
            f.write_str("...")?;
            break;
        }
        *left -= 1;
        if let Some(key) = key {
            write!(f, "{key}: ")?;
        }
        value.show(f, left)?;
    }
    f.write_char(close)
}

impl Map<'_> {
    fn to_json(&self, meter: &mut Meter) -> Result<Json, EvalError> {
        meter.allocate(if self.is_empty() { 0 } else { MAP_SIZE })?;
        // Without the schema, so that names are not escaped and unknown fields are kept.
        let plain =
            if let MapData::Json(fields, _) = self.0 { Self(MapData::Json(fields, None)) } else { self.clone() };
        let mut fields = serde_json::Map::new();
        for entry in plain.iter() {
            let (key, value) = entry?;
            let Value::String(name) = &key else {
                return Err(EvalError::new(format!("map key {key} is of type {}, not string", key.type_name())));
            };
            meter.allocate(VALUE_SIZE + name.len())?;
            fields.insert(name.to_string(), value.to_json_metered(meter)?);
        }
        Ok(Json::Object(fields))
    }
}

/// The less common cases of [`Value::typed`].
fn convert(json: &Json, decl: &DeclType) -> Option<Value<'static>> {
    match (&decl.kind, json) {
        (_, Json::Null) => decl.nullable.then_some(Value::Null),
        (DeclKind::Double, _) => json.as_f64().map(Value::Double),
        (DeclKind::Int | DeclKind::IntOrString, _) => {
            let whole = json.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < 9e15);
            whole.map(|number| Value::Int(number as i64))
        }
        // Kubernetes validates the format with the standard alphabet but decodes it here with the URL alphabet.
        (DeclKind::Bytes, Json::String(text)) => {
            STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text)).ok().map(|bytes| Value::Bytes(bytes.into()))
        }
        (_, Json::String(text)) if text.len() > TIME_TEXT_MAX => None,
        (DeclKind::Duration, Json::String(text)) => parse_schema_duration(text).map(Value::Duration),
        (DeclKind::Date, Json::String(text)) => Timestamp::parse_date(text).map(Value::Timestamp),
        (DeclKind::DateTime, Json::String(text)) => Timestamp::parse_date_time(text).map(Value::Timestamp),
        _ => None,
    }
}

#[cold]
fn mismatch(json: &Json, decl: &DeclType) -> EvalError {
    let found = match json {
        Json::Null => return EvalError::new("invalid data, got null for schema with nullable=false"),
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_i64() => "int64",
        Json::Number(_) => "float64",
        Json::String(_) => "string",
        Json::Array(_) => "[]interface {}",
        Json::Object(_) => "map[string]interface {}",
    };
    let text = Value::json(json);
    EvalError::new(match &decl.kind {
        DeclKind::IntOrString => "invalid data, expected XIntOrString value to be either a string or integer".into(),
        DeclKind::Object(_) | DeclKind::Map(_) => {
            "invalid data, expected a map for the provided schema with type=object".into()
        }
        DeclKind::List(..) => "invalid data, expected an array for the provided schema with type=array".into(),
        DeclKind::Bool => format!("invalid data, expected bool, got {found}"),
        DeclKind::Int => format!("invalid data, expected int, got {found}"),
        DeclKind::Double => format!("invalid data, expected float, got {found}"),
        _ if !json.is_string() => format!("invalid data, expected string, got {found}"),
        DeclKind::Duration => format!("Invalid duration {text}: unable to parse {text} as duration"),
        DeclKind::Date => format!("Invalid date formatted string {text}: expected YYYY-MM-DD"),
        DeclKind::DateTime => format!("Invalid date-time formatted string {text}: expected RFC 3339"),
        _ => format!("Invalid byte formatted string {text}: illegal base64 data"),
    })
}

impl Value<'_> {
    /// Copies a constant so that it borrows nothing. Returns `None` for a value that constants cannot contain.
    pub(crate) fn to_constant(&self) -> Option<Value<'static>> {
        Some(match self {
            Self::Null => Value::Null,
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Int(number) => Value::Int(*number),
            Self::Uint(number) => Value::Uint(*number),
            Self::Double(number) => Value::Double(*number),
            Self::String(text) => text.to_string().into(),
            Self::Bytes(bytes) => Value::Bytes(bytes.clone()),
            Self::Duration(nanos) => Value::Duration(*nanos),
            Self::Timestamp(time) => Value::Timestamp(*time),
            Self::List(list) => list.iter().map(|item| item.ok()?.to_constant()).collect::<Option<Vec<_>>>()?.into(),
            Self::Map(map) => {
                let entries = map.entries().map(|(key, value)| Some((key.to_constant()?, value.ok()?.to_constant()?)));
                Value::map(entries.collect::<Option<_>>()?).ok()?
            }
            Self::Type(name) => Value::Type(TYPE_NAMES.into_iter().find(|known| known == name)?),
            Self::Struct(_) | Self::Optional(_) | Self::Opaque(_) => return None,
        })
    }
}
