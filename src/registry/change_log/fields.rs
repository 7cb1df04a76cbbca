//! Lists the fields that differ between two versions of an object, with short forms of their values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum number of fields of one change.
const MAX_FIELDS: usize = 20;
/// Maximum length of a path or a value, without the ellipsis.
const MAX_TEXT_BYTES: usize = 200;
/// Fields that the server or the client maintains as a side effect of other changes.
const IGNORED_PATHS: [&str; 8] = [
    "status",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.annotations[deployment.kubernetes.io/revision]",
    "metadata.annotations[kubectl.kubernetes.io/last-applied-configuration]",
    // Every node rewrites these regularly, which would displace other changes in a large cluster.
    "metadata.annotations[shoal.dev/certificate]",
    "metadata.annotations[shoal.dev/settings]",
];
/// The fields that identify the items of a list: containers, variables and volumes; taints and tolerations.
const ITEM_KEYS: [&str; 2] = ["name", "key"];

/// One changed field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldChange {
    /// Such as `spec.template.spec.containers[web].image`.
    pub path: String,
    /// A string as it is, and other values as JSON. `None` if the field was added.
    pub before: Option<String>,
    /// `None` if the field was removed.
    pub after: Option<String>,
}

impl FieldChange {
    pub(super) fn bytes(&self) -> usize {
        let values: usize = self.before.iter().chain(&self.after).map(String::len).sum();
        size_of::<Self>() + self.path.len() + values
    }
}

/// Returns the first changed fields, and whether there are more.
pub(super) fn compare(old: &Value, new: &Value) -> (Vec<FieldChange>, bool) {
    let mut found = Vec::new();
    collect("", Some(old), Some(new), &mut found);
    let has_more = found.len() > MAX_FIELDS;
    found.truncate(MAX_FIELDS);
    (found, has_more)
}

pub(super) fn shorten(text: &str) -> String {
    match text.get(..text.floor_char_boundary(MAX_TEXT_BYTES)) {
        Some(start) if start.len() < text.len() => format!("{start}…"),
        _ => text.to_owned(),
    }
}

fn collect(path: &str, old: Option<&Value>, new: Option<&Value>, found: &mut Vec<FieldChange>) {
    if IGNORED_PATHS.contains(&path) {
        return;
    }
    let is_list = old.or(new).is_some_and(Value::is_array);
    // An item that was added or removed is one change. A new map is compared by key, because it may hold ignored fields.
    let is_whole_item = path.ends_with(']') && (old.is_none() || new.is_none());
    let Some(children) = children(old, new).filter(|_| !is_whole_item) else {
        found.push(FieldChange { path: shorten(path), before: old.map(render), after: new.map(render) });
        return;
    };
    let known = found.len();
    for (name, [before, after]) in children {
        if found.len() > MAX_FIELDS {
            return;
        }
        if before != after {
            collect(&child_path(path, name, is_list), before, after, found);
        }
    }
    // Only the order of the items differs, or an empty value such as `emptyDir: {}` appeared or disappeared.
    let is_empty_map = |value: &Value| value.as_object().is_some_and(serde_json::Map::is_empty);
    if found.len() == known && (is_list || old.xor(new).is_some_and(is_empty_map)) {
        found.push(FieldChange { path: shorten(path), before: old.map(render), after: new.map(render) });
    }
}

type ChildPairs<'a> = BTreeMap<&'a str, [Option<&'a Value>; 2]>;

/// Pairs the fields of two maps, or the items of two lists. `None` if the values can only be compared as a whole.
fn children<'a>(old: Option<&'a Value>, new: Option<&'a Value>) -> Option<ChildPairs<'a>> {
    let mut pairs = ChildPairs::new();
    for (side, value) in [old, new].into_iter().enumerate() {
        let mut add = |name: &'a str, child: &'a Value| {
            let slot = pairs.entry(name).or_default().get_mut(side)?;
            slot.replace(child).is_none().then_some(())
        };
        match value {
            None => {}
            Some(Value::Object(fields)) => fields.iter().try_for_each(|(name, child)| add(name, child))?,
            Some(Value::Array(items)) => items.iter().try_for_each(|item| add(item_key(item)?, item))?,
            Some(_) => return None,
        }
    }
    Some(pairs)
}

fn item_key(item: &Value) -> Option<&str> {
    ITEM_KEYS.iter().find_map(|key| item.get(key)?.as_str())
}

fn child_path(parent: &str, name: &str, is_item: bool) -> String {
    if is_item || name.contains(['.', '/']) {
        format!("{parent}[{name}]")
    } else if parent.is_empty() {
        name.to_owned()
    } else {
        format!("{parent}.{name}")
    }
}

fn render(value: &Value) -> String {
    value.as_str().map_or_else(|| shorten(&value.to_string()), shorten)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn change_log_names_the_changed_fields() {
        let applied = json!({ "annotations": { "kubectl.kubernetes.io/last-applied-configuration": "{}" } });
        let [a, b] = ["a", "b"].map(|name| json!({ "name": name }));
        for (old, new, expected) in [
            (json!({ "spec": { "replicas": 1 } }), json!({ "spec": { "replicas": 3 } }), "spec.replicas: 1 > 3"),
            (json!({ "status": 1, "metadata": {} }), json!({ "status": 2, "metadata": applied }), ""),
            (json!({}), json!({ "labels": { "a.io/b": "c" } }), "labels[a.io/b]: - > c"),
            (json!({ "c": [{ "name": "a", "i": "1" }] }), json!({ "c": [{ "name": "a", "i": "2" }] }), "c[a].i: 1 > 2"),
            (json!({ "c": [a, b] }), json!({ "c": [b] }), r#"c[a]: {"name":"a"} > -"#),
            (json!({}), json!({ "taints": [{ "key": "k" }] }), r#"taints[k]: - > {"key":"k"}"#),
            (json!({ "args": ["a"] }), json!({ "args": ["b"] }), r#"args: ["a"] > ["b"]"#),
            (json!({ "c": [a] }), json!({ "c": [a, a] }), r#"c: [{"name":"a"}] > [{"name":"a"},{"name":"a"}]"#),
            (
                json!({ "c": [a, b] }),
                json!({ "c": [b, a] }),
                r#"c: [{"name":"a"},{"name":"b"}] > [{"name":"b"},{"name":"a"}]"#,
            ),
            (json!({}), json!({ "emptyDir": {} }), "emptyDir: - > {}"),
        ] {
            let line = |field: FieldChange| {
                let [before, after] = [field.before, field.after].map(|value| value.unwrap_or_else(|| "-".into()));
                format!("{}: {before} > {after}", field.path)
            };
            let lines: Vec<_> = compare(&old, &new).0.into_iter().map(line).collect();
            assert_eq!(lines.join("; "), expected);
        }
    }

    #[test]
    fn change_log_limits_fields_and_values() {
        let many: Value = (0..100).map(|index| (format!("f{index}"), "€".repeat(500))).collect();
        let (fields, has_more) = compare(&json!({}), &many);
        assert_eq!((fields.len(), has_more), (MAX_FIELDS, true));
        assert_eq!(fields[0].after, Some(format!("{}…", "€".repeat(MAX_TEXT_BYTES / 3))));
    }
}
