//! Subresources that are more than a part of the object: scale and binding.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use bytes::Bytes;
use serde_json::{Value, json};

use super::apply::identify;
use super::delete::check_preconditions;
use super::update::{Modification, check_name, misfit};
use super::{Caller, Registry, ResourceRef, Written, parse};
use crate::body_type::check_subresource;
use crate::options::{PatchKind, Preconditions, WriteOptions};
use shoal_kube::json::text;
use shoal_kube::kinds::ScalePaths;
use shoal_kube::resource::Resource;
use shoal_kube::status::{Cause, Status};
use shoal_kube::{patch, strategy};

/// What makes the next `Scale` of the one that is.
type Rescale<'a> = &'a (dyn Fn(&Value) -> Result<(Value, Vec<String>), Status> + Sync);

impl Registry {
    /// The `Scale` of a workload.
    pub async fn scale(&self, place: &ResourceRef<'_>) -> Result<Value, Status> {
        let (record, _) = self.get(place, None).await?;
        Ok(scale_of(place.resource, &parse(&record.value)?))
    }

    /// Replaces a workload's scale; what is written is the new one.
    pub async fn update_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let warnings = check_body(place, "scale", body, options)?;
        check_name(place, body)?;
        self.rescale(caller, place, options, &|_| Ok((body.clone(), warnings.clone()))).await
    }

    /// Patches a workload's scale; what is written is the new one.
    pub async fn patch_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        kind: PatchKind,
        asked: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let patched = |old: &Value| {
            let current = scale_of(place.resource, old);
            let scale = patch::apply(kind, "io.k8s.api.autoscaling.v1.Scale", &current, asked)?;
            let warnings = check_body(place, "scale", &scale, options).map_err(|status| misfit(asked, &status))?;
            check_name(place, &scale)?;
            Ok((scale, warnings))
        };
        self.rescale(caller, place, options, &patched).await
    }

    /// Applies a `Scale`: its manager comes to manage the workload's replicas.
    pub async fn apply_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut scale: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let warnings = check_body(place, "scale", &scale, options)?;
        identify(place, &mut scale)?;
        let mut config = json!({ "metadata": {} });
        if scale.pointer("/spec/replicas").is_some_and(Value::is_number) {
            config = scaled(place, &config, &scale)?;
        }
        if let Some(preconditions) = config["metadata"].as_object_mut() {
            preconditions.retain(|_, said| *said != "");
        }
        let written = self.change_scale(caller, place, options, &Modification::Apply(&config)).await?;
        Ok(Written { warnings, ..written })
    }

    async fn rescale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        options: &WriteOptions,
        make: Rescale<'_>,
    ) -> Result<Written, Status> {
        let change = |old: &Value| {
            let (scale, warnings) = make(old)?;
            Ok((scaled(place, old, &scale)?, warnings))
        };
        self.change_scale(caller, place, options, &Modification::With(&change)).await
    }

    async fn change_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        options: &WriteOptions,
        change: &Modification<'_>,
    ) -> Result<Written, Status> {
        let object = ResourceRef { subresource: None, ..*place };
        let options = WriteOptions { part: Some("scale"), ..options.clone() };
        let written = self.change(caller, &object, change, &options).await?;
        let scale = scale_of(place.resource, &parse(&written.value)?);
        Ok(Written { value: Bytes::from(scale.to_string()), ..written })
    }

    /// Binds a pod to the node in `body.target`.
    pub async fn bind(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let warnings = check_body(place, "binding", body, options)?;
        check_binding(place, body)?;
        let now = self.world.clock.now().rfc3339();
        let change = |old: &Value| Ok((bound(place, old, body, &now)?, warnings.clone()));
        let binding = ResourceRef { subresource: Some("binding"), ..*place };
        self.change(caller, &binding, &Modification::With(&change), options).await
    }
}

