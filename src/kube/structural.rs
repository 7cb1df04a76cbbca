//! Structural schemas: the `openAPIV3Schema` of a version of a `CustomResourceDefinition`, compiled once.
//!
//! `compile` reads a schema into a tree of `subschema`s, and asks `rules` whether it is structural. The tree then prunes
//! (`prune`), fills in defaults (`default`), validates (`validate`, and `shape` for what `OpenAPI` does not say) and tells how
//! values are merged (`merge`). `pair` finds the previous values of an update, and `cache` shares compiled schemas.
//! `validations` compiles and evaluates the rules in CEL. Faults of schemas and objects are `violation`s in the words of
//! Kubernetes.

mod cache;
mod compile;
mod default;
mod format;
mod merge;
mod number;
mod pair;
mod place;
mod prune;
mod rules;
mod shape;
mod source;
mod subschema;
#[cfg(test)]
mod tests;
mod validate;
mod validations;
mod violation;

use std::sync::Arc;

use serde_json::Value;
use shoal_cel::Patterns;

pub use merge::{Merge, MergeSchema};
pub(crate) use number::number_text;
pub use pair::Pair;
pub use shoal_cel::RUNTIME_BUDGET;
pub use validations::evaluate::{RuleOutcome, RuleWrite};
pub use validations::fault::{RuleFault, RuleFaults};
pub use violation::{Violation, ViolationKind};

use cache::Cache;
use compile::{Compiler, Position};
use place::Place;
use subschema::{Form, Subschema};
use validate::Validator;
use validations::compile::RuleSet;
use validations::evaluate::Evaluation;
use violation::Violations;

static COMPILED: Cache<Schema> = Cache::new();

/// A schema for the objects of a kind. May be shared between threads.
#[derive(Debug)]
pub struct Schema {
    root: Subschema,
    rules: RuleSet,
    /// Upper bound on the memory of its regular expressions, in bytes.
    pattern_bytes: usize,
    /// The work of compiling its regular expressions.
    pattern_work: usize,
}

impl Schema {
    /// Compiles a schema; `root_path` is where it was written, e.g. `spec.versions[0].schema.openAPIV3Schema`. It may have
    /// 100,000 schemas in it, 100 inside of each other, and regular expressions of 64 MiB as they are compiled.
    ///
    /// # Errors
    /// What makes the schema invalid or not structural: at most 100 violations.
    pub fn compile(schema: &Value, root_path: &str) -> Result<Self, Vec<Violation>> {
        Self::compile_with(schema, root_path, &mut Patterns::with_work_limit(usize::MAX))
    }

    fn compile_with(schema: &Value, root_path: &str, patterns: &mut Patterns) -> Result<Self, Vec<Violation>> {
        let place = Place::Root(root_path);
        let mut compiler = Compiler::new(root_path, patterns);
        let root = compiler.node(schema, &place, Position::ROOT);
        let pattern_bytes = compiler.pattern_bytes();
        let mut faults = compiler.faults;
        rules::complete::rules(&root, &place, &mut faults);
        if faults.is_empty() {
            rules::defaults::rules(&root, &place, &mut Validator::default(), &mut faults);
        }
        if !faults.is_empty() {
            return Err(faults.into_vec());
        }
        let rules = RuleSet::compile(schema, &root);
        let pattern_work = patterns.work().saturating_add(rules.pattern_work);
        Ok(Self { root, pattern_bytes: pattern_bytes + rules.pattern_bytes, pattern_work, rules })
    }

    /// Like [`Schema::compile`], but reuses the result for an equal schema that is in use or was compiled recently.
    /// Validation of a CustomResourceDefinition, its warnings and the catalog then share one compilation.
    ///
    /// It is for stored schemas, which must stay served however much work their `pattern`s take.
    ///
    /// # Errors
    /// As [`Schema::compile`].
    pub fn compile_shared(schema: &Value, root_path: &str) -> Result<Arc<Self>, Vec<Violation>> {
        Self::find_or_compile(schema, root_path, &mut Patterns::with_work_limit(usize::MAX))
    }

    /// Like [`Schema::compile_shared`], for a schema that is being written. Deducts the work of its regular expressions
    /// from `work_left`, also if the schema is invalid or was compiled before. Returns `None` if they need more.
    pub fn compile_within(
        schema: &Value,
        root_path: &str,
        work_left: &mut usize,
    ) -> Option<Result<Arc<Self>, Vec<Violation>>> {
        let mut patterns = Patterns::with_work_limit(*work_left);
        let compiled = Self::find_or_compile(schema, root_path, &mut patterns);
        *work_left = work_left.checked_sub(compiled.as_ref().map_or(patterns.work(), |schema| schema.pattern_work))?;
        Some(compiled)
    }

    /// Frees the shared schemas that are not in use and were compiled before the previous call.
    pub fn free_unused() {
        COMPILED.age();
        compile::SUBSCHEMAS.age();
    }

