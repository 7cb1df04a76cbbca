//! Restricts each annotation of a volume move to its one writer.
//!
//! Validation lets the node of a local PersistentVolume change only together with the record of the move, so this
//! plugin also decides who can change that node: the volume controller alone.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_plan::storage::moves::{ANNOTATIONS, ActiveMove, CONTROLLER, RECORD, REQUEST, SOURCE_REPORT, TARGET_REPORT};
use shoal_plan::write::set_at;
use shoal_store::level;

/// The admission plugin.
pub struct VolumeMoveRestriction;

#[async_trait]
impl Admission for VolumeMoveRestriction {
    fn name(&self) -> &'static str {
        "VolumeMoveRestriction"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == id::PERSISTENT_VOLUMES
            && matches!(request.operation, Operation::Create | Operation::Update)
            && &*request.identity.user != CONTROLLER
    }

    /// A copy of a PersistentVolume has no part in the move of the original, and a replacement from a manifest keeps it.
    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        volume: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if let Some(old) = request.old {
            for name in [RECORD, SOURCE_REPORT, TARGET_REPORT] {
                if let (Some(value), None) = (annotation(old, name), annotation(volume, name)) {
                    set_at(volume, &["metadata", "annotations", name], value.clone());
                }
            }
        } else if let Some(all) = volume.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            all.retain(|name, _| !ANNOTATIONS.contains(&name.as_str()));
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, volume: &Value) -> Result<(), Status> {
        let old = request.old.unwrap_or(&Value::Null);
        let is_changed = |name: &str| annotation(old, name) != annotation(volume, name);
        let own = request.identity.node_name().and_then(|node| report_of(node, old));
        let mut protected = [RECORD, SOURCE_REPORT, TARGET_REPORT].into_iter();
        if let Some(name) = protected.find(|name| is_changed(name) && own != Some(*name)) {
            let why = format!("the annotation {name} is managed by the cluster; use `shoal volume move` or `cancel`");
            return Err(request.forbidden(volume, &why));
        }
        // An older volume controller would ignore the request, and an older scheduler would not hold the pods.
        if is_changed(REQUEST) && annotation(volume, REQUEST).is_some() && request.store.level() < level::PROCEDURES {
            let message = format!(
                "failed to request the move: it needs feature level {}; upgrade all nodes and finalize the upgrade",
                level::PROCEDURES
            );
            return Err(Status::new(Reason::Forbidden, message));
        }
        Ok(())
    }
}

/// The annotation in which `node` reports its part in the current move of `volume`.
pub(super) fn report_of(node: &str, volume: &Value) -> Option<&'static str> {
    let active = ActiveMove::of_json(volume)?;
    (active.source == node).then_some(SOURCE_REPORT).or((active.target == node).then_some(TARGET_REPORT))
}

fn annotation<'v>(volume: &'v Value, name: &str) -> Option<&'v Value> {
    at(volume, "/metadata/annotations").get(name)
}
