//! Checks the validation rules (`x-kubernetes-validations`) of a CustomResourceDefinition when it is written, and limits
//! the work of compiling the regular expressions of all its versions.

use std::sync::Arc;

use serde_json::Value;
use shoal_cel::pattern::{COMPILE_WORK_MAX, TOO_MUCH_WORK};

use crate::json::{at, list};
use crate::structural::Schema;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::warnings::Warnings;

const SCHEMA: &str = "/schema/openAPIV3Schema";

/// Rejects faulty rules. A fault that the same version of `old` has too is accepted: earlier releases stored rules
/// without checking them, and such a definition must remain editable.
pub(super) fn validate(old: Option<&Value>, new: &Field, found: &mut Causes) {
    let old_versions = old.map_or(&[][..], |old| list(old, "/spec/versions"));
    let old_version = |version: &Value| old_versions.iter().find(|old| old.get("name") == version.get("name"));
    let is_within_limit = for_each_schema(new, &mut |version, path, schema| {
        let faults = &schema.rule_faults().all;
        if faults.is_empty() {
            return;
        }
        let previous = old_version(version).and_then(compiled_schema);
        let known = previous.as_ref().map_or(&[][..], |previous| &previous.rule_faults().all);
        for fault in faults.iter().filter(|fault| !known.contains(fault)) {
            found.add(|| fault.at(path).into());
        }
    });
    // A stored definition can be over the limit. It may keep its schemas, but the skipped ones must not change.
    let is_unchanged = |version: &Value| old_version(version).is_some_and(|old| at(old, SCHEMA) == at(version, SCHEMA));
    if !is_within_limit && !list(new.value(), "/spec/versions").iter().all(is_unchanged) {
        found.forbidden(&new.get("spec").get("versions"), TOO_MUCH_WORK);
    }
}

/// Warns of each version that has a rule that does not compile.
pub(super) fn warn(definition: &Field, found: &mut Warnings) {
    for_each_schema(definition, &mut |_, path, schema| {
        schema.rule_faults().describe_uncompiled(path).into_iter().for_each(|warning| found.add(warning));
    });
}

/// Calls `visit` with each version whose schema is structural, the path of that schema, and its compiled form.
/// Stops and returns false at the version whose regular expressions exceed the limit of the definition.
fn for_each_schema(definition: &Field, visit: &mut dyn FnMut(&Value, &str, &Schema)) -> bool {
    let mut work_left = COMPILE_WORK_MAX;
    for (index, version) in list(definition.value(), "/spec/versions").iter().enumerate() {
        let Some(compiled) = Schema::compile_within(at(version, SCHEMA), "schema", &mut work_left) else {
            return false;
        };
        if let Ok(schema) = compiled {
            visit(version, &format!("spec.versions[{index}].schema.openAPIV3Schema"), &schema);
        }
    }
    true
}

fn compiled_schema(version: &Value) -> Option<Arc<Schema>> {
    Schema::compile_shared(at(version, SCHEMA), "schema").ok()
}