/// Checks the body of one of the place's subresources, by whatever path it came.
pub(super) fn check_body(
    place: &ResourceRef<'_>,
    name: &str,
    body: &Value,
    options: &WriteOptions,
) -> Result<Vec<String>, Status> {
    let row = place.resource.subresource(name).ok_or_else(Status::no_such_path)?;
    check_subresource(place.resource, row, body, options.field_validation, &options.duplicates)
}

fn scale_of(resource: &Resource, object: &Value) -> Value {
    let metadata = object.get("metadata").cloned().unwrap_or_default();
    let kept = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];
    let metadata: serde_json::Map<String, Value> =
        kept.iter().filter_map(|name| Some(((*name).to_owned(), metadata.get(*name)?.clone()))).collect();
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

fn scaled(place: &ResourceRef<'_>, old: &Value, scale: &Value) -> Result<Value, Status> {
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(0);
    if replicas < 0 {
        let cause = Cause::invalid("spec.replicas", &replicas.into(), "must be greater than or equal to 0");
        return Err(Status::invalid("autoscaling", "Scale", place.name, vec![cause]));
    }
    let mut new = old.clone();
    if let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in ["resourceVersion", "uid"] {
            let said = scale.pointer(&format!("/metadata/{field}")).and_then(Value::as_str).unwrap_or_default();
            metadata.insert(field.to_owned(), said.into());
        }
    }
    set(&mut new, &scale_paths(place.resource).replicas, replicas.into());
    Ok(new)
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

fn check_binding(place: &ResourceRef<'_>, binding: &Value) -> Result<(), Status> {
    if text(binding, "/metadata/name") != place.name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let mut causes = Vec::new();
    let kind = text(binding, "/target/kind");
    if !matches!(kind, "" | "Node") {
        causes.push(Cause::not_supported("target.kind", &kind.into(), &["Node", "<empty>"]));
    }
    if text(binding, "/target/name").is_empty() {
        causes.push(Cause::required("target.name", ""));
    }
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("", "Binding", place.name, causes)) }
}

fn bound(place: &ResourceRef<'_>, old: &Value, binding: &Value, now: &str) -> Result<Value, Status> {
    let said = |pointer: &str| Some(text(binding, pointer)).filter(|text| !text.is_empty()).map(str::to_owned);
    let (uid, resource_version) = (said("/metadata/uid"), said("/metadata/resourceVersion"));
    check_preconditions(place, old, &Preconditions { uid, resource_version })?;
    let refuse = |why: String| Err(Status::conflict("", "pods/binding", place.name, &why));
    if old.pointer("/metadata/deletionTimestamp").is_some() {
        return refuse(format!("pod {} is being deleted, cannot be assigned to a host", place.name));
    }
    let current = text(old, "/spec/nodeName");
    if !current.is_empty() {
        return refuse(format!("pod {} is already assigned to node {current:?}", place.name));
    }
    if old.pointer("/spec/schedulingGates").and_then(Value::as_array).is_some_and(|gates| !gates.is_empty()) {
        return refuse(format!("pod {} has non-empty .spec.schedulingGates", place.name));
    }
    let mut new = old.clone();
    if let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) {
        spec.insert("nodeName".into(), text(binding, "/target/name").into());
    }
    if let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) {
        status.remove("nominatedNodeName");
    }
    for field in ["annotations", "labels"] {
        overwrite(&mut new, field, binding.pointer(&format!("/metadata/{field}")));
    }
    strategy::set_condition(&mut new, json!({ "type": "PodScheduled", "status": "True" }), now);
    Ok(new)
}

/// Gives the pod what its binding says of its annotations or labels.
fn overwrite(pod: &mut Value, field: &str, entries: Option<&Value>) {
    let Some(entries) = entries.and_then(Value::as_object).filter(|entries| !entries.is_empty()) else { return };
    let Some(metadata) = pod.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    if let Some(have) = metadata.entry(field).or_insert_with(|| json!({})).as_object_mut() {
        have.extend(entries.clone());
    }
}
