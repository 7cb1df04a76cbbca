//! Structural schemas: the `openAPIV3Schema` of a version of a `CustomResourceDefinition`, compiled once.
//!
//! `compile` reads a schema into a tree of `subschema`s, and asks `rules` whether it is structural. The tree then prunes
//! (`prune`), fills in defaults (`default`), validates (`validate`, and `shape` for what `OpenAPI` does not say) and tells how
//! values are merged (`merge`). Faults of schemas and objects are `violation`s in the words of Kubernetes.

mod compile;
mod default;
mod format;
mod merge;
mod number;
mod pattern;
mod place;
mod prune;
mod rules;
mod shape;
mod source;
mod subschema;
#[cfg(test)]
mod tests;
mod validate;
mod violation;

use serde_json::Value;

pub use merge::{Merge, MergeSchema};
pub(crate) use number::number_text;
pub use violation::{Violation, ViolationKind};

use compile::{Compiler, Position};
use place::Place;
use subschema::{Form, Subschema};
use validate::Validator;

/// A schema for the objects of a kind. May be shared between threads.
#[derive(Debug)]
pub struct Schema {
    root: Subschema,
    unevaluated: Vec<String>,
}

impl Schema {
    /// Compiles a schema; `root_path` is where it was written, e.g. `spec.versions[0].schema.openAPIV3Schema`. It may have
    /// 100,000 schemas in it, 100 inside of each other, and regular expressions of 64 MiB as they are compiled.
    ///
    /// # Errors
    /// What makes the schema invalid or not structural: at most 100 violations.
    pub fn compile(schema: &Value, root_path: &str) -> Result<Self, Vec<Violation>> {
        let place = Place::Root(root_path);
        let mut compiler = Compiler::new(root_path);
        let root = compiler.node(schema, &place, Position::ROOT);
        let mut faults = compiler.faults;
        rules::complete::rules(&root, &place, &mut faults);
        if faults.is_empty() {
            rules::defaults::rules(&root, &place, &mut Validator::default(), &mut faults);
        }
        if faults.is_empty() { Ok(Self { root, unevaluated: compiler.unevaluated }) } else { Err(faults.into_vec()) }
    }

    /// Removes what the schema does not know, and gives the paths of the first 100 of it, sorted, e.g. `spec.list[0].bar`.
    /// `apiVersion`, `kind` and `metadata` stay as they are, also in embedded objects.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        prune::prune(&self.root, object, true)
    }

    /// Fills in defaults, also over nulls that may not be there. Such nulls go where there is no default.
    pub fn apply_defaults(&self, object: &mut Value) {
        default::apply(&self.root, object);
    }

    /// What is wrong with an object: at most 100 violations, e.g. `spec.replicas`, `Invalid value: "string": spec.replicas in
    /// body must be of type integer: "string"`. An object that is too large for the alternatives of its schema is refused.
    pub fn validate(&self, object: &Value) -> Vec<Violation> {
        let place = Place::Root("");
        let mut faults = Validator::default().run(&self.root, object, None);
        shape::heads(&self.root, object, &place, &mut faults);
        shape::lists(&self.root, object, &place, &mut faults);
        faults.into_vec()
    }

    /// Where an object and those inside of it (`x-kubernetes-embedded-resource`) have their `metadata`: paths and JSON pointers.
    pub fn metadata(&self, object: &Value) -> Vec<(String, String)> {
        /// Once the paths have so many bytes, further objects are left out: each repeats the keys above it, which may be long.
        const PATH_BYTES_MAX: usize = 1 << 20;
        let (mut found, mut bytes) = (Vec::new(), 0);
        shape::walk(&self.root, object, &Place::Root(""), &mut |node, _, place| {
            if bytes < PATH_BYTES_MAX && (node.form == Form::Embedded || matches!(place, Place::Root(_))) {
                let metadata = Place::Field(place, "metadata");
                let path = metadata.path();
                bytes += path.len();
                found.push((path, metadata.pointer()));
            }
        });
        found
    }

    /// Paths of the rules in CEL (`x-kubernetes-validations`) that the schema has, which are not evaluated.
    pub fn unevaluated(&self) -> &[String] {
        &self.unevaluated
    }

    /// How objects are merged, from their root on.
    pub fn merge_schema(&self) -> MergeSchema<'_> {
        MergeSchema(&self.root)
    }
}
