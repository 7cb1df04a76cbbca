//! ValidatingAdmissionPolicyBinding: what a policy that may refuse objects is about, and its parameters.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicyBinding;

use super::{BINDING, CATEGORY, binding, binding_cells};
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy};
use crate::validate::hooks;

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults: binding,
        counted: &["spec"],
        validate: |object, found| hooks::binding(object, false, found),
        ..Plain::RULES
    };
    Resource {
        categories: vec![CATEGORY],
        printer: Printer::new(BINDING, binding_cells),
        ..Resource::of::<ValidatingAdmissionPolicyBinding>(Strategy::VERSIONED, rules)
    }
}
