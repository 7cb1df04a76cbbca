//! Checks the validation rules (`x-kubernetes-validations`) of a CustomResourceDefinition when it is written.

use std::sync::Arc;

use serde_json::Value;

use crate::json::{at, list};
use crate::structural::Schema;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::warnings::Warnings;

/// Rejects faulty rules. A fault that the same version of `old` has too is accepted: earlier releases stored rules
/// without checking them, and such a definition must remain editable.
pub(super) fn validate(old: Option<&Value>, new: &Field, found: &mut Causes) {
    let old_versions = old.map_or(&[][..], |old| list(old, "/spec/versions"));
    for_each_schema(new, &mut |version, path, schema| {
        let faults = &schema.rule_faults().all;
        if faults.is_empty() {
            return;
        }
        let previous = old_versions.iter().find(|previous| previous.get("name") == version.get("name"));
        let previous = previous.and_then(compiled_schema);
        let known = previous.as_ref().map_or(&[][..], |previous| &previous.rule_faults().all);
        for fault in faults.iter().filter(|fault| !known.contains(fault)) {
            found.add(|| fault.at(path).into());
        }
    });
}

/// Warns of each version that has a rule that does not compile.
pub(super) fn warn(definition: &Field, found: &mut Warnings) {
    for_each_schema(definition, &mut |_, path, schema| {
        schema.rule_faults().describe_uncompiled(path).into_iter().for_each(|warning| found.add(warning));
    });
}

/// Calls `visit` with each version whose schema is structural, the path of that schema, and its compiled form.
fn for_each_schema(definition: &Field, visit: &mut dyn FnMut(&Value, &str, &Schema)) {
    for (index, version) in list(definition.value(), "/spec/versions").iter().enumerate() {
        if let Some(schema) = compiled_schema(version) {
            visit(version, &format!("spec.versions[{index}].schema.openAPIV3Schema"), &schema);
        }
    }
}

fn compiled_schema(version: &Value) -> Option<Arc<Schema>> {
    Schema::compile_shared(at(version, "/schema/openAPIV3Schema"), "schema").ok()
}
