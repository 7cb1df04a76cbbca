//! A set of fields of an object, as `metadata.managedFields` has it (`FieldsV1`).

use serde_json::{Map, Value};

use super::path::FieldPath;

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

    /// Takes out what is in another one. The cost depends on the smaller of the two.
    pub fn remove(&mut self, other: &Self) {
        self.remove_steps(&other.0);
    }

    fn remove_steps(&mut self, other: &Map<String, Value>) {
        let shared: Vec<_> = shared_steps(&self.0, other).map(|(_, theirs)| theirs).collect();
        for (step, node) in shared {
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

    /// What is in both. The cost depends on the smaller of the two.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        intersection(&self.0, &other.0)
    }

    /// The number of members.
    pub fn count(&self) -> usize {
        count(&self.0)
    }

    /// Prints the first `limit` members, such as `.spec.containers[name="web"].image`. Siblings come before their children.
    pub fn paths(&self, limit: usize) -> Vec<String> {
        let mut paths = Vec::new();
        print_paths(&self.0, &FieldPath::Root, limit, &mut paths);
        paths
    }
}

/// The step to a field or to a map's entry.
pub fn field_step(name: &str) -> String {
    let mut step = String::with_capacity(2 + name.len());
    step.push_str("f:");
    step.push_str(name);
    step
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

/// A step and the node that it leads to.
type Edge<'s> = (&'s String, &'s Value);

fn edges(steps: &Map<String, Value>) -> impl Iterator<Item = Edge<'_>> {
    steps.iter().filter(|(step, _)| *step != ITSELF)
}

/// The steps that both nodes have. Walks the smaller node, because one large change can meet many small managers.
fn shared_steps<'a, 'b>(
    one: &'a Map<String, Value>,
    other: &'b Map<String, Value>,
) -> impl Iterator<Item = (Edge<'a>, Edge<'b>)> {
    let one_is_smaller = one.len() <= other.len();
    let from_one =
        one_is_smaller.then(|| edges(one).filter_map(move |edge| Some((edge, other.get_key_value(edge.0)?))));
    let from_other =
        (!one_is_smaller).then(|| edges(other).filter_map(move |edge| Some((one.get_key_value(edge.0)?, edge))));
    from_one.into_iter().flatten().chain(from_other.into_iter().flatten())
}

fn intersection(one: &Map<String, Value>, other: &Map<String, Value>) -> FieldSet {
    let mut both = FieldSet::default();
    for ((step, node), (_, same)) in shared_steps(one, other) {
        let below = node.as_object().zip(same.as_object()).map(|(one, other)| intersection(one, other));
        both.put(step.clone(), is_member(node) && is_member(same), below.unwrap_or_default());
    }
    both
}

fn count(steps: &Map<String, Value>) -> usize {
    edges(steps).map(|(_, node)| usize::from(is_member(node)) + node.as_object().map_or(0, count)).sum()
}

fn print_paths(steps: &Map<String, Value>, parent: &FieldPath<'_>, limit: usize, paths: &mut Vec<String>) {
    let members = edges(steps).filter(|(_, node)| is_member(node));
    let remaining = limit.saturating_sub(paths.len());
    paths.extend(members.take(remaining).map(|(step, _)| FieldPath::Step(parent, step).print()));
    for (step, node) in edges(steps) {
        if let Some(below) = node.as_object().filter(|_| paths.len() < limit) {
            print_paths(below, &FieldPath::Step(parent, step), limit, paths);
        }
    }
}
