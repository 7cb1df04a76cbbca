//! The request policy of a capacity that several allocations share.

use std::collections::BTreeSet;

use crate::validate::causes::Causes;
use crate::validate::field::Field;
use shoal_model::Quantity;

const VALUES_MAX: usize = 10;

/// Validates the `requestPolicy` of a device's capacity, if it has one.
pub(super) fn request_policy(capacity: &Field, found: &mut Causes) {
    let (total, policy) = (capacity.get("value"), capacity.get("requestPolicy"));
    let (default, values, range) = (policy.get("default"), policy.get("validValues"), policy.get("validRange"));
    match (!values.is_empty(), range.is_set()) {
        (false, false) => {}
        (true, true) => found.forbidden(
            &policy,
            "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time",
        ),
        (true, false) if !default.is_set() => found.required(&default, "required when validValues is defined"),
        (false, true) if !default.is_set() => found.required(&default, "required when validRange is defined"),
        (true, false) => valid_values(&values, &default, &total, found),
        (false, true) => valid_range(&range, &default, &total, found),
    }
}

fn valid_values(values: &Field, default: &Field, total: &Field, found: &mut Causes) {
    if values.len() > VALUES_MAX {
        return found.too_many(values, VALUES_MAX);
    }
    for (previous, value) in values.items().zip(values.items().skip(1)) {
        if amount(&previous) > amount(&value) {
            found.invalid(&value, "values must be sorted in ascending order");
        }
    }
    let mut seen = BTreeSet::new();
    for value in values.items() {
        if amount(&value) > amount(total) {
            found.invalid(&value, &format!("option is larger than capacity value: {}", total.text()));
        }
        if !seen.insert(amount(&value)) {
            found.duplicate(&value);
        }
    }
    if values.items().all(|value| amount(&value) != amount(default)) {
        found.invalid_as(values, default.text(), "default value is not valid according to the requestPolicy");
    }
}

fn valid_range(range: &Field, default: &Field, total: &Field, found: &mut Causes) {
    let (min, max, step) = (range.get("min"), range.get("max"), range.get("step"));
    if !min.is_set() {
        return found.required(&min, "required when validRange is defined");
    }
    // The field of the error, the value that it shows, the other value, and whether the shown one must be the lower.
    let orders = [
        (&min, &min, total, true, "min is larger than capacity value"),
        (&min, default, &min, false, "default is less than min"),
        (&max, &min, &max, true, "min is larger than max"),
        (&max, &max, total, true, "max is larger than capacity value"),
        (&max, default, &max, true, "default is more than max"),
    ];
    for (field, shown, other, is_lower, detail) in orders {
        let is_violated = if is_lower { amount(shown) > amount(other) } else { amount(shown) < amount(other) };
        if field.is_set() && is_violated {
            found.invalid_as(field, shown.text(), &format!("{detail}: {}", other.text()));
        }
    }
    let Some((size, family)) = Quantity::parse_with_family(step.text()) else { return };
    if size.millis() <= 0 {
        return found.invalid(&step, "must be greater than zero");
    }
    let first = amount(&min) + size;
    if first > amount(total) {
        let detail = format!("one step {} is larger than capacity value: {}", first.format(family), total.text());
        found.invalid(&step, &detail);
    }
    for value in [default, &max].into_iter().filter(|value| value.is_set()) {
        if (amount(value) - amount(&min)).millis() % size.millis() != 0 {
            let detail = format!("value is not a multiple of a given step ({}) from ({})", step.text(), min.text());
            found.invalid_as(&step, value.text(), &detail);
        }
    }
}

/// The schema check has rejected malformed quantities, so only a missing one counts as zero.
fn amount(field: &Field) -> Quantity {
    field.quantity().unwrap_or_default()
}
