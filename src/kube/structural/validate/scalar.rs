//! Checks of a single value: type, format, bounds, pattern and `enum`.

use serde_json::{Number, Value};

use super::{Outcome, Subject};
use crate::structural::format::Rule;
use crate::structural::number::{float_text, is_integer};
use crate::structural::subschema::{Checks, JsonType, Limit, Subschema};

/// The type; a null fits where it is allowed, or where there is no type.
pub fn kind(node: &Subschema, subject: Subject, outcome: &mut Outcome) {
    let types = node.types();
    let format = node.checks.as_ref().and_then(|checks| checks.format.as_ref());
    if types.is_empty() && format.is_none() {
        return;
    }
    let (have, have_format, fits) = fit(types, subject.value);
    let is_text_or_list = matches!(subject.value, Value::String(_) | Value::Array(_));
    let expected = match format {
        _ if subject.value.is_null() && (types.is_empty() || node.nullable) => None,
        _ if fits || (types.is_empty() && is_text_or_list) => None,
        Some(format) if !is_text_or_list && !subject.value.is_null() => Some((format.name.clone(), have_format)),
        _ => Some((types.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(","), have)),
    };
    match expected {
        None => outcome.matches += 2,
        Some((expected, have)) => {
            outcome.matches += 1;
            let detail = format!("{} in body must be of type {expected}: {have:?}", subject.name());
            outcome.faults.type_invalid(subject.path(), &have.into(), &detail);
        }
    }
}

/// JsonType and format of a value, and whether it is of one of the types.
fn fit(types: &[JsonType], value: &Value) -> (&'static str, &'static str, bool) {
    let has = |kind| types.contains(&kind);
    match value {
        Value::Null => ("null", "", false),
        Value::Bool(_) => ("boolean", "", has(JsonType::Boolean)),
        Value::String(_) => ("string", "", has(JsonType::String)),
        Value::Array(_) => ("array", "", has(JsonType::Array)),
        Value::Object(_) => ("object", "", has(JsonType::Object)),
        Value::Number(number) if number.is_i64() => {
            ("integer", "int64", has(JsonType::Integer) || has(JsonType::Number))
        }
        Value::Number(number) => {
            let integer = has(JsonType::Integer) && number.as_f64().is_some_and(is_integer);
            ("number", "float64", integer || has(JsonType::Number))
        }
    }
}

/// Length and pattern, of which the first fault is told, and the format.
pub fn text(checks: &Checks, text: &str, subject: Subject, outcome: &mut Outcome) {
    let count = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    if let Some(max) = checks.length.max.filter(|max| count > *max) {
        outcome.faults.too_long(subject.path(), max);
    } else if let Some(min) = checks.length.min.filter(|min| count < *min) {
        subject.should(&format!("be at least {min} chars long"), outcome);
    } else if let Some(pattern) = checks.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
        subject.should(&format!("match '{}'", pattern.text), outcome);
    }
    if let Some(format) = &checks.format
        && let Rule::Text(fits) = format.rule
    {
        outcome.matches += 1;
        if !fits(text) {
            let detail = format!("{} in body must be of type {}: {text:?}", subject.name(), format.name);
            outcome.faults.type_invalid(subject.path(), subject.value, &detail);
        }
    }
}

/// Range of the format, bounds and factor.
pub fn number(node: &Subschema, number: &Number, subject: Subject, outcome: &mut Outcome) {
    let (Some(checks), Some(float)) = (node.checks.as_deref(), number.as_f64()) else { return };
    if let Some(format) = &checks.format {
        let fits = match format.rule {
            Rule::Int32 => (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&float),
            Rule::Float => float.abs() <= f64::from(f32::MAX),
            Rule::Text(_) | Rule::Int64 | Rule::Double => true,
        };
        if !fits {
            let kind = node.kind.map_or("", JsonType::name);
            let name = subject.name();
            subject.general(
                &format!("Checked value must be of type {kind} with format {} in {name}", format.name),
                outcome,
            );
        }
    }
    if let Some(factor) = checks.multiple_of {
        multiple(factor, number, float, subject, outcome);
    }
    if let Some(limit) = checks.least.filter(|limit| limit.is_passed(limit.value, float)) {
        let than = if limit.exclusive { "greater than" } else { "greater than or equal to" };
        subject.should(&format!("be {than} {}", bound(limit.value, number)), outcome);
    }
    if let Some(limit) = checks.most.filter(|limit| limit.is_passed(float, limit.value)) {
        let than = if limit.exclusive { "less than" } else { "less than or equal to" };
        subject.should(&format!("be {than} {}", bound(limit.value, number)), outcome);
    }
}

fn multiple(factor: f64, number: &Number, float: f64, subject: Subject, outcome: &mut Outcome) {
    if factor <= 0.0 {
        let detail =
            format!("factor MultipleOf declared for {} must be positive: {}", subject.name(), float_text(factor));
        outcome.faults.invalid(subject.path(), &factor.into(), &detail);
    } else if !is_integer(float / factor) {
        subject.should(&format!("be a multiple of {}", bound(factor, number)), outcome);
    }
}

/// A bound as it is told for a number: without an exponent for an integer.
fn bound(value: f64, number: &Number) -> String {
    if number.is_i64() { value.to_string() } else { float_text(value) }
}

/// `enum`. Numbers are equal by their value, whatever their form. A null is none of them.
pub fn allowed(checks: Option<&Checks>, subject: Subject, outcome: &mut Outcome) {
    let Some(checks) = checks.filter(|checks| !checks.allowed.is_empty()) else { return };
    let is_equal = |allowed: &Value| match (allowed, subject.value) {
        (Value::Null, _) | (_, Value::Null) => false,
        (Value::Number(one), Value::Number(other)) => one == other || one.as_f64() == other.as_f64(),
        (one, other) => one == other,
    };
    if !checks.allowed.iter().any(is_equal) {
        outcome.faults.not_supported(subject.path(), subject.value, &checks.allowed);
    }
}

impl Limit {
    /// Whether the greater one of a bound and a value is the wrong one.
    fn is_passed(self, greater: f64, less: f64) -> bool {
        greater > less || (self.exclusive && greater >= less)
    }
}

impl Subject<'_> {
    fn should(self, what: &str, outcome: &mut Outcome) {
        let detail = format!("{} in body should {what}", self.name());
        outcome.faults.invalid(self.path(), self.value, &detail);
    }
}
