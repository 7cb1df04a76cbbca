//! A set of fields of an object, as `metadata.managedFields` has it (`FieldsV1`).

use serde_json::{Map, Value};

/// The step from a place to itself.
const ITSELF: &str = ".";

/// Paths into an object, kept in the form in which they are stored, so that a write converts nothing.
///
/// Each key is a step: `f:spec`, `k:{"name":"web"}`, `v:"finalizer"`. The path to a node is a member where the node is empty or has
/// the key `.`; that says nothing of the paths below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet(pub Map<String, Value>);

impl FieldSet {
    /// Whether nothing is in it.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts in the paths `below` a step, and the step itself if `itself`.
    pub fn put(&mut self, step: String, itself: bool, mut below: Self) {
        if mark(&mut below.0, itself) {
            self.0.insert(step, below.0.into());
        }
    }

    /// Takes out a step: whether it was a member, and the paths below it.
    pub fn take(&mut self, step: &str) -> (bool, Self) {
        self.0.remove(step).map(open).unwrap_or_default()
    }

    /// Adds what is in another one.
    pub fn add(&mut self, other: Self) {
        if self.is_empty() {
            return *self = other;
        }
        for (step, node) in other.0 {
            let ((ours, mut below), (theirs, more)) = (self.take(&step), open(node));
            below.add(more);
            self.put(step, ours || theirs, below);
        }
    }

    /// Takes out what is in another one.
    pub fn remove(&mut self, other: &Self) {
        self.remove_steps(&other.0);
    }

    fn remove_steps(&mut self, other: &Map<String, Value>) {
        for (step, node) in other {
            let Some((step, known)) = self.0.remove_entry(step) else { continue };
            let (itself, mut below) = open(known);
            node.as_object().into_iter().for_each(|steps| below.remove_steps(steps));
            self.put(step, itself && !is_member(node), below);
        }
    }

    /// What is left by [`remove`](Self::remove).
    #[must_use]
    pub fn without(mut self, other: &Self) -> Self {
        self.remove(other);
        self
    }

    /// What is in both. Costs as much as this one is large.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        intersection(&self.0, &other.0)
    }

    /// Its fields as people read them, those of a place before those below it: `.spec.containers[name="web"].image`.
    pub fn paths(&self) -> Vec<String> {
        paths(&self.0, "")
    }
}

/// The step to a field or to a map's entry.
pub fn field_step(name: &str) -> String {
    ["f:", name].concat()
}

/// Whether the path to a node is in its set.
pub fn is_member(node: &Value) -> bool {
    node.as_object().is_none_or(|steps| steps.is_empty() || steps.contains_key(ITSELF))
}

fn open(node: Value) -> (bool, FieldSet) {
    let Value::Object(mut steps) = node else { return (true, FieldSet::default()) };
    (steps.is_empty() || steps.remove(ITSELF).is_some(), FieldSet(steps))
}

/// Makes a node of the steps below it; false where there is none to keep.
fn mark(steps: &mut Map<String, Value>, itself: bool) -> bool {
    if itself && !steps.is_empty() {
        steps.insert(ITSELF.into(), Map::new().into());
    }
    itself || !steps.is_empty()
}

fn intersection(one: &Map<String, Value>, other: &Map<String, Value>) -> FieldSet {
    let mut both = FieldSet::default();
    for (step, node) in one.iter().filter(|(step, _)| *step != ITSELF) {
        let Some(same) = other.get(step) else { continue };
        let below = node.as_object().zip(same.as_object()).map(|(one, other)| intersection(one, other));
        both.put(step.clone(), is_member(node) && is_member(same), below.unwrap_or_default());
    }
    both
}

fn paths(steps: &Map<String, Value>, place: &str) -> Vec<String> {
    let nodes = || steps.iter().filter(|(step, _)| *step != ITSELF);
    let path = |step: &str| format!("{place}{}", shown(step));
    let members = nodes().filter(|(_, node)| is_member(node)).map(|(step, _)| path(step));
    let below = nodes().filter_map(|(step, node)| Some(paths(node.as_object()?, &path(step))));
    members.chain(below.flatten()).collect()
}

/// A step as people read it.
pub fn shown(step: &str) -> String {
    match step.split_at_checked(2) {
        Some(("f:", name)) => format!(".{name}"),
        Some(("v:", value)) => format!("[={value}]"),
        Some(("i:", at)) => format!("[{at}]"),
        Some(("k:", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let keys: Vec<String> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{step}]"),
    }
}
