//! HorizontalPodAutoscaler as `v1` shows it: with one metric, and the others in annotations.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v1::HorizontalPodAutoscaler;
use serde_json::{Map, Value, json};

use super::CPU_PERCENT;
use super::horizontal_pod_autoscaler as stored;
use crate::json::{at, list, set, text};
use crate::kinds::NoRules;
use crate::resource::{Conversion, Resource, Strategy, Subresource};
use shoal_model::CollectTree as _;

/// Annotations that hold what `v1` has no fields for, each with where it is in `v2`.
const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const MEASURED: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
/// Parts of a metric: their names in `v1` and their places in `v2`. `@` is `target` in what is aimed at, and `current` in what
/// was measured.
const PARTS: [(&str, &[(&str, &str)]); 5] = [
    (
        "resource",
        &[("name", "name"), ("@AverageUtilization", "@/averageUtilization"), ("@AverageValue", "@/averageValue")],
    ),
    (
        "containerResource",
        &[
            ("name", "name"),
            ("container", "container"),
            ("@AverageUtilization", "@/averageUtilization"),
            ("@AverageValue", "@/averageValue"),
        ],
    ),
    ("pods", &[("metricName", "metric/name"), ("selector", "metric/selector"), ("@AverageValue", "@/averageValue")]),
    (
        "object",
        &[
            ("target", "describedObject"),
            ("metricName", "metric/name"),
            ("selector", "metric/selector"),
            ("@Value", "@/value"),
            ("averageValue", "@/averageValue"),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "metric/name"),
            ("metricSelector", "metric/selector"),
            ("@Value", "@/value"),
            ("@AverageValue", "@/averageValue"),
        ],
    ),
];

pub(in crate::kinds) fn kind() -> Resource {
    let stored = stored::kind();
    Resource {
        short_names: vec!["hpa"],
        categories: vec!["all"],
        subresources: vec![Subresource::status("HorizontalPodAutoscaler")],
        no_effect: stored.no_effect,
        printer: stored.printer.clone(),
        stored_as: Some(Arc::new(stored)),
        conversion: Some(Conversion { to_storage: to_v2, from_storage: to_v1 }),
        ..Resource::of::<HorizontalPodAutoscaler>(Strategy::PLAIN, NoRules)
    }
}

fn to_v1(mut object: Value) -> Value {
    set(&mut object, "apiVersion", "autoscaling/v1");
    let metrics = take(&mut object, "spec", "metrics");
    let behavior = take(&mut object, "spec", "behavior");
    let measured = take(&mut object, "status", "currentMetrics");
    let conditions = take(&mut object, "status", "conditions");
    let percent = |metric: &Value, word: &str| at(metric, &format!("/resource/{word}/averageUtilization")).clone();
    let is_cpu =
        |metric: &&Value, word: &str| text(metric, "/resource/name") == "cpu" && !percent(metric, word).is_null();
    if let Some(metric) = list(&metrics, "").iter().find(|metric| is_cpu(metric, "target"))
        && let Some(spec) = object.get_mut("spec")
    {
        set(spec, "targetCPUUtilizationPercentage", percent(metric, "target"));
    }
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        crate::default::put(status, "currentReplicas", 0);
    }
    if let Some(metric) = list(&measured, "").iter().find(|metric| is_cpu(metric, "current"))
        && let Some(status) = object.get_mut("status")
    {
        set(status, "currentCPUUtilizationPercentage", percent(metric, "current"));
    }
    let others = list(&metrics, "").iter().filter(|metric| !is_cpu(metric, "target"));
    let others: Vec<Value> = others.map(|metric| renamed(metric, "target", false)).collect();
    let measured: Vec<Value> = list(&measured, "").iter().map(|metric| renamed(metric, "current", false)).collect();
    let kept = [
        (METRICS, Value::from(others)),
        (BEHAVIOR, cased(behavior, char::to_ascii_uppercase)),
        (MEASURED, measured.into()),
        (CONDITIONS, conditions),
    ];
    for (annotation, value) in kept {
        let is_empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        if !is_empty && let Some(annotations) = annotations(&mut object) {
            annotations.insert(annotation.into(), value.to_string().into());
        }
    }
    object
}

