//! Kubernetes' format library: `format.dns1123Label().validate(name)` and its like.

use std::any::Any;

use super::operands::{opaque, size, text};
use crate::budget::regex_cost;
use crate::error::EvalError;
use crate::formats::{self, syntax, time, url};
use crate::function::{CallContext, EvalResult, Implementation, Overload, Param};
use crate::value::{Opaque, Value};

const TYPE_NAME: &str = "kubernetes.NamedFormat";
const FORMAT: Param = Param::Opaque(TYPE_NAME);
const COMPLAINTS: Param = Param::Optional(&Param::List(&Param::String));

pub const OVERLOADS: &[Overload] = &[
    Overload::member("validate", "format-validate", &[FORMAT, Param::String], COMPLAINTS, validate).cost(validate_cost),
    Overload::global("format.named", "format-named", &[Param::String], Param::Optional(&FORMAT), |_, operands| {
        Ok(named(text(operands, 0)?).map_or_else(|_| Value::none(), Value::some))
    }),
    constant("format.dns1123Label", |_, _| named("dns1123Label")),
    constant("format.dns1123Subdomain", |_, _| named("dns1123Subdomain")),
    constant("format.dns1035Label", |_, _| named("dns1035Label")),
    constant("format.qualifiedName", |_, _| named("qualifiedName")),
    constant("format.dns1123LabelPrefix", |_, _| named("dns1123LabelPrefix")),
    constant("format.dns1123SubdomainPrefix", |_, _| named("dns1123SubdomainPrefix")),
    constant("format.dns1035LabelPrefix", |_, _| named("dns1035LabelPrefix")),
    constant("format.labelValue", |_, _| named("labelValue")),
    constant("format.uri", |_, _| named("uri")),
    constant("format.uuid", |_, _| named("uuid")),
    constant("format.byte", |_, _| named("byte")),
    constant("format.date", |_, _| named("date")),
    constant("format.datetime", |_, _| named("datetime")),
];

const FORMATS: &[NamedFormat] = &[
    NamedFormat::new("dns1123Label", 30, syntax::label_name),
    NamedFormat::new("dns1123Subdomain", 60, syntax::subdomain_name),
    NamedFormat::new("dns1035Label", 30, syntax::letter_label),
    NamedFormat::new("qualifiedName", 60, syntax::qualified_name),
    NamedFormat::new("dns1123LabelPrefix", 30, |text| syntax::label_name(&complete_prefix(text))),
    NamedFormat::new("dns1123SubdomainPrefix", 60, |text| syntax::subdomain_name(&complete_prefix(text))),
    NamedFormat::new("dns1035LabelPrefix", 30, |text| syntax::letter_label(&complete_prefix(text))),
    NamedFormat::new("labelValue", 40, syntax::label_value),
    NamedFormat::new("uri", 1103, |text| url::check_request_uri(text).err().into_iter().collect()),
    NamedFormat::new("uuid", 70, |text| unless(formats::text::is_uuid(text, None), "does not match the UUID format")),
    NamedFormat::new("byte", 84, |text| unless(formats::text::is_base64(text), "invalid base64")),
    NamedFormat::new("date", 71, |text| unless(time::is_date(text), "invalid date")),
    NamedFormat::new("datetime", 71, |text| unless(time::is_date_time(text), "invalid datetime")),
];

#[derive(Debug, Clone, Copy)]
struct NamedFormat {
    name: &'static str,
    /// A validation costs as much as a regular expression of this length.
    regex_length: u64,
    complaints: fn(&str) -> Vec<String>,
}

impl NamedFormat {
    const fn new(name: &'static str, regex_length: u64, complaints: fn(&str) -> Vec<String>) -> Self {
        Self { name, regex_length, complaints }
    }
}

impl Opaque for NamedFormat {
    fn type_name(&self) -> &'static str {
        TYPE_NAME
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref::<Self>().is_some_and(|other| other.name == self.name)
    }
}

const fn constant(name: &'static str, call: Implementation) -> Overload {
    Overload::global(name, name, &[], FORMAT, call)
}

fn named<'a>(name: &str) -> EvalResult<'a> {
    let format = FORMATS.iter().find(|format| format.name == name);
    format.copied().map(Value::opaque).ok_or_else(EvalError::no_such_overload)
}

fn validate<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let format: &NamedFormat = opaque(operands, 0)?;
    let complaints = (format.complaints)(text(operands, 1)?);
    if complaints.is_empty() {
        return Ok(Value::none());
    }
    cx.meter.allocate(complaints.iter().map(String::len).sum())?;
    Ok(Value::some(complaints.into_iter().map(Value::from).collect::<Vec<_>>().into()))
}

fn validate_cost(operands: &[Value<'_>]) -> u64 {
    opaque::<NamedFormat>(operands, 0).map_or(1, |format| regex_cost(size(operands, 1), format.regex_length))
}

/// Lets a prefix end with a dash. As in Kubernetes, one letter replaces the dash and the byte before it.
fn complete_prefix(text: &str) -> String {
    match text.as_bytes() {
        [start @ .., _, b'-'] => format!("{}a", String::from_utf8_lossy(start)),
        _ => text.into(),
    }
}

fn unless(is_valid: bool, complaint: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![complaint.into()] }
}
