//! Stateful sets and daemon sets.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, claim, meta, pod, selector, syntax};
use shoal_model::CollectTree as _;

const ALWAYS: Limit = Limit::OneOf(&["Always"]);
const RETENTION: FieldLimits =
    &[("whenDeleted", Limit::MustBe(&["Retain", "Delete"])), ("whenScaled", Limit::MustBe(&["Retain", "Delete"]))];
/// What may change of a stateful set.
const MUTABLE: [&str; 7] = [
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

/// A daemon set.
pub fn daemon_set(set: &Field, found: &mut Causes) {
    let spec = set.get("spec");
    let (chosen, template) = (spec.get("selector"), spec.get("template"));
    selector::selector(&chosen, found);
    fits(&chosen, &template, found);
    if chosen.is_set() && says_nothing(&chosen) {
        found.invalid(&chosen, "empty selector is invalid for daemonset");
    }
    pod::template(&template, found);
    always_runs(&template, "DaemonSet", found);
    found.limit(&spec.get("minReadySeconds"), Limit::NotNegative);
    let strategy = spec.get("updateStrategy");
    match strategy.get("type").text() {
        "OnDelete" => {}
        "RollingUpdate" => rolling_daemons(&strategy.get("rollingUpdate"), found),
        _ => found.not_supported(&strategy, &["RollingUpdate", "OnDelete"]),
    }
    found.limit(&spec.get("revisionHistoryLimit"), Limit::NotNegative);
}

fn rolling_daemons(rolling: &Field, found: &mut Causes) {
    if !rolling.is_set() {
        return found.required(rolling, "");
    }
    let (unavailable, surge) = (rolling.get("maxUnavailable"), rolling.get("maxSurge"));
    [&unavailable, &surge].into_iter().for_each(|one| amounts::number_or_percent(one, found));
    [&unavailable, &surge].into_iter().for_each(|one| amounts::at_most_all(one, found));
    match (amounts::is_zero(&unavailable), amounts::is_zero(&surge)) {
        (false, false) => found.invalid(&surge, "may not be set when maxUnavailable is non-zero"),
        (true, true) => found.required(&unavailable, "cannot be 0 when maxSurge is 0"),
        _ => {}
    }
}

/// A stateful set.
pub fn stateful_set(set: &Field, found: &mut Causes) {
    let spec = set.get("spec");
    let (management, ordinals, service) =
        (spec.get("podManagementPolicy"), spec.get("ordinals"), spec.get("serviceName"));
    if !matches!(management.text(), "OrderedReady" | "Parallel") {
        found.invalid(&management, "must be 'OrderedReady' or 'Parallel'");
    }
    update_strategy(&spec.get("updateStrategy"), found);
    found.limits(&spec.get("persistentVolumeClaimRetentionPolicy"), RETENTION);
    spec.get("volumeClaimTemplates").items().for_each(|template| claim::spec(&template.get("spec"), found));
    found.limits(&spec, &[("replicas", Limit::NotNegative), ("minReadySeconds", Limit::NotNegative)]);
    found.limit(&ordinals.get("start"), Limit::NotNegative);
    found.limit(&service, Limit::Text(syntax::label_name));
    let chosen = spec.get("selector");
    if !chosen.is_set() {
        found.required(&chosen, "");
    }
    selector::selector(&chosen, found);
    if !selector::is_valid(&chosen) {
        found.invalid_unshown(&chosen, &chosen.value().to_string());
    }
    if chosen.is_set() && says_nothing(&chosen) {
        found.invalid(&chosen, "empty selector is invalid for statefulset");
    }
    stateful_template(&spec, found);
}

fn update_strategy(strategy: &Field, found: &mut Causes) {
    let rolling = strategy.get("rollingUpdate");
    match strategy.get("type").text() {
        "OnDelete" if rolling.is_set() => found.invalid(&rolling, "only allowed for updateStrategy 'RollingUpdate'"),
        "OnDelete" => {}
        "RollingUpdate" => {
            found.limit(&rolling.get("partition"), Limit::NotNegative);
            let unavailable = rolling.get("maxUnavailable");
            amounts::number_or_percent(&unavailable, found);
            if unavailable.is_set() && amounts::is_zero(&unavailable) {
                found.invalid(&unavailable, "cannot be 0");
            }
            amounts::at_most_all(&unavailable, found);
        }
        _ => found.invalid(strategy, "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

/// The template as its pods will have it: with the volumes of the set's claims, and names of their own.
fn stateful_template(spec: &Field, found: &mut Causes) {
    let template = spec.get("template");
    fits(&spec.get("selector"), &template, found);
    let filled = filled(&template, &spec.get("volumeClaimTemplates"));
    pod::template(&template.holding(&filled), found);
    let metadata = template.get("metadata");
    meta::labels_as(&metadata.get("labels"), &template.get("labels"), found);
    meta::annotations_as(&metadata.get("annotations"), &template.get("annotations"), found);
    always_runs(&template, "StatefulSet", found);
}

fn filled(template: &Field, claims: &Field) -> Value {
    let mut filled = template.value().clone();
    let Some(spec) = filled.get_mut("spec").and_then(Value::as_object_mut) else { return filled };
    spec.remove("hostname");
    spec.remove("subdomain");
    let names: Vec<Value> = claims.items().map(|claim| claim.get("metadata").get("name").value().clone()).collect();
    let made = names.iter().map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
    let own = spec.get("volumes").and_then(Value::as_array).into_iter().flatten().cloned();
    let claimed: BTreeSet<&str> = names.iter().filter_map(Value::as_str).collect_tree();
    let is_other =
        |volume: &Value| volume.get("name").and_then(Value::as_str).is_none_or(|name| !claimed.contains(name));
    let volumes: Vec<Value> = made.chain(own.filter(is_other)).collect();
    put_volumes(spec, volumes);
    filled
}

fn put_volumes(spec: &mut Map<String, Value>, volumes: Vec<Value>) {
    if !volumes.is_empty() {
        spec.insert("volumes".into(), volumes.into());
    }
}

/// Of a stateful set little may change.
pub fn stateful_change(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("spec"), new.get("spec"));
    let names = before.entries().chain(after.entries()).map(|(name, _)| name).filter(|name| !MUTABLE.contains(name));
    if names.into_iter().any(|name| before.get(name).value() != after.get(name).value()) {
        found.forbidden(
            &after,
            "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden",
        );
    }
}

fn says_nothing(selector: &Field) -> bool {
    selector.get("matchLabels").is_empty() && selector.get("matchExpressions").is_empty()
}

/// Whether the selector finds the pods that the template makes.
pub(super) fn fits(selector: &Field, template: &Field, found: &mut Causes) {
    let metadata = template.get("metadata");
    let labels = metadata.get("labels");
    if !selector.is_set() || !super::matches(selector, &labels) && selector::is_valid(selector) {
        super::mismatch(&labels, found);
    }
}

fn always_runs(template: &Field, kind: &str, found: &mut Causes) {
    let spec = template.get("spec");
    found.limit(&spec.get("restartPolicy"), ALWAYS);
    let deadline = spec.get("activeDeadlineSeconds");
    if deadline.is_set() {
        found.forbidden(&deadline, &format!("activeDeadlineSeconds in {kind} is not Supported"));
    }
}
