//! Runs a diagnosis on objects that a test writes as JSON.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::application::diagnose;
use crate::facts::DiagnosisInput;
use crate::kinds;
use crate::traffic::Traffic;
use crate::wire::{Diagnosis, DiagnosisRequest};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, Timestamp};
use shoal_plan::Snapshot;
use shoal_plan::explain::PlacementReport;

pub(crate) const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

pub(crate) fn ago(seconds: i64) -> String {
    Timestamp(NOW.0 - seconds * 1_000_000).rfc3339()
}

/// By default, an object is in the namespace `default`, has the UID `Kind/name`, and is an hour old.
pub(crate) fn object(source: &Value) -> Arc<Object> {
    let (kind, name) = (text(source, "/kind"), text(source, "/metadata/name"));
    let (resource, _) = kinds::all().find(|(_, known)| *known == kind).unwrap();
    let is_cluster_scoped = kind.ends_with("Class") || matches!(kind, "Node" | "Namespace" | "PersistentVolume");
    let namespace = if is_cluster_scoped { "" } else { "default" };
    let mut body = source.clone();
    body["metadata"] =
        json!({ "namespace": namespace, "uid": format!("{kind}/{name}"), "creationTimestamp": ago(3600) });
    body["metadata"].as_object_mut().unwrap().extend(source["metadata"].as_object().unwrap().clone());
    let key = ObjectKey::new(resource, text(&body, "/metadata/namespace"), name);
    Arc::new(Object::new(key, Revision(1), body.to_string().into()).unwrap())
}

pub(crate) fn run(
    objects: &[Value],
    traffic: &Traffic,
    hidden: &[ResourceId],
    request: &DiagnosisRequest,
) -> Diagnosis {
    let (events, others): (Vec<_>, Vec<_>) = objects.iter().map(object).partition(|one| one.key.is(id::EVENTS));
    let mut snapshot = Snapshot::default();
    others.into_iter().for_each(|one| snapshot.put(one));
    let shortage = "Insufficient cpu: the pod requests 500, and the nodes that lack it have at most 2 free";
    let input = DiagnosisInput {
        snapshot: &snapshot,
        events: &events,
        read_secret: &|key| snapshot.get(key).cloned(),
        traffic,
        now: NOW,
        can_read: &|resource, _| !hidden.contains(&resource),
        explain_placement: &|_| Some(PlacementReport { shortages: vec![shortage.into()], ..Default::default() }),
    };
    diagnose(&input, request).unwrap()
}
