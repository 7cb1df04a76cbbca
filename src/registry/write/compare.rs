//! Decides whether an update changes anything.

use serde_json::{Map, Value};

use shoal_kube::resource::{Resource, id};

/// Whether `new` equals `old`, apart from the `resourceVersion` and the timestamps of field managers.
///
/// Managers are tracked before admission and the strategy, which may undo the client's only change.
pub(crate) fn is_unchanged(old: &Value, new: &Value) -> bool {
    let (Some(old_metadata), Some(new_metadata)) = (old.get("metadata"), new.get("metadata")) else {
        return old == new;
    };
    let (old_managers, new_managers) = (managers(old_metadata), managers(new_metadata));
    // The spec is the largest part, and the least likely to differ.
    old.get("status") == new.get("status")
        && equal_except(old_metadata, new_metadata, &["resourceVersion", "managedFields"])
        && equal_except(old, new, &["metadata", "status"])
        && old_managers.len() == new_managers.len()
        && has_same_managers(old_managers, new_managers)
}

fn managers(metadata: &Value) -> &[Value] {
    metadata.get("managedFields").and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Entries are sorted by time, so a new timestamp may also move its entry.
fn has_same_managers(old: &[Value], new: &[Value]) -> bool {
    fn sorted(entries: &[Value]) -> Vec<&Value> {
        let mut entries: Vec<&Value> = entries.iter().collect();
        entries.sort_by_key(|entry| {
            ["manager", "operation", "subresource", "apiVersion"].map(|field| entry.get(field).and_then(Value::as_str))
        });
        entries
    }
    old == new || sorted(old).into_iter().zip(sorted(new)).all(|(old, new)| equal_except(old, new, &["time"]))
}

fn equal_except(one: &Value, other: &Value, ignored: &[&str]) -> bool {
    let is_compared = |(name, _): &(&String, &Value)| !ignored.contains(&name.as_str());
    let both: Option<(&Map<_, _>, &Map<_, _>)> = one.as_object().zip(other.as_object());
    both.map_or_else(
        || one == other,
        |(one, other)| one.iter().filter(is_compared).eq(other.iter().filter(is_compared)),
    )
}

/// Rewrites `1.0` as `1`, as Go's encoder does. Go clients cannot decode the former into an integer, and send the latter back.
pub(crate) fn normalize_numbers(resource: &Resource, object: &mut Value) {
    // The other kinds have no floating-point fields.
    if resource.custom().is_some() || resource.id == id::CUSTOM_RESOURCE_DEFINITIONS {
        drop_zero_fractions(object);
    }
}

fn drop_zero_fractions(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            // Above 2^53 a cast gives other digits: Go pads the shortest decimal form with zeros, as `Display` does.
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 1e19);
            if let Some(integer) = whole.and_then(|float| float.to_string().parse::<i64>().ok()) {
                *number = integer.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(drop_zero_fractions),
        Value::Object(fields) => fields.values_mut().for_each(drop_zero_fractions),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_floats_that_are_exact_integers_are_rewritten() {
        let mut value = json!({ "a": 1.0, "b": [2, -3.0, 1.5], "large": [1e300, 9_007_199_254_740_993_i64] });
        drop_zero_fractions(&mut value);
        assert_eq!(value, json!({ "a": 1, "b": [2, -3, 1.5], "large": [1e300, 9_007_199_254_740_993_i64] }));
    }

    #[test]
    fn large_whole_floats_get_the_digits_that_go_writes() {
        let mut value = json!([1e17, -1.234_567_890_123_456_8e18, 9.3e18]);
        drop_zero_fractions(&mut value);
        assert_eq!(value, json!([100_000_000_000_000_000_i64, -1_234_567_890_123_456_800_i64, 9.3e18]));
    }

    #[test]
    fn a_new_manager_timestamp_alone_is_no_change() {
        let entry = |manager: &str, time: &str| json!({ "manager": manager, "time": time });
        let object = |entries: [Value; 2]| json!({ "metadata": { "managedFields": entries } });
        let old = object([entry("a", "1"), entry("b", "2")]);
        assert!(is_unchanged(&old, &object([entry("b", "2"), entry("a", "3")])));
        assert!(!is_unchanged(&old, &object([entry("a", "1"), entry("c", "2")])));
        assert!(!is_unchanged(&old, &json!({ "metadata": {} })));
    }
}
