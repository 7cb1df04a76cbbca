//! DeviceTaintRule: a taint that an administrator adds to the devices of any driver.

use k8s_openapi::api::resource::v1::DeviceTaintRule;
use serde_json::{Value, json};

use super::reset_metadata;
use crate::json::{at, text};
use crate::kinds::Rules;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, devices};

const CONDITIONS_MAX: usize = 8;

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Key", "The key of the taint."),
    Column::text("Value", "The value of the taint."),
    Column::text("Effect", "The effect of the taint on claims that do not tolerate it."),
    Column::text("TimeAdded", "The time since the taint was added or its effect changed."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        subresources: vec![Subresource::status("DeviceTaintRule")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<DeviceTaintRule>(Strategy { shows_deleted: true, ..Strategy::VERSIONED }, TaintRuleRules)
    }
}

struct TaintRuleRules;

impl Rules for TaintRuleRules {
    fn initial_status(&self) -> Option<Value> {
        Some(json!({}))
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource == Some("status") {
            return reset_metadata(old, new);
        }
        let before = at(old, "/spec/taint");
        let Some(taint) = new.pointer_mut("/spec/taint").and_then(Value::as_object_mut) else { return };
        // Tolerations count from the change of the effect. `strategy::times` sets the missing time.
        if taint.get("effect") != before.get("effect") && taint.get("timeAdded") == before.get("timeAdded") {
            taint.remove("timeAdded");
        }
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        devices::taint_rule(&object.get("spec"), found);
    }

    fn validate_part(&self, _subresource: &str, _old: &Field, new: &Field, found: &mut Causes) {
        let status = new.get("status");
        let conditions = status.get("conditions");
        amounts::conditions(&conditions, found);
        found.limit(&conditions, Limit::Items(CONDITIONS_MAX));
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let taint = at(shown.object, "/spec/taint");
    let added = shown.since("/spec/taint/timeAdded");
    let field = |name: &str| Value::from(text(taint, name));
    vec![shown.name().into(), field("/key"), field("/value"), field("/effect"), added.into(), shown.age().into()]
}
