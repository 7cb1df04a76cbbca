//! A set of fields of an object, as `metadata.managedFields` has it (`FieldsV1`).

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// Which fields of an object are meant. A step below is written as there: `f:spec`, `k:{"name":"web"}`, `v:"finalizer"`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// The value at this place itself.
    pub itself: bool,
    /// What is below it; none of them is empty.
    pub below: BTreeMap<String, FieldSet>,
}

impl FieldSet {
    /// The value at one place, as a whole.
    pub fn whole() -> Self {
        Self { itself: true, below: BTreeMap::new() }
    }

    /// What is below a place.
    pub fn of(below: impl IntoIterator<Item = (String, Self)>) -> Self {
        let below = below.into_iter().filter(|(_, set)| !set.is_empty());
        Self { itself: false, below: below.collect() }
    }

    /// Whether nothing is in it.
    pub fn is_empty(&self) -> bool {
        !self.itself && self.below.is_empty()
    }

    /// Adds what is in another one.
    pub fn add(&mut self, other: &Self) {
        self.itself |= other.itself;
        for (step, set) in &other.below {
            self.below.entry(step.clone()).or_default().add(set);
        }
    }

    /// Takes out what is in `other`. Where that has a value as a whole, nothing below is left.
    pub fn remove(&mut self, other: &Self) {
        if other.itself && other.below.is_empty() {
            self.below.clear();
        }
        self.itself &= !other.itself;
        self.below.retain(|step, set| {
            other.below.get(step).into_iter().for_each(|other| set.remove(other));
            !set.is_empty()
        });
    }

    /// What is left by [`remove`](Self::remove).
    #[must_use]
    pub fn without(mut self, other: &Self) -> Self {
        self.remove(other);
        self
    }

    /// What is in both.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        let both = |(step, set): (&String, &Self)| Some((step.clone(), set.and(other.below.get(step)?)));
        Self { itself: self.itself && other.itself, ..Self::of(self.below.iter().filter_map(both)) }
    }

    /// Its fields as people read them: `.spec.containers[name="web"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut found = Vec::new();
        self.write_paths("", &mut found);
        found
    }

    fn write_paths(&self, place: &str, found: &mut Vec<String>) {
        if self.itself {
            found.push(place.to_owned());
        }
        for (step, set) in &self.below {
            set.write_paths(&format!("{place}{}", shown(step)), found);
        }
    }

    /// As `FieldsV1`.
    pub fn to_value(&self) -> Value {
        let mut fields: Map<String, Value> =
            self.below.iter().map(|(step, set)| (step.clone(), set.to_value())).collect();
        if self.itself && !fields.is_empty() {
            fields.insert(".".into(), Value::Object(Map::new()));
        }
        Value::Object(fields)
    }

    /// Reads `FieldsV1`.
    pub fn read(fields: &Value) -> Self {
        let entries = fields.as_object().into_iter().flatten();
        let read = |(step, value): (&String, &Value)| {
            let set = Self::read(value);
            (step.clone(), if set.is_empty() { Self::whole() } else { set })
        };
        let below = entries.clone().filter(|(step, _)| *step != ".").map(read);
        Self { itself: entries.clone().any(|(step, _)| step == "."), ..Self::of(below) }
    }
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
