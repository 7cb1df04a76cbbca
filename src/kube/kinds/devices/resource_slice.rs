//! ResourceSlice: devices that a driver has.

use k8s_openapi::api::resource::v1::ResourceSlice;
use serde_json::Value;

use crate::kinds::Rules;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::text;
use crate::resource::{Resource, Strategy};
use crate::validate::amounts::immutable_fields;
use crate::validate::causes::Causes;
use crate::validate::devices;
use crate::validate::field::Field;
use crate::validate::warnings::Warnings;

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Node", "The node that provides the devices."),
    Column::text("Driver", "The driver of the devices."),
    Column::text("Pool", "The resource pool of the devices."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        selectable: vec!["spec.nodeName", "spec.driver", "spec.pool.name"],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<ResourceSlice>(Strategy { shows_deleted: true, ..Strategy::PLAIN }, SliceRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let field = |name: &str| Value::from(text(shown.object, &format!("/spec/{name}")));
    vec![shown.name().into(), field("nodeName"), field("driver"), field("pool/name"), shown.age().into()]
}

struct SliceRules;

impl Rules for SliceRules {
    fn counts_generations(&self) -> bool {
        true
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        devices::slice::slice(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        let (before, after) = (old.get("spec"), new.get("spec"));
        immutable_fields(&before, &after, &["nodeName", "driver"], found);
        immutable_fields(&before.get("pool"), &after.get("pool"), &["name"], found);
    }

    fn warn_on_update(&self, _old: &Field, new: &Field, found: &mut Warnings) {
        let spec = new.get("spec");
        let driver = spec.get("driver");
        if driver.text().contains(|char: char| char.is_uppercase()) {
            let name = driver.text();
            found.of(&driver, &format!("driver names should be lowercase; {name:?} contains uppercase characters"));
        }
    }
}
