//! Kubernetes' semantic version library, version 1, with the error messages of `blang/semver`.

use std::any::Any;
use std::cmp::Ordering;

use super::operands::{is_true, one_pass, opaque, text};
use crate::budget::VALUE_SIZE;
use crate::error::EvalError;
use crate::formats::quoting::quote;
use crate::function::Param::{Bool, Int};
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::value::{Opaque, Value};

const TYPE_NAME: &str = "kubernetes.Semver";
const SEMVER: Param = Param::Opaque(TYPE_NAME);
const STRING: Param = Param::String;

pub const OVERLOADS: &[Overload] = &[
    Overload::global("semver", "string_to_semver", &[STRING], SEMVER, semver).cost(one_pass),
    Overload::global("semver", "string_bool_to_semver", &[STRING, Bool], SEMVER, semver).cost(one_pass),
    Overload::global("isSemver", "is_semver_string", &[STRING], Bool, is_semver).cost(one_pass),
    Overload::global("isSemver", "is_semver_string_bool", &[STRING, Bool], Bool, is_semver).cost(one_pass),
    Overload::member("isGreaterThan", "semver_is_greater_than", &[SEMVER; 2], Bool, |cx, operands| {
        Ok(compare(cx, operands)?.is_gt().into())
    }),
    Overload::member("isLessThan", "semver_is_less_than", &[SEMVER; 2], Bool, |cx, operands| {
        Ok(compare(cx, operands)?.is_lt().into())
    }),
    Overload::member("compareTo", "semver_compare_to", &[SEMVER; 2], Int, |cx, operands| {
        Ok(Value::Int(compare(cx, operands)? as i64))
    }),
    Overload::member("major", "semver_major", &[SEMVER], Int, |_, operands| number(operands, |version| version.major)),
    Overload::member("minor", "semver_minor", &[SEMVER], Int, |_, operands| number(operands, |version| version.minor)),
    Overload::member("patch", "semver_patch", &[SEMVER], Int, |_, operands| number(operands, |version| version.patch)),
];

/// Returns the value of `semver(text)`.
pub fn parse_semver(text: &str) -> Result<Value<'static>, String> {
    SemanticVersion::parse(text).map(Value::opaque)
}

/// The derived order is the precedence of <https://semver.org>, which ignores build metadata.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SemanticVersion {
    major: u64,
    minor: u64,
    patch: u64,
    is_release: bool,
    prerelease: Vec<Identifier>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Word(String),
}

impl SemanticVersion {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("Version string empty".into());
        }
        let [major, minor, rest] = text.splitn(3, '.').collect::<Vec<_>>()[..] else {
            return Err("No Major.Minor.Patch elements found".into());
        };
        let (rest, build) = split_identifiers(rest, '+');
        let (patch, prerelease) = split_identifiers(rest, '-');
        let major = parse_number(major, "major number", "Major number")?;
        let minor = parse_number(minor, "minor number", "Minor number")?;
        let patch = parse_number(patch, "patch number", "Patch number")?;
        let prerelease = prerelease.map(Identifier::parse).collect::<Result<Vec<_>, _>>()?;
        for identifier in build {
            check_word(identifier, "build meta data", "Build meta data")?;
        }
        Ok(Self { major, minor, patch, is_release: prerelease.is_empty(), prerelease })
    }

    /// Also accepts a leading `v`, leading zeros, and a missing minor or patch number.
    fn parse_tolerantly(text: &str) -> Result<Self, String> {
        let parts = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(|part| {
            let trimmed = if part.len() > 1 { part.trim_start_matches('0') } else { part };
            let needs_zero = part.len() > 1 && !trimmed.starts_with(|first: char| first.is_ascii_digit());
            format!("{}{trimmed}", if needs_zero { "0" } else { "" })
        });
        let mut parts: Vec<String> = parts.collect();
        if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err("short version cannot contain PreRelease/Build meta data".into());
        }
        parts.resize(3, "0".into());
        Self::parse(&parts.join("."))
    }
}

impl Identifier {
    fn parse(text: &str) -> Result<Self, String> {
        check_word(text, "prerelease", "Prerelease")?;
        if !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Ok(Self::Word(text.into()));
        }
        parse_number(text, "prerelease", "Numeric PreRelease version").map(Self::Number)
    }
}

impl Opaque for SemanticVersion {
    fn type_name(&self) -> &'static str {
        TYPE_NAME
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }

    fn bytes(&self) -> usize {
        let length = |identifier: &Identifier| if let Identifier::Word(word) = identifier { word.len() } else { 0 };
        self.prerelease.iter().map(|identifier| VALUE_SIZE + length(identifier)).sum()
    }
}

fn semver<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.allocate(text.len() + text.matches('.').count() * VALUE_SIZE)?;
    let normalizes = operands.get(1).and_then(Value::as_bool) == Some(true);
    let version = if normalizes { SemanticVersion::parse_tolerantly(text) } else { SemanticVersion::parse(text) };
    version.map(Value::opaque).map_err(EvalError::new)
}

fn is_semver<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    is_true(semver(cx, operands).map(|_| true)).map(Value::Bool)
}

fn compare(cx: &mut CallContext<'_>, operands: &[Value<'_>]) -> Result<Ordering, EvalError> {
    let left: &SemanticVersion = opaque(operands, 0)?;
    cx.meter.work(left.bytes())?;
    Ok(left.cmp(opaque(operands, 1)?))
}

fn number<'a>(operands: &[Value<'a>], part: fn(&SemanticVersion) -> u64) -> EvalResult<'a> {
    Ok(Value::Int(part(opaque(operands, 0)?) as i64))
}

/// Splits at the first `mark`, and the text after it at dots.
fn split_identifiers(text: &str, mark: char) -> (&str, impl Iterator<Item = &str>) {
    let (before, after) = text.split_once(mark).map_or((text, None), |(before, after)| (before, Some(after)));
    (before, after.into_iter().flat_map(|after| after.split('.')))
}

/// `noun` names the part within an error message, and `subject` at its start.
fn parse_number(text: &str, noun: &str, subject: &str) -> Result<u64, String> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("Invalid character(s) found in {noun} {}", quote(text)));
    }
    if text.len() > 1 && text.starts_with('0') {
        return Err(format!("{subject} must not contain leading zeroes {}", quote(text)));
    }
    let reason = if text.is_empty() { "invalid syntax" } else { "value out of range" };
    text.parse().map_err(|_| format!("strconv.ParseUint: parsing {}: {reason}", quote(text)))
}

fn check_word(text: &str, noun: &str, subject: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err(format!("{subject} is empty"));
    }
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(format!("Invalid character(s) found in {noun} {}", quote(text)));
    }
    Ok(())
}
