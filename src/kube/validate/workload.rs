//! Deployments, replica sets, replication controllers: selectors that match templates, and do not change. `sets` has the
//! stateful and daemon sets.

pub(crate) mod sets;

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{amounts, pod, selector};

const SPEC: FieldLimits = &[
    ("replicas", Limit::NotNegative),
    ("minReadySeconds", Limit::NotNegative),
    ("revisionHistoryLimit", Limit::NotNegative),
    ("progressDeadlineSeconds", Limit::NotNegative),
];

/// A workload of any of the three kinds.
pub fn workload(kind: &str, object: &Field, found: &mut Causes) {
    let spec = object.get("spec");
    let template = spec.get("template");
    found.limits(&spec, SPEC);
    if kind == "ReplicationController" {
        plain_selector(&spec, found);
    } else {
        full_selector(&spec, found);
    }
    if template.is_set() {
        self::template(&template, kind, found);
    } else {
        found.required(&template, "");
    }
    if kind == "Deployment" {
        deployment(&spec, found);
    }
}

/// Selectors of apps/v1 are fixed.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    let (old, new) = (old.get("spec"), new.get("spec"));
    let selector = new.get("selector");
    if old.get("selector").value() != selector.value() {
        found.invalid(&selector, "field is immutable");
    }
}

/// Pods that are always replaced must always restart, and never end by themselves.
fn template(template: &Field, kind: &str, found: &mut Causes) {
    pod::template(template, found);
    let spec = template.get("spec");
    let (policy, deadline) = (spec.get("restartPolicy"), spec.get("activeDeadlineSeconds"));
    found.limit(&policy, Limit::OneOf(&["Always"]));
    if deadline.is_set() {
        let kind = if kind == "Deployment" { "ReplicaSet" } else { kind };
        found.forbidden(&deadline, &format!("activeDeadlineSeconds in {kind} is not Supported"));
    }
}

fn plain_selector(spec: &Field, found: &mut Causes) {
    let (selector, template) = (spec.get("selector"), spec.get("template"));
    if selector.is_empty() {
        return found.required(&selector, "");
    }
    let meta = template.get("metadata");
    let labels = meta.get("labels");
    if template.is_set() && selector.entries().any(|(key, value)| labels.entry(key).value() != value.value()) {
        mismatch(&labels, found);
    }
}

fn full_selector(spec: &Field, found: &mut Causes) {
    let (selector, template) = (spec.get("selector"), spec.get("template"));
    if !selector.is_set() {
        found.required(&selector, "");
    } else if selector.is_empty() {
        found.invalid(&selector, "empty selector is invalid for deployment");
    }
    if !selector::is_valid(&selector) {
        selector::selector(&selector, found);
        found.invalid(&selector, "invalid label selector");
    }
    sets::fits(&selector, &template, found);
}

/// Says that the selector does not find the pods of the template.
pub(super) fn mismatch(labels: &Field, found: &mut Causes) {
    found.invalid_as(labels, labels.value().clone(), "`selector` does not match template `labels`");
}

pub(super) fn matches(selector: &Field, labels: &Field) -> bool {
    let plain = selector.get("matchLabels").entries().all(|(key, value)| labels.entry(key).value() == value.value());
    let expression = |expression: Field| {
        let key = expression.get("key");
        let label = labels.entry(key.text());
        let among = || expression.get("values").items().any(|value| value.value() == label.value());
        match expression.get("operator").text() {
            "In" => among(),
            "NotIn" => !among(),
            "Exists" => label.is_set(),
            _ => !label.is_set(),
        }
    };
    plain && selector.get("matchExpressions").items().all(expression)
}

fn deployment(spec: &Field, found: &mut Causes) {
    let strategy = spec.get("strategy");
    let (kind, rolling) = (strategy.get("type"), strategy.get("rollingUpdate"));
    match kind.text() {
        "RollingUpdate" => self::rolling(&rolling, found),
        "Recreate" if rolling.is_set() => {
            found.forbidden(&rolling, "may not be specified when strategy `type` is 'Recreate'");
        }
        "Recreate" => {}
        _ => found.not_supported(&strategy, &["Recreate", "RollingUpdate"]),
    }
    let deadline = spec.get("progressDeadlineSeconds");
    let ready = spec.get("minReadySeconds").int().unwrap_or(0);
    if deadline.int().is_some_and(|seconds| seconds <= ready) {
        found.invalid(&deadline, "must be greater than minReadySeconds");
    }
}

fn rolling(rolling: &Field, found: &mut Causes) {
    let (unavailable, surge) = (rolling.get("maxUnavailable"), rolling.get("maxSurge"));
    amounts::number_or_percent(&unavailable, found);
    amounts::number_or_percent(&surge, found);
    if amounts::is_zero(&unavailable) && amounts::is_zero(&surge) {
        found.invalid(&unavailable, "may not be 0 when `maxSurge` is 0");
    }
    amounts::at_most_all(&unavailable, found);
}
