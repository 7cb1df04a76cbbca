//! Rules as a value: for the many kinds whose defaults and limits are functions and whose status is the server's alone.

use serde_json::Value;

use super::{Fields, Rules};
use crate::strategy::Stamp;
use crate::validate::causes::{Causes, Syntax};
use crate::validate::field::Field;
use crate::validate::syntax;

/// What a kind says of its objects.
pub(super) struct Plain {
    /// Fills in what a body leaves out.
    pub defaults: fn(&mut Fields),
    /// The status of a new object; `None` where the kind has none.
    pub status: Option<fn() -> Value>,
    /// Completes a new object, after its status has been reset.
    pub created: fn(&mut Value, &Stamp),
    /// What a name must be.
    pub name: Syntax,
    /// Fields whose changes `metadata.generation` counts; none where it does not count.
    pub counted: &'static [&'static str],
    /// What an object may be.
    pub validate: fn(&Field, &mut Causes),
    /// What may change.
    pub change: fn(&Field, &Field, &mut Causes),
    /// What a new status may be.
    pub status_change: fn(&Field, &Field, &mut Causes),
}

impl Plain {
    /// What holds for a kind that says nothing.
    pub(super) const RULES: Self = Self {
        defaults: |_| {},
        status: None,
        created: |_, _| {},
        name: syntax::subdomain_name,
        counted: &[],
        validate: |_, _| {},
        change: |_, _, _| {},
        status_change: |_, _, _| {},
    };
}

impl Rules for Plain {
    fn apply_defaults(&self, object: &mut Fields) {
        (self.defaults)(object);
    }

    fn initial_status(&self) -> Option<Value> {
        self.status.map(|status| status())
    }

    fn prepare_create(&self, object: &mut Value, stamp: &Stamp) {
        (self.created)(object, stamp);
    }

    fn counts_generations(&self) -> bool {
        !self.counted.is_empty()
    }

    fn is_new_generation(&self, old: &Value, new: &Value) -> bool {
        self.counted.iter().any(|field| old.get(*field) != new.get(*field))
    }

    fn name_syntax(&self) -> Syntax {
        self.name
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        (self.validate)(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        (self.change)(old, new, found);
    }

    fn validate_part(&self, subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        if subresource == "status" {
            (self.status_change)(old, new, found);
        }
    }
}
