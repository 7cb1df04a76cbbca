//! Amounts that fields share: numbers or percentages, quantities, counters of a status, and the conditions beside them.

use std::collections::BTreeSet;

use serde_json::Value;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::syntax;
use shoal_model::Quantity;

const STATUSES: &[&str] = &["False", "True", "Unknown"];
const REASON_MAX: usize = 1024;
const MESSAGE_MAX: usize = 32 * 1024;

/// A number of 0 or more, or a percentage.
pub fn number_or_percent(field: &Field, found: &mut Causes) {
    if !field.value().is_string() {
        found.limit(field, Limit::NotNegative);
    } else if percent(field).is_none() {
        let detail = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";
        found.invalid(field, detail);
    }
}

/// At most all of them.
pub fn at_most_all(field: &Field, found: &mut Causes) {
    if percent(field).is_some_and(|percent| percent > 100) {
        found.invalid(field, "must not be greater than 100%");
    }
}

/// Whether a number or percentage is none.
pub fn is_zero(field: &Field) -> bool {
    field.int().map_or_else(|| percent(field).unwrap_or(0) == 0, |number| number == 0)
}

fn percent(field: &Field) -> Option<u64> {
    let digits = field.text().strip_suffix('%').filter(|digits| !digits.is_empty())?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().unwrap_or(u64::MAX))
}

/// A quantity of more than nothing.
pub fn positive(field: &Field, found: &mut Causes) {
    if field.quantity().is_some_and(|amount| amount <= Quantity::ZERO) {
        found.invalid(field, "must be greater than zero");
    }
}

/// A quantity of 0 or more.
pub fn not_negative(field: &Field, found: &mut Causes) {
    if field.quantity().is_some_and(|amount| amount < Quantity::ZERO) {
        found.invalid(field, "must be greater than or equal to 0");
    }
}

/// Counters of a status, and which of them may not be more than which.
pub fn counters(status: &Field, names: &[&str], order: &[(&str, &str, &str)], found: &mut Causes) {
    names.iter().for_each(|name| found.limit(&status.get(name), Limit::NotNegative));
    let count = |name: &str| status.get(name).int().unwrap_or(0);
    let wrong = order.iter().filter(|(less, more, _)| count(less) > count(more));
    wrong.for_each(|(less, _, why)| found.invalid_as(&status.get(less), count(less), why));
}

/// Conditions in the form that newer kinds have.
pub fn conditions(conditions: &Field, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        let (kind, reason, message) = (condition.get("type"), condition.get("reason"), condition.get("message"));
        if !seen.insert(kind.text()) {
            found.duplicate(&kind);
        }
        found.syntax(&kind, syntax::qualified_name);
        found.limit(&condition.get("status"), Limit::MustBe(STATUSES));
        if condition.get("observedGeneration").int().is_some_and(|generation| generation < 0) {
            found.invalid(&condition.get("observedGeneration"), "must be greater than or equal to zero");
        }
        found.limit(&condition.get("lastTransitionTime"), Limit::Required);
        if reason.is_empty() {
            found.required(&reason, "");
        } else if !is_reason(reason.text()) {
            found.invalid(&reason, "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')");
        }
        for (text, most) in [(&reason, REASON_MAX), (&message, MESSAGE_MAX)] {
            if text.text().len() > most {
                found.too_long(text, most);
            }
        }
    }
}

fn is_reason(text: &str) -> bool {
    let inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | ',' | ':');
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(inner)
        && !text.ends_with([',', ':'])
}

/// A field that stays as it is.
pub fn immutable(old: &Field, new: &Field, found: &mut Causes) {
    if old.value() != new.value() {
        found.invalid_as(new, new.value().clone(), "field is immutable");
    }
}

/// Fields of an object that stay as they are.
pub fn immutable_fields(old: &Field, new: &Field, names: &[&str], found: &mut Causes) {
    names.iter().for_each(|name| immutable(&old.get(name), &new.get(name), found));
}

/// A list with its bound, whose items are told apart by a part of them.
pub fn distinct(list: &Field, most: usize, key: fn(&Value) -> &str, found: &mut Causes) {
    if list.len() > most {
        return found.too_many(list, most);
    }
    let mut seen = BTreeSet::new();
    for item in list.items() {
        let text = key(item.value());
        if !seen.insert(text) {
            found.duplicate_as(&item, text);
        }
    }
}

/// The text that an item is.
pub fn itself(item: &Value) -> &str {
    item.as_str().unwrap_or_default()
}

/// The name that an item has.
pub fn its_name(item: &Value) -> &str {
    item.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// No two items of a list have the same text in `key`, where a duplicate is told.
pub fn unique_by(list: &Field, key: &str, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    list.items().filter(|item| !seen.insert(item.get(key).text())).for_each(|item| found.duplicate(&item.get(key)));
}

/// The size of a volume.
pub fn size(field: &Field, found: &mut Causes) {
    if let Some(amount) = field.quantity().filter(|amount| *amount < Quantity::ZERO) {
        found.invalid_as(field, amount.units(), "must be a valid resource quantity");
    }
}
