//! The path to a field, as a linked list on the stack. A walk builds one per field and prints it only on failure.

use serde_json::{Map, Value};

/// Longer steps are truncated, so that a message does not repeat a huge key for every field below it.
const MAX_STEP_BYTES: usize = 512;
/// A printed path takes no further step once it has this length.
const MAX_PATH_BYTES: usize = 2048;
const ELLIPSIS: &str = "...";

/// A path from the root of an object.
#[derive(Clone, Copy)]
pub(super) enum FieldPath<'p> {
    Root,
    /// A field or a map entry, by name.
    Field(&'p FieldPath<'p>, &'p str),
    /// A list item, by index.
    Index(&'p FieldPath<'p>, usize),
    /// A step in `FieldsV1` notation, such as `f:spec` or `k:{"name":"web"}`.
    Step(&'p FieldPath<'p>, &'p str),
}

impl FieldPath<'_> {
    /// Prints the path as Kubernetes does: `.spec.containers[name="web"].image`.
    pub fn print(&self) -> String {
        let (Self::Field(parent, _) | Self::Index(parent, _) | Self::Step(parent, _)) = self else {
            return String::new();
        };
        let mut text = parent.print();
        if text.len() < MAX_PATH_BYTES {
            text.push_str(&self.print_last());
            if text.len() >= MAX_PATH_BYTES {
                text.push_str(ELLIPSIS);
            }
        }
        text
    }

    fn print_last(&self) -> String {
        match self {
            Self::Root => String::new(),
            Self::Field(_, name) => format!(".{}", truncate(name)),
            Self::Index(_, index) => format!("[{index}]"),
            Self::Step(_, step) => print_step(step),
        }
    }
}

/// Prints one `FieldsV1` step.
pub(super) fn print_step(step: &str) -> String {
    let step = truncate(step);
    match step.split_at_checked(2) {
        Some(("f:", name)) => format!(".{name}"),
        Some(("v:", value)) => format!("[={value}]"),
        Some(("i:", index)) => format!("[{index}]"),
        Some(("k:", text)) => {
            // Truncated keys are no longer JSON.
            let Ok(keys) = serde_json::from_str::<Map<String, Value>>(text) else { return format!("[{text}]") };
            let keys: Vec<String> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{step}]"),
    }
}

/// Shortens text from an object for use in a message.
pub(super) fn truncate(text: &str) -> String {
    if text.len() <= MAX_STEP_BYTES {
        return text.to_owned();
    }
    let start = (0..=MAX_STEP_BYTES).rev().find_map(|end| text.get(..end));
    [start.unwrap_or_default(), ELLIPSIS].concat()
}
