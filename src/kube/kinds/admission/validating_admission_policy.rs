//! ValidatingAdmissionPolicy: expressions that may refuse what is written.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::json;

use super::{CATEGORY, PARAMETERS, policy, policy_cells};
use crate::default::part;
use crate::jsonpath::JsonPath;
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, hooks};

const COLUMNS: &[Column] = &[NAME, Column::number("Validations", "The number of validations."), PARAMETERS, AGE];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        status: Some(|| json!({})),
        counted: &["spec"],
        validate: |object, found| hooks::policy(object, false, found),
        status_change,
        ..Plain::RULES
    };
    Resource {
        categories: vec![CATEGORY],
        subresources: vec![Subresource::status("ValidatingAdmissionPolicy")],
        printer: Printer::new(COLUMNS, |shown| policy_cells(shown, "/spec/validations")),
        ..Resource::of::<ValidatingAdmissionPolicy>(Strategy::VERSIONED, rules)
    }
}

fn defaults(object: &mut Fields) {
    policy(object);
    part(object, "status");
}

fn status_change(old: &Field, new: &Field, found: &mut Causes) {
    let status = new.get("status");
    let type_checking = status.get("typeChecking");
    let is_changed = type_checking.value() != old.get("status").get("typeChecking").value();
    for warning in type_checking.get("expressionWarnings").items() {
        found.limits(&warning, &[("warning", Limit::Required), ("fieldRef", Limit::Required)]);
        if is_changed {
            found.limit(&warning.get("fieldRef"), Limit::Text(field_reference));
        }
    }
    amounts::conditions(&status.get("conditions"), found);
}

/// A `JSONPath` whose leading dot is optional, such as `spec.validations[0].expression`.
fn field_reference(text: &str) -> Vec<String> {
    let text = text.trim();
    let dot = if text.starts_with(char::is_alphabetic) { "." } else { "" };
    JsonPath::parse(&format!("{dot}{text}"))
        .err()
        .map(|error| format!("invalid JSONPath: {error}"))
        .into_iter()
        .collect()
}
