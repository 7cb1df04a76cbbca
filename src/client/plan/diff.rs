//! The fields in which two versions of an object differ.

use std::collections::BTreeSet;

use serde_json::Value;

use shoal_document::pointer::text;
use shoal_model::CollectTree as _;
use shoal_model::well_known::LAST_APPLIED;

/// Maximum number of fields that are listed for one object.
const MAX_FIELDS: usize = 50;
/// Maximum number of characters that are shown of one value.
const MAX_VALUE_CHARS: usize = 120;

/// Returns one line for each added (`+`), removed (`-`) or changed (`~`) field. The values of a Secret are hidden.
pub fn changed_fields(before: &Value, after: &Value) -> Vec<String> {
    let hides_values = text(after, "/kind") == "Secret";
    let mut diff = FieldDiff { lines: Vec::new(), hides_values };
    diff.compare("", Some(&without_bookkeeping(before)), Some(&without_bookkeeping(after)));
    let more = diff.lines.len().saturating_sub(MAX_FIELDS);
    diff.lines.truncate(MAX_FIELDS);
    diff.lines.extend((more > 0).then(|| format!("and {more} more fields")));
    diff.lines
}

/// Removes the fields that an apply rewrites although the manifest is the same.
fn without_bookkeeping(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| !["managedFields", "resourceVersion", "generation"].contains(&name.as_str()));
        for name in ["annotations", "labels"] {
            let entries = metadata.entry(name).or_insert_with(|| Value::Object(serde_json::Map::new()));
            if let Some(entries) = entries.as_object_mut() {
                entries.remove(LAST_APPLIED);
            }
        }
    }
    object
}

struct FieldDiff {
    lines: Vec<String>,
    hides_values: bool,
}

impl FieldDiff {
    fn compare(&mut self, path: &str, before: Option<&Value>, after: Option<&Value>) {
        match (before, after) {
            _ if before == after => {}
            (Some(Value::Object(before)), Some(Value::Object(after))) => {
                for name in before.keys().chain(after.keys()).collect_tree::<BTreeSet<_>>() {
                    let inner = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                    self.compare(&inner, before.get(name), after.get(name));
                }
            }
            (Some(Value::Array(before)), Some(Value::Array(after))) => {
                for index in 0..before.len().max(after.len()) {
                    self.compare(&format!("{path}[{index}]"), before.get(index), after.get(index));
                }
            }
            _ => {
                let shown = |value| self.show(path, value);
                let line = match (before.map(shown), after.map(shown)) {
                    (Some(old), Some(new)) => format!("~ {path}: {old} -> {new}"),
                    (Some(old), None) => format!("- {path}: {old}"),
                    (None, new) => format!("+ {path}: {}", new.unwrap_or_default()),
                };
                self.lines.push(line);
            }
        }
    }

    fn show(&self, path: &str, value: &Value) -> String {
        if self.hides_values && !path.starts_with("metadata") {
            return "(hidden)".into();
        }
        let json = value.to_string();
        let shown: String = json.chars().take(MAX_VALUE_CHARS).collect();
        if shown.len() < json.len() { format!("{shown}...") } else { shown }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plan_diff_ignores_the_bookkeeping_of_kubectl_apply() {
        let before = json!({ "metadata": { "generation": 1, "annotations": { LAST_APPLIED: "a" } }, "status": 1 });
        let after = json!({ "metadata": { "generation": 2, "managedFields": [] } });
        assert_eq!(changed_fields(&before, &after), Vec::<String>::new());
    }

    #[test]
    fn plan_diff_lists_added_removed_and_changed_fields() {
        let before = json!({ "spec": { "replicas": 2, "paused": true, "ports": [{ "port": 80 }] } });
        let after = json!({ "spec": { "replicas": 3, "ports": [{ "port": 80 }, { "port": 81 }] } });
        let expect = ["- spec.paused: true", r#"+ spec.ports[1]: {"port":81}"#, "~ spec.replicas: 2 -> 3"];
        assert_eq!(changed_fields(&before, &after), expect);
    }

    #[test]
    fn plan_diff_hides_the_values_of_a_secret() {
        let secret = |value| json!({ "kind": "Secret", "data": { "password": value } });
        assert_eq!(changed_fields(&secret("b2xk"), &secret("bmV3")), ["~ data.password: (hidden) -> (hidden)"]);
    }
}
