//! The voter's side of the manifests directory: applies one object, and stores and reads the nodes' reports.

use serde_json::Value;

use crate::cluster::cluster_config::{ClusterConfig, Entries};
use crate::cluster::replica_writes::{is_replica, read_entries};
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::json::text;
use shoal_kube::resource::{Verb, id};
use shoal_kube::status::Status;
use shoal_plan::cluster::manifests::{CONFIG_MAP, FIELD_MANAGER, ManifestReport, ManifestStatus, unknown_kind};
use shoal_registry::identity::{Identity, MASTERS};
use shoal_registry::options::WriteOptions;
use shoal_registry::{Caller, Registry, ResourceRef};
use shoal_store::Store;

/// The user that admission sees.
const USER: &str = "system:shoal:manifests";

/// Applies an object with server-side apply, taking over conflicting fields. Returns the API's warnings.
pub(in crate::cluster) async fn apply_object(registry: &Registry, json: &[u8]) -> Result<Vec<String>, Status> {
    let mut object = decode::decode(json, Format::Json, Limits::REQUEST)?.value;
    let catalog = registry.catalog();
    let resource = catalog.by_kind(text(&object, "/apiVersion"), text(&object, "/kind"));
    let resource = resource.ok_or_else(|| Status::bad_request(unknown_kind(&object)))?;
    if !resource.verbs.contains(&Verb::Patch) {
        return Err(Status::bad_request(format!("a {} cannot be applied", resource.kind)));
    }
    let name = text(&object, "/metadata/name").to_owned();
    if name.is_empty() {
        return Err(Status::bad_request("metadata.name is missing; generateName cannot be used with apply"));
    }
    let namespace = match text(&object, "/metadata/namespace") {
        _ if !resource.namespaced => String::new(),
        "" => "default".to_owned(),
        namespace => namespace.to_owned(),
    };
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        // A manifest that was exported from a cluster has that cluster's values here.
        metadata.retain(|field, _| !["managedFields", "resourceVersion", "uid", "namespace"].contains(&field.as_str()));
    }
    let caller = Caller { pauses_for_restore: true, ..Caller::new(Identity::new(USER, &[MASTERS]), 0) };
    let options = WriteOptions { field_manager: FIELD_MANAGER.into(), force: true, ..WriteOptions::default() };
    let target = ResourceRef::object(resource, &namespace, &name);
    let record = registry.audit_write(&caller, "patch", &target);
    record.set_request_body(&object);
    let caller = Caller { audit: record.annotations(), ..caller };
    let written = registry.apply(&caller, &target, object, &options).await;
    record.set_result(if written.as_ref().is_ok_and(|written| written.created) { 201 } else { 200 }, &written);
    Ok(written?.warnings)
}

/// Replaces the report of `node`, and drops the reports of nodes that no longer hold a replica.
pub(in crate::cluster) async fn store_report(
    config: &ClusterConfig,
    store: &Store,
    node: &str,
    report: ManifestReport,
) -> Result<(), Status> {
    let is_empty = report.is_empty();
    let entry = serde_json::to_string(&report.bounded()).map_err(|error| Status::internal(error.to_string()))?;
    let update = |entries: Option<&Entries>| {
        let mut entries = entries.cloned().unwrap_or_default();
        entries.retain(|other, _| other != node && is_replica(store, other));
        entries.extend((!is_empty).then(|| (node.to_owned(), entry.clone())));
        Ok(entries)
    };
    config.change(id::CONFIG_MAPS, CONFIG_MAP, update).await
}

/// The stored report of `node`.
pub(super) fn stored_report(store: &Store, node: &str) -> Option<ManifestReport> {
    serde_json::from_str(read_entries(store, CONFIG_MAP).get(node)?).ok()
}

/// The reports of all replicas, for the status response.
pub(in crate::cluster) fn status(store: &Store) -> Option<ManifestStatus> {
    ManifestStatus::of(read_entries(store, CONFIG_MAP).iter().filter(|(node, _)| is_replica(store, node)))
}