fn to_v2(mut object: Value) -> Value {
    set(&mut object, "apiVersion", "autoscaling/v2");
    let mut kept = |annotation: &str| {
        let text = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut)?.remove(annotation)?;
        serde_json::from_str::<Value>(text.as_str()?).ok()
    };
    let metrics = kept(METRICS).unwrap_or_default();
    let behavior = kept(BEHAVIOR).map(|behavior| cased(behavior, char::to_ascii_lowercase));
    let (measured, conditions) = (kept(MEASURED), kept(CONDITIONS));
    let mut metrics: Vec<Value> = list(&metrics, "").iter().map(|metric| renamed(metric, "target", true)).collect();
    let percent = take(&mut object, "spec", "targetCPUUtilizationPercentage");
    let used = take(&mut object, "status", "currentCPUUtilizationPercentage");
    if !percent.is_null() || metrics.is_empty() {
        let percent = if percent.is_null() { CPU_PERCENT.into() } else { percent };
        let target = json!({ "type": "Utilization", "averageUtilization": percent });
        metrics.push(json!({ "type": "Resource", "resource": { "name": "cpu", "target": target } }));
    }
    let measured = measured.map(|all| list(&all, "").iter().map(|one| renamed(one, "current", true)).collect());
    let cpu = json!({ "name": "cpu", "current": { "averageUtilization": used } });
    let measured = measured.or_else(|| used.is_number().then(|| json!([{ "type": "Resource", "resource": cpu }])));
    if let Some(spec) = object.get_mut("spec") {
        set(spec, "metrics", metrics);
        behavior.into_iter().for_each(|behavior| set(spec, "behavior", behavior));
    }
    if let Some(status) = object.get_mut("status") {
        measured.into_iter().for_each(|measured: Value| set(status, "currentMetrics", measured));
        conditions.into_iter().for_each(|conditions| set(status, "conditions", conditions));
    }
    object
}

fn take(object: &mut Value, part: &str, field: &str) -> Value {
    let fields = object.get_mut(part).and_then(Value::as_object_mut);
    fields.and_then(|fields| fields.remove(field)).unwrap_or_default()
}

fn annotations(object: &mut Value) -> Option<&mut Map<String, Value>> {
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    metadata.entry("annotations").or_insert_with(|| json!({})).as_object_mut()
}

/// A metric with the names of the other version.
fn renamed(metric: &Value, word: &str, to_v2: bool) -> Value {
    let mut out = json!({ "type": at(metric, "/type") });
    for (field, parts) in PARTS {
        let Some(source) = metric.get(field) else { continue };
        let mut target = json!({});
        for (old, new) in parts {
            let (old, new) = (old.replace('@', word), new.replace('@', word));
            let (from, to) = if to_v2 { (&old, &new) } else { (&new, &old) };
            if let Some(value) = source.pointer(&format!("/{from}")) {
                put_at(&mut target, to, value.clone());
            }
        }
        if to_v2 && word == "target" {
            let kinds = [("averageUtilization", "Utilization"), ("value", "Value"), ("averageValue", "AverageValue")];
            let kind = kinds.iter().find(|(amount, _)| target.pointer(&format!("/target/{amount}")).is_some());
            kind.into_iter().for_each(|(_, kind)| put_at(&mut target, "target/type", (*kind).into()));
        }
        set(&mut out, field, target);
    }
    out
}

fn put_at(object: &mut Value, path: &str, value: Value) {
    match path.split_once('/') {
        Some((outer, inner)) => {
            if object.get(outer).is_none() {
                set(object, outer, json!({}));
            }
            object.get_mut(outer).into_iter().for_each(|part| put_at(part, inner, value.clone()));
        }
        None => set(object, path, value),
    }
}

/// All names in a value with their first letters changed: how Kubernetes writes a behavior into its annotation.
fn cased(value: Value, case: fn(&char) -> char) -> Value {
    let name = |name: String| {
        let mut letters = name.chars();
        letters.next().iter().map(case).chain(letters).collect::<String>()
    };
    match value {
        Value::Object(fields) => {
            Value::Object(fields.into_iter().map(|(key, value)| (name(key), cased(value, case))).collect_tree())
        }
        Value::Array(items) => items.into_iter().map(|item| cased(item, case)).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_v1_has_no_fields_for_survives_the_way_there_and_back() {
        let metric = |kind: &str, field: &str, source: Value| json!({ "type": kind, field: source });
        let v2 = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": { "name": "a", "annotations": {} },
            "spec": {
                "maxReplicas": 5, "minReplicas": 1, "scaleTargetRef": { "kind": "Deployment", "name": "web" },
                "behavior": { "scaleDown": { "stabilizationWindowSeconds": 60, "policies": [{ "type": "Pods" }] } },
                "metrics": [
                    metric("Pods", "pods", json!({ "metric": { "name": "q" }, "target": { "type": "AverageValue", "averageValue": "5" } })),
                    metric("Object", "object", json!({
                        "describedObject": { "kind": "Service", "name": "s" }, "metric": { "name": "r" },
                        "target": { "type": "Value", "value": "1k" },
                    })),
                    metric("Resource", "resource", json!({ "name": "cpu", "target": { "type": "Utilization", "averageUtilization": 70 } })),
                ],
            },
            "status": { "currentReplicas": 1, "desiredReplicas": 2, "conditions": [{ "type": "AbleToScale", "status": "True" }] },
        });
        let v1 = to_v1(v2.clone());
        assert_eq!(v1["spec"]["targetCPUUtilizationPercentage"], 70);
        assert!(v1["metadata"]["annotations"][BEHAVIOR].as_str().unwrap().contains("ScaleDown"));
        assert_eq!(v1["spec"].get("metrics"), None);
        assert_eq!(to_v2(v1), v2);
    }
}
