//! RuntimeClass: what runs the containers of a pod, and what that costs.

use std::collections::BTreeSet;

use k8s_openapi::api::node::v1::RuntimeClass;
use serde_json::Value;

use super::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::text;
use crate::resource::{Resource, Strategy};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::pod::{resources, scheduling};
use crate::validate::{amounts, meta, names, syntax};

const COLUMNS: &[Column] = &[NAME, Column::text("Handler", "The name of the runtime handler."), AGE];

pub(super) fn kind() -> Resource {
    let rules = Plain {
        validate: class,
        change: |old, new, found| amounts::immutable(&old.get("handler"), &new.get("handler"), found),
        ..Plain::RULES
    };
    Resource {
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<RuntimeClass>(Strategy { create_on_update: true, ..Strategy::VERSIONED }, rules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), text(shown.object, "/handler").into(), shown.age().into()]
}

fn class(class: &Field, found: &mut Causes) {
    names::required(&class.get("handler"), syntax::label_name, found);
    let (overhead, placed) = (class.get("overhead"), class.get("scheduling"));
    resources::overhead(&overhead.holding(overhead.get("podFixed").value()), found);
    meta::labels(&placed.get("nodeSelector"), found);
    let tolerations = placed.get("tolerations");
    scheduling::tolerations(&tolerations, found);
    let mut seen = BTreeSet::new();
    for toleration in tolerations.items() {
        let key = ["key", "operator", "value", "effect"].map(|field| toleration.get(field).text());
        if !seen.insert(key) {
            found.duplicate(&toleration);
        }
    }
}
