//! `string.format` of cel-go's string extension, version 2, which prints doubles for the locale `en_US`.

use super::operands::{list, one_pass, text};
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::formats::quoting::quote_bytes;
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::time::format_duration;
use crate::value::{Map, Value, format_double};

pub(super) const OVERLOADS: &[Overload] =
    &[Overload::member("format", "string_format", &[Param::String, Param::List(&Param::Dyn)], Param::String, format)
        .cost_if_resolved(one_pass)];

const DEFAULT_PRECISION: usize = 6;

/// No double has more decimal places.
const PRECISION_MAX: usize = 1074;

/// A part of a format string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece<'t> {
    Text(&'t str),
    /// Consumes an argument. The error is the message for a malformed clause.
    Clause(Result<Clause, String>),
}

/// A formatting clause such as `%.2f`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clause {
    /// One of `sdfebxXo`.
    pub verb: char,
    precision: usize,
}

/// Splits a format string. It stops after a malformed clause.
pub fn pieces(mut rest: &str) -> impl Iterator<Item = Piece<'_>> {
    std::iter::from_fn(move || {
        if let Some(after) = rest.strip_prefix("%%") {
            rest = after;
            return Some(Piece::Text("%"));
        }
        if let Some(after) = rest.strip_prefix('%') {
            let parsed = Clause::parse(after);
            rest = parsed.as_ref().map_or("", |(_, after)| after);
            return Some(Piece::Clause(parsed.map(|(clause, _)| clause)));
        }
        let (text, after) = rest.split_at(rest.find('%').unwrap_or(rest.len()));
        rest = after;
        (!text.is_empty()).then_some(Piece::Text(text))
    })
}

impl Clause {
    /// The message for an argument of a type that the clause cannot print.
    pub fn type_error(self, type_name: &str) -> String {
        let rule = match self.verb {
            'd' => "decimal clause can only be used on integers",
            'f' => "fixed-point clause can only be used on doubles",
            'e' => "scientific clause can only be used on doubles",
            'b' => "only integers and bools can be formatted as binary",
            'x' | 'X' => "only integers, byte buffers, and strings can be formatted as hex",
            'o' => "octal clause can only be used on integers",
            _ => {
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, \
                 and timestamps"
            }
        };
        format!("error during formatting: {rule}, was given {type_name}")
    }

    /// Parses the text after `%`, and returns the rest.
    fn parse(text: &str) -> Result<(Self, &str), String> {
        let fail = |reason: String| format!("could not parse formatting clause: {reason}");
        let (precision, rest) = match text.strip_prefix('.') {
            Some(after) => {
                parse_precision(after).map_err(|error| fail(format!("error while parsing precision: {error}")))?
            }
            None => (DEFAULT_PRECISION, text),
        };
        // Go reports the first byte of a character as if it were one.
        let verb = rest.bytes().next().map(char::from).ok_or("unexpected end of string")?;
        match rest.strip_prefix(['s', 'd', 'f', 'e', 'b', 'x', 'X', 'o']) {
            Some(after) => Ok((Self { verb, precision }, after)),
            None => Err(fail(format!("unrecognized formatting clause \"{verb}\""))),
        }
    }

    fn write(self, out: &mut Output<'_>, value: &Value<'_>) -> Result<(), EvalError> {
        let unfit = || EvalError::new(self.type_error(value.type_name()));
        match (self.verb, value) {
            ('s', Value::List(_) | Value::Map(_)) => out.literal(value),
            ('s', Value::String(text)) => out.push(text),
            ('s', Value::Bytes(bytes)) => out.push(utf8(bytes)?),
            ('s', _) => out.push(&scalar(value).ok_or_else(unfit)?),
            ('f' | 'e', _) => out.push(&self.double(double(value).ok_or_else(unfit)?)),
            ('b', Value::Bool(flag)) => out.push(if *flag { "1" } else { "0" }),
            ('x' | 'X', Value::String(text)) => self.write_hex(out, text.as_bytes()),
            ('x' | 'X', Value::Bytes(bytes)) => self.write_hex(out, bytes),
            (_, Value::Int(number)) => {
                out.push(if *number < 0 { "-" } else { "" })?;
                out.push(&self.integer(number.unsigned_abs()))
            }
            (_, Value::Uint(number)) => out.push(&self.integer(*number)),
            _ => Err(unfit()),
        }
    }

    fn write_hex(self, out: &mut Output<'_>, bytes: &[u8]) -> Result<(), EvalError> {
        out.meter.allocate(bytes.len().saturating_mul(2))?;
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let digits = digits.filter_map(|digit| char::from_digit(digit.into(), 16));
        out.text.extend(digits.map(|digit| if self.verb == 'X' { digit.to_ascii_uppercase() } else { digit }));
        Ok(())
    }

    fn double(self, number: f64) -> String {
        let sign = if number < 0.0 { "-" } else { "" };
        let magnitude = match number.abs() {
            special if special.is_nan() => "NaN".into(),
            special if special.is_infinite() => "∞".into(),
            finite if self.verb == 'f' => fixed(finite, self.precision),
            finite => scientific(finite),
        };
        // For `%e`, cel-go passes the precision as a width.
        let width = if self.verb == 'e' { self.precision } else { 0 };
        format!("{:>width$}", format!("{sign}{magnitude}"))
    }

