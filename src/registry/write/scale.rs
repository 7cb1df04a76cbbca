//! Maps between a workload and its `Scale`.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use serde_json::{Value, json};

use shoal_kube::json::{self, text};
use shoal_kube::kinds::ScalePaths;
use shoal_kube::resource::Resource;
use shoal_kube::status::{Cause, Status};
use shoal_model::CollectTree as _;

/// The `Scale` of a workload.
pub(crate) fn scale_of(resource: &Resource, object: &Value) -> Value {
    let metadata = json::at(object, "/metadata");
    let kept = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];
    let metadata: serde_json::Map<String, Value> =
        kept.iter().filter_map(|name| Some(((*name).to_owned(), metadata.get(*name)?.clone()))).collect_tree();
    let replicas = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let paths = scale_paths(resource);
    let selector = match (resource.custom(), &paths.selector) {
        (Some(_), Some(pointer)) => text(object, pointer).to_owned(),
        (Some(_), None) => String::new(),
        (None, _) => selector_text(resource, object),
    };
    let mut status = json!({ "replicas": replicas(&paths.observed) });
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": { "replicas": replicas(&paths.replicas) }, "status": status,
    })
}

fn selector_text(resource: &Resource, object: &Value) -> String {
    let plain = resource.id.group.is_empty();
    let labels = object.pointer(if plain { "/spec/selector" } else { "/spec/selector/matchLabels" });
    let pairs = labels.and_then(Value::as_object).into_iter().flatten();
    let mut terms: Vec<String> =
        pairs.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default())).collect();
    let expressions = object.pointer("/spec/selector/matchExpressions").and_then(Value::as_array);
    terms.extend(expressions.into_iter().flatten().map(expression_text));
    terms.join(",")
}

fn expression_text(expression: &Value) -> String {
    let values: Vec<&str> =
        expression.get("values").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect();
    let (key, values) = (text(expression, "/key"), values.join(","));
    match text(expression, "/operator") {
        "In" => format!("{key} in ({values})"),
        "NotIn" => format!("{key} notin ({values})"),
        "DoesNotExist" => format!("!{key}"),
        _ => key.to_owned(),
    }
}

fn replicas(scale: &Value) -> i64 {
    json::number(scale, "/spec/replicas")
}

/// Copies the replicas of `scale` to its workload.
pub(crate) fn set_replicas(resource: &Resource, workload: &mut Value, scale: &Value) {
    set(workload, &scale_paths(resource).replicas, replicas(scale).into());
}

/// Copies the `uid` and `resourceVersion` that `scale` requires, if any, to its workload.
pub(crate) fn set_preconditions(workload: &mut Value, scale: &Value) {
    for pointer in ["/metadata/resourceVersion", "/metadata/uid"] {
        let required = text(scale, pointer);
        if !matches!(required, "" | "0") {
            set(workload, pointer, required.into());
        }
    }
}

/// Rejects a `Scale` with negative replicas.
pub(crate) fn validate(name: &str, scale: &Value) -> Result<(), Status> {
    let replicas = replicas(scale);
    if replicas >= 0 {
        return Ok(());
    }
    let cause = Cause::invalid("spec.replicas", &replicas.into(), "must be greater than or equal to 0");
    Err(Status::invalid("autoscaling", "Scale", name, vec![cause]))
}

/// Where a resource has the numbers of a `Scale`.
fn scale_paths(resource: &Resource) -> ScalePaths {
    let own = resource.custom().and_then(|custom| custom.scale.clone());
    own.unwrap_or_else(|| ScalePaths {
        replicas: "/spec/replicas".into(),
        observed: "/status/replicas".into(),
        selector: None,
    })
}

/// Sets the field at a pointer, with the objects on the way to it.
fn set(object: &mut Value, pointer: &str, to: Value) {
    let mut names = pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~"));
    let place = names.try_fold(object, |at, name| {
        if at.is_null() {
            *at = json!({});
        }
        at.as_object_mut().map(|fields| fields.entry(name).or_insert(Value::Null))
    });
    if let Some(place) = place {
        *place = to;
    }
}
