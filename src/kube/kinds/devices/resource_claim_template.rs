//! ResourceClaimTemplate: what a claim is made of for each pod.

use k8s_openapi::api::resource::v1::ResourceClaimTemplate;

use super::requests;
use crate::default::part;
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy};
use crate::validate::{amounts, devices};

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        validate: |template, found| devices::template(&template.get("spec"), found),
        change: |old, new, found| amounts::immutable(&old.get("spec"), &new.get("spec"), found),
        ..Plain::RULES
    };
    Resource {
        printer: Printer::with_age(),
        ..Resource::of::<ResourceClaimTemplate>(Strategy { shows_deleted: true, ..Strategy::PLAIN }, rules)
    }
}

fn defaults(template: &mut Fields) {
    if let Some(outer) = part(template, "spec") {
        part(outer, "metadata");
        part(outer, "spec").into_iter().for_each(requests);
    }
}
