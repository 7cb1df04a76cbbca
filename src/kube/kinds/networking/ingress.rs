//! Ingress: which hosts and paths lead to which services.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use crate::default::part;
use crate::kinds::{Fields, Rules};
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::{NONE, joined, list, or, text, text_or};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::ingress;
use crate::validate::warnings::Warnings;
use shoal_model::CollectTree as _;

/// Most hosts that a cell lists before it only counts.
const HOSTS_MAX: usize = 3;
const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Class", "The IngressClass of the Ingress."),
    Column::text("Hosts", "The hosts that the rules match."),
    Column::text("Address", "The addresses of the load balancer."),
    Column::text("Ports", "The ports of the load balancer."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["ing"],
        subresources: vec![Subresource::status("Ingress")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<Ingress>(Strategy::PLAIN, IngressRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let addresses: BTreeSet<&str> = list(object, "/status/loadBalancer/ingress")
        .iter()
        .map(|point| text_or(point, "/ip", text(point, "/hostname")))
        .filter(|address| !address.is_empty())
        .collect_tree();
    vec![
        shown.name().into(),
        text_or(object, "/spec/ingressClassName", NONE).into(),
        hosts(list(object, "/spec/rules")).into(),
        joined(addresses).into(),
        if list(object, "/spec/tls").is_empty() { "80" } else { "80, 443" }.into(),
        shown.age().into(),
    ]
}

fn hosts(rules: &[Value]) -> String {
    let hosts = rules.iter().map(|rule| text(rule, "/host")).filter(|host| !host.is_empty());
    let shown = joined(hosts.take(HOSTS_MAX));
    match rules.len().saturating_sub(HOSTS_MAX) {
        more if more > 0 && !shown.is_empty() => format!("{shown} + {more} more..."),
        _ => or(&shown, "*").to_owned(),
    }
}

struct IngressRules;

impl Rules for IngressRules {
    fn apply_defaults(&self, object: &mut Fields) {
        if let Some(status) = part(object, "status") {
            part(status, "loadBalancer");
        }
    }

    fn initial_status(&self) -> Option<Value> {
        Some(json!({ "loadBalancer": {} }))
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        ingress::ingress(object, found);
    }

    fn validate_create(&self, object: &Field, found: &mut Causes) {
        ingress::new_ingress(object, found);
    }

    fn warn_on_create(&self, object: &Field, found: &mut Warnings) {
        let has_annotation = object.get("metadata").get("annotations").get(ingress::CLASS).value().is_string();
        if has_annotation && !object.get("spec").get("ingressClassName").value().is_string() {
            let annotation = ingress::CLASS;
            found.add(format!("annotation {annotation:?} is deprecated, please use 'spec.ingressClassName' instead"));
        }
    }

    fn validate_part(&self, _subresource: &str, _old: &Field, new: &Field, found: &mut Causes) {
        ingress::status(&new.get("status"), found);
    }
}
