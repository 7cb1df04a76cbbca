//! Autoscalers: what they scale, by which metrics, and how fast.

use super::causes::{Causes, Limit};
use super::field::Field;
use super::pod::resources;
use super::{amounts, names, syntax};

const PERIOD_MAX: i64 = 1800;
const WINDOW_MAX: i64 = 3600;
const SOURCES: &[&str] = &["ContainerResource", "External", "Object", "Pods", "Resource"];
/// Fields of sources, in the order in which Kubernetes looks for them, each with its type.
const FIELDS: [(&str, &str); 5] = [
    ("object", "Object"),
    ("external", "External"),
    ("pods", "Pods"),
    ("resource", "Resource"),
    ("containerResource", "ContainerResource"),
];
const ONE_OR_USE: &str = "must set either a target raw value or a target utilization";
const NOT_BOTH: &str = "may not set both a target raw value and a target utilization";

/// A horizontal pod autoscaler.
pub fn autoscaler(autoscaler: &Field, found: &mut Causes) {
    let spec = autoscaler.get("spec");
    let (least, most, target) = (spec.get("minReplicas"), spec.get("maxReplicas"), spec.get("scaleTargetRef"));
    if least.int().is_some_and(|least| least < 0) {
        found.invalid(&least, "must be greater than or equal to 0");
    }
    match most.int().unwrap_or(0) {
        0 => found.required(&most, "must be set and greater than 0"),
        ..0 => found.invalid(&most, "must be greater than or equal to 1"),
        _ => {}
    }
    if least.int().is_some_and(|least| most.int().unwrap_or(0) < least) {
        found.invalid(&most, "must be greater than or equal to `minReplicas`");
    }
    described(&target, found);
    if !target.get("apiVersion").text().contains('/') && target.get("kind").text() != "ReplicationController" {
        found.invalid(&target.get("apiVersion"), "apiVersion must specify API group");
    }
    spec.get("metrics").items().for_each(|metric| self::metric(&metric, found));
    let is_outside = |metric: Field| matches!(metric.get("type").text(), "Object" | "External");
    if least.int() == Some(0) && !spec.get("metrics").items().any(is_outside) {
        found.forbidden(
            &spec.get("metrics"),
            "must specify at least one Object or External metric to support scaling to zero replicas",
        );
    }
    for direction in ["scaleUp", "scaleDown"] {
        let behavior = spec.get("behavior");
        let rules = behavior.get(direction);
        if rules.is_set() {
            scaling(&rules, found);
        }
    }
}

fn described(reference: &Field, found: &mut Causes) {
    names::required(&reference.get("kind"), names::path_segment, found);
    names::required(&reference.get("name"), names::path_segment, found);
    found.syntax(&reference.get("apiVersion"), names::group_version);
}

fn scaling(rules: &Field, found: &mut Causes) {
    let (window, policies) = (rules.get("stabilizationWindowSeconds"), rules.get("policies"));
    match window.int() {
        Some(..0) => found.invalid(&window, "must be greater than or equal to zero"),
        Some(seconds) if seconds > WINDOW_MAX => {
            found.invalid(&window, &format!("must be less than or equal to {WINDOW_MAX}"));
        }
        _ => {}
    }
    found.limit(&rules.get("selectPolicy"), Limit::OneOf(&["Disabled", "Max", "Min"]));
    if policies.is_empty() {
        found.required(&policies, "must specify at least one Policy");
    }
    for policy in policies.items() {
        found.limit(&policy.get("type"), Limit::MustBe(&["Percent", "Pods"]));
        for name in ["value", "periodSeconds"] {
            let field = policy.get(name);
            if field.int().unwrap_or(0) <= 0 {
                found.invalid_as(&field, field.int().unwrap_or(0), "must be greater than zero");
            }
        }
        let period = policy.get("periodSeconds");
        if period.int().is_some_and(|seconds| seconds > PERIOD_MAX) {
            found.invalid(&period, &format!("must be less than or equal to {PERIOD_MAX}"));
        }
    }
    amounts::not_negative(&rules.get("tolerance"), found);
}

fn metric(metric: &Field, found: &mut Causes) {
    let kind = metric.get("type");
    if kind.is_empty() {
        found.required(&kind, "must specify a metric source type");
    }
    found.limit(&kind, Limit::MustBe(SOURCES));
    let set: Vec<&str> = FIELDS.iter().map(|(name, _)| *name).filter(|name| metric.get(name).is_set()).collect();
    if let Some(first) = set.first() {
        source(first, &metric.get(first), found);
    }
    let wanted = FIELDS.iter().find(|(_, known)| *known == kind.text()).map(|(name, _)| *name);
    if let Some(wanted) = wanted.filter(|wanted| !set.contains(wanted)) {
        found.required(&metric.get(wanted), "must populate information for the given metric source");
    }
    if set.len() != 1 {
        for other in set.iter().filter(|name| Some(**name) != wanted) {
            found.forbidden(&metric.get(other), "must populate the given metric source only");
        }
    }
}

fn source(kind: &str, source: &Field, found: &mut Causes) {
    let target = source.get("target");
    let (value, average, used) = (target.get("value"), target.get("averageValue"), target.get("averageUtilization"));
    match kind {
        "object" => described(&source.get("describedObject"), found),
        "containerResource" => {
            let (name, container) = (source.get("name"), source.get("container"));
            if name.is_empty() {
                found.required(&name, "must specify a resource name");
            } else {
                resources::container_name(&name, name.text(), found);
            }
            if container.is_empty() {
                found.required(&container, "must specify a container");
            } else {
                found.syntax(&container, syntax::label_name);
            }
        }
        "resource" if source.get("name").is_empty() => {
            found.required(&source.get("name"), "must specify a resource name");
        }
        _ => {}
    }
    if matches!(kind, "object" | "external" | "pods") {
        let metric = source.get("metric");
        let name = metric.get("name");
        if name.is_empty() {
            found.required(&name, "must specify a metric name");
        } else {
            found.syntax(&name, names::path_segment);
        }
    }
    self::target(&target, found);
    match (kind, value.is_set(), average.is_set(), used.is_set()) {
        ("object", false, false, _) => found.required(&average, "must set either a target value or averageValue"),
        ("external", false, false, _) => {
            found.required(&average, "must set either a target value for metric or a per-pod target");
        }
        ("external", true, true, _) => {
            found.forbidden(&value, "may not set both a target value for metric and a per-pod target");
        }
        ("pods", _, false, _) => found.required(&average, "must specify a positive target averageValue"),
        ("resource" | "containerResource", _, false, false) => found.required(&used, ONE_OR_USE),
        ("resource" | "containerResource", _, true, true) => found.forbidden(&average, NOT_BOTH),
        _ => {}
    }
}

fn target(target: &Field, found: &mut Causes) {
    let (kind, used) = (target.get("type"), target.get("averageUtilization"));
    if kind.is_empty() {
        found.required(&kind, "must specify a metric target type");
    }
    if !matches!(kind.text(), "Utilization" | "Value" | "AverageValue") {
        found.invalid(&kind, "must be either Utilization, Value, or AverageValue");
    }
    for name in ["value", "averageValue"] {
        let amount = target.get(name);
        if amount.quantity().is_some_and(|amount| amount.nano <= 0) {
            found.invalid(&amount, "must be positive");
        }
    }
    if used.int().is_some_and(|percent| percent < 1) {
        found.invalid(&used, "must be greater than 0");
    }
}
