//! ResourceQuota: how much all objects of a namespace may take together.

use k8s_openapi::api::core::v1::ResourceQuota;
use serde_json::Value;

use crate::json::text;
use crate::kinds::Rules;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::pod::resources;

/// What pods may be counted by, and the names that can be limited then.
const SCOPES: [(&str, &[&str]); 7] = [
    ("Terminating", OF_PODS),
    ("NotTerminating", OF_PODS),
    ("NotBestEffort", OF_PODS),
    ("BestEffort", &["pods"]),
    ("PriorityClass", &[]),
    ("CrossNamespacePodAffinity", OF_PODS),
    ("VolumeAttributesClass", &["persistentvolumeclaims", "requests.storage"]),
];
const OF_PODS: &[&str] = &["pods", "cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
/// No pod is in both of a pair.
const OPPOSITES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];
const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Request", "The usage and hard limit of each request quota."),
    Column::text("Limit", "The usage and hard limit of each limit quota."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["quota"],
        subresources: vec![Subresource::status("ResourceQuota")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<ResourceQuota>(Strategy::PLAIN, QuotaRules)
    }
}

struct QuotaRules;

impl Rules for QuotaRules {
    fn initial_status(&self) -> Option<Value> {
        Some(Value::Object(serde_json::Map::new()))
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        let spec = object.get("spec");
        amounts(&spec.get("hard"), found);
        status(object, found);
        scopes(&spec, found);
        let selector = spec.get("scopeSelector");
        let terms = selector.get("matchExpressions");
        let limited = standard_names(&spec);
        terms.items().for_each(|term| selected(&limited, &terms.holding(term.value()), found));
        let has = |name: &&str| terms.items().any(|term| term.get("scopeName").text() == *name);
        if OPPOSITES.iter().any(|pair| pair.iter().all(has)) {
            found.invalid(&terms, "conflicting scopes");
        }
    }

    fn validate_part(&self, _subresource: &str, _old: &Field, new: &Field, found: &mut Causes) {
        status(new, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        let (old, new) = (old.get("spec"), new.get("spec"));
        let scopes = new.get("scopes");
        if old.get("scopes").value() != scopes.value() {
            found.invalid(&scopes, "field is immutable");
        }
    }
}

fn amounts(amounts: &Field, found: &mut Causes) {
    for (name, amount) in amounts.entries() {
        resources::quota_name(&amount, name, found);
        resources::quantity(name, &amount, found);
    }
}

fn status(quota: &Field, found: &mut Causes) {
    let status = quota.get("status");
    ["hard", "used"].iter().for_each(|part| amounts(&status.get(part), found));
}

fn scopes(spec: &Field, found: &mut Causes) {
    let scopes = spec.get("scopes");
    let limited = standard_names(spec);
    let faults = scopes.items().filter_map(|scope| match allowed(scope.text()) {
        None => Some("unsupported scope"),
        Some(names) => (!fits(&limited, names)).then_some("unsupported scope applied to resource"),
    });
    // Each cause repeats the whole list, and a valid list has each scope at most once.
    faults.take(SCOPES.len()).for_each(|fault| found.invalid(&scopes, fault));
    let has = |name: &&str| scopes.items().any(|scope| scope.text() == *name);
    if OPPOSITES.iter().any(|pair| pair.iter().all(has)) {
        found.invalid(&scopes, "conflicting scopes");
    }
}

/// The names that a quota of this scope may limit; none for all of them.
fn allowed(scope: &str) -> Option<&'static [&'static str]> {
    SCOPES.iter().find(|(name, _)| *name == scope).map(|(_, names)| *names)
}

/// The standard resource names that the quota limits.
fn standard_names<'v>(spec: &Field<'v, '_>) -> Vec<&'v str> {
    spec.get("hard").entries().map(|(name, _)| name).filter(|name| resources::is_standard(name)).collect()
}

fn fits(limited: &[&str], names: &[&str]) -> bool {
    names.is_empty() || limited.iter().all(|name| names.contains(name))
}

fn selected(limited: &[&str], term: &Field, found: &mut Causes) {
    let (scope, operator, values) = (term.get("scopeName"), term.get("operator"), term.get("values"));
    match allowed(scope.text()) {
        None => found.invalid(&scope, "unsupported scope"),
        Some(names) if !fits(limited, names) => found.invalid(term, "unsupported scope applied to resource"),
        Some(_) => {}
    }
    let has_values = matches!(scope.text(), "PriorityClass" | "VolumeAttributesClass");
    if !has_values && allowed(scope.text()).is_some() && operator.text() != "Exists" {
        found.invalid(&operator, "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity");
    }
    match operator.text() {
        "In" | "NotIn" if values.is_empty() => {
            found.required(&values, "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            found.invalid(&values, "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector");
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => found.invalid(&operator, "not a valid selector operator"),
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let hard = shown.object.pointer("/status/hard").and_then(Value::as_object).into_iter().flatten();
    let used = shown.object.pointer("/status/used").unwrap_or(&Value::Null);
    let (mut requests, mut limits) = (Vec::new(), Vec::new());
    for (name, most) in hard {
        let used = used.get(name).and_then(Value::as_str).unwrap_or("0");
        let column = if name.starts_with("limits.") { &mut limits } else { &mut requests };
        column.push(format!("{name}: {used}/{}", text(most, "")));
    }
    vec![shown.name().into(), requests.join(", ").into(), limits.join(", ").into(), shown.age().into()]
}
