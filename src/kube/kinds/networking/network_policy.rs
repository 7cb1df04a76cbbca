//! NetworkPolicy: which traffic pods take and send.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use crate::default::{items, part, put};
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::selector;
use crate::resource::{Resource, Strategy};
use crate::validate::network_policy;

const COLUMNS: &[Column] =
    &[NAME, Column::text("Pod-Selector", "The label selector of the pods that the policy applies to."), AGE];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        counted: &["spec"],
        validate: network_policy::policy,
        change: network_policy::changed_policy,
        ..Plain::RULES
    };
    Resource {
        short_names: vec!["netpol"],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<NetworkPolicy>(Strategy::PLAIN, rules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), selector(shown.object, "/spec/podSelector").into(), shown.age().into()]
}

fn defaults(policy: &mut Fields) {
    let Some(spec) = part(policy, "spec") else { return };
    part(spec, "podSelector");
    let sends = spec.get("egress").and_then(Value::as_array).is_some_and(|rules| !rules.is_empty());
    let types = spec.get("policyTypes").and_then(Value::as_array);
    if types.is_none_or(Vec::is_empty) {
        spec.insert("policyTypes".into(), if sends { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) });
    }
    for direction in ["ingress", "egress"] {
        for rule in items(spec, direction) {
            items(rule, "ports").for_each(|port| put(port, "protocol", "TCP"));
        }
    }
}
