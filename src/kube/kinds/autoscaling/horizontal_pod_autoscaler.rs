//! HorizontalPodAutoscaler: as many pods as there is work for.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use serde_json::{Value, json};

use super::{CPU_PERCENT, SOURCES};
use crate::default::{existing, part, put};
use crate::json::{at, list, number, text};
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::NONE;
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::{amounts, metrics};

/// Most metrics that a cell shows before it only counts.
const SHOWN_MAX: usize = 2;
const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Reference", "The scale target."),
    Column::text("Targets", "The current and target value of each metric."),
    Column::text("MinPods", "The minimum number of replicas."),
    Column::text("MaxPods", "The maximum number of replicas."),
    Column::text("Replicas", "The current number of replicas."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        status: Some(|| json!({ "desiredReplicas": 0 })),
        counted: &["spec"],
        validate: metrics::autoscaler,
        status_change,
        ..Plain::RULES
    };
    Resource {
        short_names: vec!["hpa"],
        categories: vec!["all"],
        subresources: vec![Subresource::status("HorizontalPodAutoscaler")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<HorizontalPodAutoscaler>(Strategy::PLAIN, rules)
    }
}

fn defaults(autoscaler: &mut Fields) {
    if let Some(status) = part(autoscaler, "status") {
        put(status, "desiredReplicas", 0);
    }
    let Some(spec) = part(autoscaler, "spec") else { return };
    put(spec, "minReplicas", 1);
    if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        let target = json!({ "type": "Utilization", "averageUtilization": CPU_PERCENT });
        spec.insert("metrics".into(), json!([{ "type": "Resource", "resource": { "name": "cpu", "target": target } }]));
    }
    let Some(behavior) = existing(spec, "behavior") else { return };
    let percent = json!({ "type": "Percent", "value": 100, "periodSeconds": 15 });
    if let Some(up) = part(behavior, "scaleUp") {
        put(up, "stabilizationWindowSeconds", 0);
        put(up, "selectPolicy", "Max");
        put(up, "policies", json!([{ "type": "Pods", "value": 4, "periodSeconds": 15 }, percent]));
    }
    if let Some(down) = part(behavior, "scaleDown") {
        put(down, "selectPolicy", "Max");
        put(down, "policies", json!([percent]));
    }
}

fn status_change(_old: &Field, new: &Field, found: &mut Causes) {
    amounts::counters(&new.get("status"), &["currentReplicas", "desiredReplicas"], &[], found);
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let reference = [text(object, "/spec/scaleTargetRef/kind"), text(object, "/spec/scaleTargetRef/name")];
    let least = object.pointer("/spec/minReplicas").map_or("<unset>".to_owned(), Value::to_string);
    vec![
        shown.name().into(),
        reference.join("/").into(),
        targets(object).into(),
        least.into(),
        number(object, "/spec/maxReplicas").into(),
        number(object, "/status/currentReplicas").into(),
        shown.age().into(),
    ]
}

fn targets(autoscaler: &Value) -> String {
    let (wanted, measured) = (list(autoscaler, "/spec/metrics"), list(autoscaler, "/status/currentMetrics"));
    let each = wanted.iter().enumerate().map(|(at, metric)| target(metric, measured.get(at).unwrap_or(&Value::Null)));
    let shown: Vec<String> = each.take(SHOWN_MAX).collect();
    match wanted.len() {
        0 => NONE.to_owned(),
        all if all > SHOWN_MAX => format!("{} + {} more...", shown.join(", "), all - SHOWN_MAX),
        _ => shown.join(", "),
    }
}

/// `cpu: 10%/80%`, `3/5 (avg)`.
fn target(metric: &Value, measured: &Value) -> String {
    let Some((field, kind)) = SOURCES.iter().find(|(_, kind)| text(metric, "/type") == *kind) else {
        return "<unknown type>".to_owned();
    };
    let is_resource = kind.ends_with("Resource");
    let aimed = at(metric, &format!("/{field}/target"));
    let is_average = aimed.get("averageValue").is_some();
    let (amount, unit) = match (is_average, is_resource) {
        (true, _) => ("averageValue", ""),
        (false, true) => ("averageUtilization", "%"),
        (false, false) => ("value", ""),
    };
    let shown = |value: &Value, missing: &str| match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => format!("{number}{unit}"),
        _ => missing.to_owned(),
    };
    let name = if is_resource { format!("{}: ", text(metric, &format!("/{field}/name"))) } else { String::new() };
    let now = shown(at(measured, &format!("/{field}/current/{amount}")), "<unknown>");
    let mark = if is_average && matches!(*kind, "Object" | "External") { " (avg)" } else { "" };
    format!("{name}{now}/{}{mark}", shown(at(aimed, &format!("/{amount}")), "<auto>"))
}
