//! ValidatingAdmissionPolicy: expressions that may refuse what is written.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::json;

use super::{CATEGORY, NOT_JUDGED, PARAMETERS, policy, policy_cells};
use crate::default::part;
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::{amounts, hooks};

const COLUMNS: &[Column] = &[NAME, Column::number("Validations", "How many expressions it has."), PARAMETERS, AGE];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        status: Some(|| json!({})),
        counted: &["spec"],
        validate: |object, found| hooks::policy(object, false, found),
        status_change: |_, new, found| amounts::conditions(&new.get("status").get("conditions"), found),
        ..Plain::RULES
    };
    Resource {
        categories: vec![CATEGORY],
        subresources: vec![Subresource::status("ValidatingAdmissionPolicy")],
        no_effect: Some(NOT_JUDGED),
        printer: Printer::new(COLUMNS, |shown| policy_cells(shown, "/spec/validations")),
        ..Resource::of::<ValidatingAdmissionPolicy>(Strategy::VERSIONED, rules)
    }
}

fn defaults(object: &mut Fields) {
    policy(object);
    part(object, "status");
}
