//! What columns show of the fields of untyped objects.

use serde_json::Value;

use super::column::Shown;
pub(crate) use crate::json::{is_true, list, number, text};
use shoal_model::age::age;
use shoal_model::selector::{LabelSelector, Operator};

pub(crate) const NONE: &str = "<none>";

pub(crate) fn text_or<'v>(value: &'v Value, pointer: &str, default: &'v str) -> &'v str {
    or(text(value, pointer), default)
}

pub(crate) fn or<'v>(text: &'v str, default: &'v str) -> &'v str {
    if text.is_empty() { default } else { text }
}

pub(crate) fn entries(value: &Value, pointer: &str) -> usize {
    value.pointer(pointer).and_then(Value::as_object).map_or(0, serde_json::Map::len)
}

pub(crate) fn joined(parts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut out = String::new();
    for (index, part) in parts.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(part.as_ref());
    }
    out
}

/// The map at `pointer` as `a=1,b=2`, ordered by key.
pub(crate) fn labels(value: &Value, pointer: &str) -> String {
    let map = value.pointer(pointer).and_then(Value::as_object);
    let pairs = map.into_iter().flatten().map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    or(&joined(pairs), NONE).to_owned()
}

/// The `metav1.LabelSelector` at `pointer` in its query form.
pub(crate) fn selector(value: &Value, pointer: &str) -> String {
    let Ok(selector) = LabelSelector::from_value(value.pointer(pointer).unwrap_or(&Value::Null)) else {
        return "<error>".to_owned();
    };
    let selector = selector.unwrap_or_default();
    let labels = value.pointer(pointer).and_then(|value| value.get("matchLabels"));
    let parts = selector.requirements.iter().map(|requirement| match &requirement.operator {
        // An expression with one value is shown as a set; only `matchLabels` are shown as an equality.
        Operator::In(values) if !is_label(labels, &requirement.key, values) => {
            format!("{} in ({})", requirement.key, joined(values))
        }
        Operator::NotIn(values) => format!("{} notin ({})", requirement.key, joined(values)),
        _ => requirement.to_string(),
    });
    or(&joined(parts), NONE).to_owned()
}

fn is_label(labels: Option<&Value>, key: &str, values: &[String]) -> bool {
    let label = labels.and_then(|labels| labels.get(key)).and_then(Value::as_str);
    label.is_some_and(|label| values == [label])
}

/// Names and images of the containers at `pointer`.
pub(crate) fn containers(value: &Value, pointer: &str) -> (String, String) {
    let containers = list(value, pointer);
    let all = |field: &str| joined(containers.iter().map(|container| text(container, field)));
    (all("/name"), all("/image"))
}

impl<'v> Shown<'v> {
    pub(crate) fn name(self) -> &'v str {
        text(self.object, "/metadata/name")
    }

    /// The time since the object was created.
    pub(crate) fn age(self) -> String {
        self.since("/metadata/creationTimestamp")
    }

    /// The time since the time at `pointer`.
    pub(crate) fn since(self, pointer: &str) -> String {
        age(self.object.pointer(pointer).and_then(Value::as_str), self.now)
    }
}

/// Whether an annotation says that an object is the default of its kind.
pub(crate) fn is_default(value: &Value, annotation: &str) -> bool {
    let annotations = value.pointer("/metadata/annotations");
    annotations.and_then(|annotations| annotations.get(annotation)).is_some_and(|text| text == "true")
}

/// Access modes in the short form, each once.
pub(crate) fn access_modes(value: &Value, pointer: &str) -> String {
    const SHORT: [(&str, &str); 4] =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let modes = list(value, pointer);
    joined(SHORT.iter().filter(|(mode, _)| modes.iter().any(|one| one == mode)).map(|(_, short)| short))
}