    fn find_or_compile(schema: &Value, root_path: &str, patterns: &mut Patterns) -> Result<Arc<Self>, Vec<Violation>> {
        COMPILED.get_or_compile(schema, || {
            let compiled = Self::compile_with(schema, root_path, patterns)?;
            let pattern_bytes = compiled.pattern_bytes;
            Ok((compiled, pattern_bytes))
        })
    }

    /// Removes what the schema does not know, and gives the paths of the first 100 of it, sorted, e.g. `spec.list[0].bar`.
    /// `apiVersion`, `kind` and `metadata` stay as they are, also in embedded objects.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        prune::prune(&self.root, object, true)
    }

    /// Defaults `object` again if it lacks the top-level field `name` and that field has a default.
    pub(crate) fn restore_default(&self, object: &mut Value, name: &str) {
        if object.get(name).is_none() && self.root.field(name).is_some_and(|field| field.default.is_some()) {
            self.apply_defaults(object);
        }
    }

    /// Fills in defaults, also over nulls that may not be there. Such nulls go where there is no default.
    ///
    /// An object that would exceed the limits of a request gets only some defaults, so a stored one is still served.
    pub fn apply_defaults(&self, object: &mut Value) {
        drop(self.try_apply_defaults(object));
    }

    /// Like [`Schema::apply_defaults`], but fails if the object would exceed the limits of a request.
    pub(crate) fn try_apply_defaults(&self, object: &mut Value) -> Result<(), String> {
        default::apply(&self.root, object)
    }

    /// Fails if the object with its defaults would exceed the limits of a request.
    pub(crate) fn check_defaults(&self, object: &Value) -> Result<(), String> {
        default::check(&self.root, object)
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

    /// Pairs the values of `new` with their previous values in `old`.
    pub fn pair<'old>(&self, old: &'old Value, new: &Value) -> Pair<'old> {
        Pair::of(Some(&self.root), new, old)
    }

    /// Validates an update with ratcheting: a violation is ignored if the value that it is about has not changed.
    pub fn validate_update(&self, old: &Value, new: &Value) -> Vec<Violation> {
        let previous = self.pair(old, new);
        let mut faults = Validator::default().run_update(&self.root, new, None, Some(&previous));
        shape::heads(&self.root, new, &Place::Root(""), &mut faults);
        faults.append(self.new_duplicates(old, new));
        faults.into_vec()
    }

    /// Validates an update through the `status` subresource, with ratcheting. The rest of the object is not validated.
    pub fn validate_status_update(&self, old: &Value, new: &Value) -> Vec<Violation> {
        let mut faults = Violations::default();
        if let Some((schema, status)) = self.root.fields.get("status").zip(new.get("status")) {
            let previous = old.get("status").map(|old| Pair::of(Some(schema), status, old));
            faults = Validator::default().run_update(schema, status, Some("status"), previous.as_ref());
        }
        faults.append(self.new_duplicates(old, new));
        faults.into_vec()
    }

    /// As in Kubernetes, sets and lists of type `map` are checked only if the old object had no duplicates anywhere.
    fn new_duplicates(&self, old: &Value, new: &Value) -> Violations {
        let duplicates = |object| {
            let mut faults = Violations::default();
            shape::lists(&self.root, object, &Place::Root(""), &mut faults);
            faults
        };
        let found = duplicates(new);
        if found.is_empty() || duplicates(old).is_empty() { found } else { Violations::default() }
    }

    /// Where an object and those inside of it (`x-kubernetes-embedded-resource`) have their `metadata`: paths and JSON pointers.
    pub fn metadata(&self, object: &Value) -> Vec<(String, String)> {
        /// Once the paths have so many bytes, further objects are left out: each repeats the keys above it, which may be long.
        const PATH_BYTES_MAX: usize = 1 << 20;
        let (mut found, mut bytes) = (Vec::new(), 0);
        shape::walk(&self.root, object, &Place::Root(""), &mut |node, _, place| {
            if bytes < PATH_BYTES_MAX && (node.form == Form::Embedded || matches!(place, Place::Root(_))) {
                let metadata = Place::Field(place, "metadata");
                let pointer = metadata.pointer();
                bytes += pointer.len();
                found.push((metadata.path(), pointer));
            }
        });
        found
    }

    /// Whether the schema has validation rules (`x-kubernetes-validations`), valid or not.
    pub fn has_rules(&self) -> bool {
        self.rules.root.is_some() || !self.rules.faults.all.is_empty()
    }

    /// What is wrong with the validation rules. The schema is usable in any case.
    pub fn rule_faults(&self) -> &RuleFaults {
        &self.rules.faults
    }

    /// Evaluates the validation rules that compile, with ratcheting, at a cost of at most `budget`.
    pub fn evaluate_rules(&self, write: RuleWrite<'_>, budget: u64) -> RuleOutcome {
        let Some(root) = &self.rules.root else { return RuleOutcome::default() };
        Evaluation::run(root, write, write.old.map(|old| self.pair(old, write.new)).as_ref(), budget)
    }

    /// How objects are merged, from their root on.
    pub fn merge_schema(&self) -> MergeSchema<'_> {
        MergeSchema(&self.root)
    }
}
