//! MutatingAdmissionPolicy: expressions that may change what is written.

use k8s_openapi::api::admissionregistration::v1::MutatingAdmissionPolicy;

use super::{CATEGORY, PARAMETERS, policy, policy_cells};
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME};
use crate::resource::{Resource, Strategy};
use crate::validate::hooks;

const COLUMNS: &[Column] = &[NAME, Column::number("Mutations", "The number of mutations."), PARAMETERS, AGE];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults: policy,
        counted: &["spec"],
        validate: |object, found| hooks::policy(object, true, found),
        ..Plain::RULES
    };
    Resource {
        categories: vec![CATEGORY],
        printer: Printer::new(COLUMNS, |shown| policy_cells(shown, "/spec/mutations")),
        ..Resource::of::<MutatingAdmissionPolicy>(Strategy::VERSIONED, rules)
    }
}
