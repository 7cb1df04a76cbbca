//! The subresources `scale` and `binding`. Request admission sees their own objects, `Scale` and `Binding`.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::Registry;
use crate::apply::identify;
use crate::barrier::{Evaluated, linearized};
use crate::body_type::check_subresource;
use crate::caller::Caller;
use crate::errors::parse;
use crate::options::{PatchKind, Preconditions, WriteOptions};
use crate::outcome::Written;
use crate::target::{ResourceRef, row};
use crate::write::change::{Change, invalid_patch};
use crate::write::scale::{scale_of, set_preconditions, set_replicas};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_kube::{patch, strategy};
use shoal_world::pool;

impl Registry {
    /// The `Scale` of a workload.
    pub async fn scale(&self, place: &ResourceRef<'_>) -> Result<Value, Status> {
        let (record, _) = self.get(place, None).await?;
        let workload = pool::run(record.value.len(), self.conversions.read(place.resource, &record)).await?;
        Ok(scale_of(place.resource, &workload))
    }

    /// Replaces a workload's `Scale` and returns the new one.
    pub async fn update_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let warnings = check_body(place, "scale", body, options)?;
        place.check_name(body)?;
        let replace = |old: &Value| Ok((scaled(place, old, body), warnings.clone()));
        self.put_scale(caller, place, Change::With(&replace), options).await
    }

    /// Patches a workload's `Scale` and returns the new one.
    pub async fn patch_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        kind: PatchKind,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let patch = |old: &Value| {
            let current = scale_of(place.resource, old);
            let scale = patch::apply(kind, "io.k8s.api.autoscaling.v1.Scale", &current, body)?;
            let warnings =
                check_body(place, "scale", &scale, options).map_err(|status| invalid_patch(body, &status))?;
            place.check_name(&scale)?;
            Ok((scaled(place, old, &scale), warnings))
        };
        self.put_scale(caller, place, Change::With(&patch), options).await
    }

    /// Applies a `Scale`: its manager comes to own the workload's replicas.
    pub async fn apply_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut scale: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let mut warnings = check_body(place, "scale", &scale, options)?;
        identify(place, &mut scale)?;
        let mut written = self.put_scale(caller, place, Change::ApplyScale(&scale), options).await?;
        written.warnings.append(&mut warnings);
        Ok(written)
    }

    async fn put_scale(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        change: Change<'_>,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let target = ResourceRef { subresource: Some("scale"), ..*place };
        let written = self.pipeline(caller, target).put(change, options).await?;
        let workload = pool::run(written.value.len(), async { parse(&written.value) }).await?;
        Ok(Written { value: Bytes::from(scale_of(place.resource, &workload).to_string()), ..written })
    }

    /// Binds a pod to the node in `body.target`. `place` is the pod, or the resource `bindings` with the pod's name.
    pub async fn bind(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let pod = ResourceRef { resource: row(id::PODS)?, subresource: Some("binding"), ..*place };
        let mut warnings = check_body(&pod, "binding", body, options)?;
        check_binding(&pod, body)?;
        let request = self.pipeline(caller, if place.resource.id == id::BINDINGS { *place } else { pod });
        let admit = || async {
            let mut binding = body.clone();
            let warnings = request.admit_unstored(&mut binding, Some(options)).await?;
            Ok(Evaluated::Decided((binding, warnings)))
        };
        let (binding, plugin_warnings) = Box::pin(linearized(&self.store, caller, &pod, false, admit)).await?;
        check_binding(&pod, &binding)?;
        warnings.extend(plugin_warnings);

        let now = self.world.clock.now().rfc3339();
        let assign = |old: &Value| Ok((bound(&pod, old, &binding, &now)?, Vec::new()));
        let written = self.pipeline(caller, pod).inner().put(Change::With(&assign), options).await?;
        Ok(Written { warnings, ..written })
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

/// The next version of a workload, with the replicas and preconditions of `scale`.
fn scaled(place: &ResourceRef<'_>, old: &Value, scale: &Value) -> Value {
    let mut new = old.clone();
    set_preconditions(&mut new, scale);
    set_replicas(place.resource, &mut new, scale);
    new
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
    place.check_preconditions(old, &Preconditions { uid, resource_version })?;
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
