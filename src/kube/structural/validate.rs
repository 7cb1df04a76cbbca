//! A value beside its schema, in the words of Kubernetes' validator for custom resources.

mod junctor;
mod scalar;

use serde_json::{Map, Value};

use super::pair::Pair;
use super::place::Place;
use super::subschema::{Checks, Others, Range, Subschema};
use super::violation::Violations;

/// Looks at a value, or costs like it, that a validation may take. The largest object has half a million values, and
/// alternatives look at them again; this many take a second or two.
const LOOKS_MAX: usize = 5_000_000;

/// Where Kubernetes has no path for a fault.
const NO_PATH: &str = "<nil>";

/// Validates values; one may do for several, which then share the bound.
pub struct Validator {
    left: usize,
}

/// Faults of a value, as one of several alternatives.
#[derive(Default)]
struct Outcome {
    faults: Violations,
    /// Checks that were made. Of alternatives that all fail, the one with most is told.
    matches: usize,
}

/// A value, and where it is.
#[derive(Clone, Copy)]
struct Subject<'a> {
    value: &'a Value,
    place: &'a Place<'a>,
    /// The path of the whole, where it has one.
    base: Option<&'a str>,
    /// The previous value, on an update. `None` if there is none, and inside of junctors, which are not ratcheted.
    previous: Option<&'a Pair<'a>>,
}

impl Default for Validator {
    fn default() -> Self {
        Self { left: LOOKS_MAX }
    }
}

impl Validator {
    /// The faults of a value. `base` goes before their paths, and is `None` for a whole object.
    pub fn run(&mut self, node: &Subschema, value: &Value, base: Option<&str>) -> Violations {
        self.run_update(node, value, base, None)
    }

    /// Like [`Self::run`], with ratcheting: a value that equals its previous value is not validated, nor is anything
    /// below it (`apiextensions-apiserver/pkg/apiserver/validation/ratcheting.go`).
    pub fn run_update(
        &mut self,
        node: &Subschema,
        value: &Value,
        base: Option<&str>,
        previous: Option<&Pair>,
    ) -> Violations {
        let mut outcome = Outcome::default();
        self.node(node, Subject { value, place: &Place::Root(""), base, previous }, &mut outcome);
        if self.left == 0 {
            let detail = "takes too long to validate: the schema has too many alternatives for an object of this size";
            outcome.faults.forbidden(base.unwrap_or(NO_PATH).into(), detail);
        }
        outcome.faults
    }

    /// False once there were too many looks; then nothing more is checked.
    fn spend(&mut self, looks: usize) -> bool {
        self.left = self.left.saturating_sub(looks);
        self.left > 0
    }

    fn node(&mut self, node: &Subschema, subject: Subject, outcome: &mut Outcome) {
        if subject.previous.is_some_and(|previous| previous.unchanged) {
            return;
        }
        let checks = node.checks.as_deref();
        let looks = 1 + checks.map_or(0, |checks| checks.allowed.len() + checks.required.len());
        if !self.spend(looks) || outcome.faults.is_full() {
            return;
        }
        scalar::kind(node, subject, outcome);
        if subject.value.is_null() {
            return scalar::allowed(checks, subject, outcome);
        }
        if let Some(checks) = checks {
            self.junctors(checks, Subject { previous: None, ..subject }, outcome);
        }
        match subject.value {
            Value::String(text) => self.text(checks, text, subject, outcome),
            Value::Number(number) => scalar::number(node, number, subject, outcome),
            Value::Array(items) => self.items(node, items, subject, outcome),
            _ => {}
        }
        scalar::allowed(checks, subject, outcome);
        if let Value::Object(fields) = subject.value {
            self.fields(node, fields, subject, outcome);
        }
        // What Kubernetes counts for a value of each type, whatever comes out.
        outcome.matches += match subject.value {
            Value::Number(_) | Value::Array(_) => 6,
            Value::String(_) | Value::Object(_) => 5,
            Value::Bool(_) | Value::Null => 4,
        };
    }

    fn text(&mut self, checks: Option<&Checks>, text: &str, subject: Subject, outcome: &mut Outcome) {
        let Some(checks) = checks else { return };
        let cost = checks.pattern.as_ref().map_or(0, |pattern| pattern.cost(text));
        if self.spend(cost) {
            scalar::text(checks, text, subject, outcome);
        }
    }

    fn items(&mut self, node: &Subschema, items: &[Value], subject: Subject, outcome: &mut Outcome) {
        if let Some(schema) = &node.items {
            for (at, value) in items.iter().enumerate() {
                let place = Place::Item(subject.place, at);
                let previous = subject.previous.and_then(|list| list.child(at));
                self.node(schema, Subject { value, place: &place, previous, ..subject }, outcome);
            }
        }
        let range = node.checks.as_ref().map(|checks| checks.items).unwrap_or_default();
        count(range, items.len(), "items", subject, outcome);
    }

    fn fields(&mut self, node: &Subschema, fields: &Map<String, Value>, subject: Subject, outcome: &mut Outcome) {
        let range = node.checks.as_ref().map(|checks| checks.fields).unwrap_or_default();
        count(range, fields.len(), "properties", subject, outcome);
        let is_root = subject.base.is_none() && matches!(subject.place, Place::Root(_));
        for (at, (name, value)) in fields.iter().enumerate() {
            let place = Place::Field(subject.place, name);
            // The previous object was converted to the requested version, so these two always look unchanged.
            let is_type_meta = is_root && matches!(name.as_str(), "apiVersion" | "kind");
            let previous = subject.previous.filter(|_| !is_type_meta).and_then(|object| object.child(at));
            let below = Subject { value, place: &place, previous, ..subject };
            match (node.field(name), &node.others) {
                (Some(schema), _) => self.node(schema, below, outcome),
                (None, Others::Nothing) => {
                    let detail = format!("{}.{name} in body is a forbidden property", subject.name());
                    outcome.faults.invalid(subject.path(), &name.as_str().into(), &detail);
                }
                _ => {}
            }
        }
        let required = node.checks.as_ref().map_or(&[][..], |checks| &checks.required);
        for name in required.iter().filter(|name| !fields.contains_key(*name)) {
            let place = Place::Field(subject.place, name);
            outcome.faults.required(Subject { place: &place, ..subject }.path(), "");
        }
    }
}

fn count(range: Range, count: usize, unit: &str, subject: Subject, outcome: &mut Outcome) {
    let signed = i64::try_from(count).unwrap_or(i64::MAX);
    if let Some(min) = range.min.filter(|min| signed < *min) {
        let detail = format!("{} in body should have at least {min} {unit}", subject.name());
        outcome.faults.invalid(subject.path(), &count.into(), &detail);
    }
    if let Some(max) = range.max.filter(|max| signed > *max) {
        outcome.faults.too_many(subject.path(), count, max);
    }
}

impl Subject<'_> {
    /// As messages name it, e.g. `spec.labels.app`; empty for the whole.
    fn name(self) -> String {
        self.place.dotted()
    }

    fn path(self) -> String {
        match (self.base, self.name()) {
            (None, name) if name.is_empty() => NO_PATH.into(),
            (None, name) => name,
            (Some(base), name) if name.is_empty() => base.into(),
            (Some(base), name) => format!("{base}.{name}"),
        }
    }

    /// For faults of which Kubernetes tells the place in the message only.
    fn general(self, detail: &str, outcome: &mut Outcome) {
        outcome.faults.invalid(self.base.unwrap_or(NO_PATH).into(), &"".into(), detail);
    }
}