    fn integer(self, number: u64) -> String {
        match self.verb {
            'b' => format!("{number:b}"),
            'o' => format!("{number:o}"),
            'x' => format!("{number:x}"),
            'X' => format!("{number:X}"),
            _ => number.to_string(),
        }
    }
}

/// The result so far. Kubernetes charges only for the format string, so every addition is accounted as an allocation.
struct Output<'m> {
    text: String,
    meter: &'m mut Meter,
}

impl Output<'_> {
    fn push(&mut self, text: &str) -> Result<(), EvalError> {
        self.meter.allocate(text.len())?;
        self.text.push_str(text);
        Ok(())
    }

    /// Writes a value as it appears within a list or a map.
    fn literal(&mut self, value: &Value<'_>) -> Result<(), EvalError> {
        self.meter.work(VALUE_SIZE)?;
        match value {
            Value::List(items) => {
                self.push("[")?;
                for (at, item) in items.iter().enumerate() {
                    self.push(if at == 0 { "" } else { ", " })?;
                    self.literal(&item?)?;
                }
                self.push("]")
            }
            Value::Map(entries) => self.map(entries),
            Value::String(text) => self.push(&quote_bytes(text.as_bytes())),
            Value::Bytes(bytes) => self.push(&format!("b{}", quote_bytes(utf8(bytes)?.as_bytes()))),
            Value::Double(number) if number.is_finite() => self.push(&format!("{number:.6}")),
            Value::Double(number) => self.push(&format!("\"{}\"", format_double(*number))),
            Value::Timestamp(time) => self.push(&format!("timestamp(\"{time}\")")),
            Value::Duration(nanos) => self.push(&format!("duration(\"{}\")", format_duration(*nanos))),
            _ => self.push(&scalar(value).ok_or_else(|| unprintable(value.type_name()))?),
        }
    }

    /// Writes the entries in the order of their printed keys.
    fn map(&mut self, map: &Map<'_>) -> Result<(), EvalError> {
        let mut entries = Vec::new();
        for entry in map.iter() {
            let (key, value) = entry?;
            if !matches!(key, Value::String(_) | Value::Bool(_) | Value::Int(_) | Value::Uint(_)) {
                return Err(unprintable(&format!("map key of type {}", key.type_name())));
            }
            let start = self.text.len();
            self.literal(&key)?;
            entries.push((self.text.split_off(start), value));
        }
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        self.push("{")?;
        for (at, (key, value)) in entries.iter().enumerate() {
            self.push(&format!("{}{key}:", if at == 0 { "" } else { ", " }))?;
            self.literal(value)?;
        }
        self.push("}")
    }
}

fn format<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let mut arguments = list(operands, 1)?.iter();
    let mut out = Output { text: String::new(), meter: cx.meter };
    let mut index = 0;
    for piece in pieces(text(operands, 0)?) {
        match piece {
            Piece::Text(text) => out.push(text)?,
            Piece::Clause(clause) => {
                let argument = arguments.next().ok_or_else(|| EvalError::new(format!("index {index} out of range")))?;
                clause.map_err(EvalError::new)?.write(&mut out, &argument?)?;
                index += 1;
            }
        }
    }
    Ok(out.text.into())
}

fn parse_precision(text: &str) -> Result<(usize, &str), String> {
    let end = text.find(|next: char| !next.is_ascii_digit()).ok_or("could not find end of precision specifier")?;
    let (digits, rest) = text.split_at(end);
    let reason = if digits.is_empty() { "invalid syntax" } else { "value out of range" };
    match digits.parse::<isize>() {
        Ok(precision) => Ok((precision.unsigned_abs().min(PRECISION_MAX), rest)),
        Err(_) => {
            Err(format!("error while converting precision to integer: strconv.Atoi: parsing \"{digits}\": {reason}"))
        }
    }
}

/// Converts a value of a fixed size as `string()` does.
fn scalar(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::Null => "null".into(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(number) => format_double(*number),
        Value::Duration(nanos) => format_duration(*nanos),
        Value::Timestamp(time) => time.to_string(),
        Value::Type(name) => (*name).into(),
        _ => return None,
    })
}

fn double(value: &Value<'_>) -> Option<f64> {
    match value {
        Value::Double(number) => Some(*number),
        _ => value.as_str().filter(|text| matches!(*text, "NaN" | "Infinity" | "-Infinity"))?.parse().ok(),
    }
}

/// `1,234.50`
fn fixed(number: f64, precision: usize) -> String {
    let mut text = format!("{number:.precision$}");
    let mut at = text.find('.').unwrap_or(text.len());
    while at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

/// `1.234500×10⁰³`
fn scientific(number: f64) -> String {
    let text = format!("{number:.6e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(("", exponent), |digits| ("⁻", digits));
    let superscript = |digit: char| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit.to_digit(10)? as usize);
    let digits: String = format!("{digits:0>2}").chars().filter_map(superscript).collect();
    format!("{mantissa}×10{sign}{digits}")
}

fn unprintable(what: &str) -> EvalError {
    EvalError::new(format!("error during formatting: no formatting function for {what}"))
}

fn utf8(bytes: &[u8]) -> Result<&str, EvalError> {
    str::from_utf8(bytes).map_err(|_| {
        EvalError::new(
            "error during formatting: could not convert argument \"invalid UTF-8 in bytes, cannot convert to string\" \
             to string",
        )
    })
}
