//! Decides whether an update changes anything.

use serde_json::{Map, Number, Value};

/// Whether `new` equals `old`, apart from the `resourceVersion` and the timestamps of field managers.
///
/// Managers are tracked before admission and the strategy, which may undo the client's only change.
pub(crate) fn is_unchanged(old: &Value, new: &Value) -> bool {
    let (Some(old_metadata), Some(new_metadata)) = (old.get("metadata"), new.get("metadata")) else {
        return old == new;
    };
    let (old_managers, new_managers) = (managers(old_metadata), managers(new_metadata));
    equal_except(old, new, &["metadata"])
        && equal_except(old_metadata, new_metadata, &["resourceVersion", "managedFields"])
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

/// Gives each number of `new` the notation that it has in `old`, if both are equal. Many clients write `1.0` back as `1`.
pub(crate) fn keep_number_notation(old: &Value, new: &mut Value) {
    match (old, new) {
        (Value::Number(old), Value::Number(new)) if is_same_integer(old, new) || is_same_integer(new, old) => {
            new.clone_from(old);
        }
        (Value::Array(old), Value::Array(new)) => {
            old.iter().zip(new).for_each(|(old, new)| keep_number_notation(old, new));
        }
        (Value::Object(old), Value::Object(new)) => {
            for (name, new) in new {
                old.get(name).into_iter().for_each(|old| keep_number_notation(old, new));
            }
        }
        _ => {}
    }
}

fn is_same_integer(float: &Number, integer: &Number) -> bool {
    /// Up to here, a float holds every integer exactly.
    const MAX_EXACT: u64 = 1 << 53;
    let is_exact = integer.as_i64().is_some_and(|integer| integer.unsigned_abs() <= MAX_EXACT);
    float.is_f64() && is_exact && float.as_f64() == integer.as_f64()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_numbers_keep_their_stored_notation() {
        let old = json!({ "a": 1.0, "b": [2, 3.0, 1.5], "large": 9_007_199_254_740_992.0 });
        let mut new = json!({ "a": 1, "b": [2.0, 4, 1], "c": 5.0, "large": 9_007_199_254_740_993_i64 });
        keep_number_notation(&old, &mut new);
        assert_eq!(new, json!({ "a": 1.0, "b": [2, 4, 1], "c": 5.0, "large": 9_007_199_254_740_993_i64 }));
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
