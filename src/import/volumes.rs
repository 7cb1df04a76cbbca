//! Translates PersistentVolumes and their claims, and lists the volumes whose data must be copied.
//!
//! A volume on a network file system is mounted from the same server by both clusters. Any other volume becomes a
//! local volume with the same name, UID and binding.

mod action;
mod classes;
pub mod copy_pod;
mod placement;
#[cfg(test)]
mod tests;
mod volume;

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

pub use self::action::{CopyAction, ExistingData};
pub use self::volume::VolumeImport;
use self::volume::{annotate, annotation, pod_volumes, remove_annotations};
use crate::objects::{ClusterObjects, ImportContext, key_text, of_resource, of_resource_mut};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::cluster::restore::mapping::{NodeMapping, node_of};
use shoal_plan::storage::{PROVISIONED_BY, SELECTED_NODE, VOLUME_PROTECTION, local, moves, shared};

const CLAIM_PROVISIONERS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
/// A node's limit for the name of a volume's directory.
const MAX_NAME_BYTES: usize = 64;
const RECLAIM_POLICY: &str = "persistentVolumeReclaimPolicy";
const PORTABLE_FIELDS: [&str; 6] =
    ["accessModes", "capacity", "claimRef", "storageClassName", "volumeMode", RECLAIM_POLICY];

/// Translates the PersistentVolumes, PersistentVolumeClaims and StorageClasses among `objects`.
pub fn translate(
    context: &ImportContext<'_>,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) -> Vec<VolumeImport> {
    let keys: Vec<_> = of_resource(objects, "persistentvolumes").map(|(key, _)| key.clone()).collect();
    let mut volumes: Vec<_> = keys.iter().filter_map(|key| classify(context, key, objects, report)).collect();
    placement::place(context, &mut volumes, report);
    check_overlaps(&volumes, report);
    check_drivers(&volumes, objects, report);
    report_ownership_changes(context.source, &volumes, report);
    classes::translate(context, &volumes, objects, report);
    for volume in &mut volumes {
        if !volume.is_imported {
            report_conversion(volume, report);
        }
        convert_to_local(volume);
        objects.insert(volume.key(), volume.object.clone());
    }
    translate_claims(context, &volumes, objects, report);
    report_host_paths(objects, report);
    volumes
}

/// Explains how to import a claim without copying its volume.
pub fn manual_remedy(volume: &str) -> String {
    format!("create a PersistentVolume {volume} with the data in Shoal, and pass --skip persistentvolumes/{volume}")
}

/// Returns the volume if its data is copied. Otherwise it adapts the object, or removes it from `objects`.
fn classify(
    context: &ImportContext<'_>,
    key: &ObjectKey,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) -> Option<VolumeImport> {
    let volume = objects.remove(key)?;
    let claim = ObjectKey::new(
        id::PERSISTENT_VOLUME_CLAIMS,
        text(&volume, "/spec/claimRef/namespace"),
        text(&volume, "/spec/claimRef/name"),
    );
    let claim_uid = text(&volume, "/spec/claimRef/uid");
    let is_bound = objects.get(&claim).is_some_and(|claim| text(claim, "/metadata/uid") == claim_uid);
    let path = at(&volume, "/spec/hostPath/path").as_str().or(at(&volume, "/spec/local/path").as_str());
    let is_directory = matches!(text(&volume, "/spec/hostPath/type"), "" | "Directory" | "DirectoryOrCreate");
    if shared::is_shared(&volume) {
        report.translated(key, "the data stays on its server; the reclaim policy in Shoal is Retain");
        if text(&volume, "/spec/persistentVolumeReclaimPolicy") != "Retain" {
            report.warning(key, "deleting the claim on the source deletes the shared data; set Retain there first");
        }
    } else if let Some(path) = path.filter(|_| claim_uid.is_empty() || !is_directory) {
        let reason = if is_directory { "the volume is not bound" } else { "it is not a directory" };
        report.warning(key, format!("{path} is not copied because {reason}; it must exist on Shoal's node"));
    } else if !is_bound {
        report.left_out(key, "no imported PersistentVolumeClaim is bound to it");
        report.warning(key, "the volume has no imported claim, so its data stays only on the source");
        return None;
    } else if text(&volume, "/spec/volumeMode") == "Block" {
        report.decision(key, format!("block volumes are not copied; {}", manual_remedy(&key.name)));
    } else if key.name.contains('.') || key.name.len() > MAX_NAME_BYTES {
        let problem = format!("a local volume's name has no dot and at most {MAX_NAME_BYTES} characters");
        report.decision(key, format!("{problem}; {}", manual_remedy(&key.name)));
    } else {
        let uid = at(&volume, "/metadata/uid");
        return Some(VolumeImport {
            name: key.name.to_string(),
            claim,
            node: String::new(),
            source_node: None,
            // The path of a `local` volume can be a device, which the kubelet mounts.
            directory: path
                .filter(|path| !path.starts_with("/dev/") || path.starts_with("/dev/shm/"))
                .map(str::to_owned),
            is_same_machine: false,
            is_imported: context.target.get(key).is_some_and(|current| at(current, "/metadata/uid") == uid),
            object: volume,
        });
    }
    objects.insert(key.clone(), retain_in_place(context, volume));
    None
}

/// Keeps the volume's source, and prevents Shoal from deleting data that the old cluster also refers to.
fn retain_in_place(context: &ImportContext<'_>, volume: Value) -> Value {
    let mapping = NodeMapping { renamed: context.options.node_map.clone(), ..NodeMapping::default() };
    let mut volume = mapping.adapt(&volume, None).unwrap_or(volume);
    if let Some(spec) = volume.get_mut("spec") {
        set(spec, RECLAIM_POLICY, "Retain");
    }
    volume
}

/// Separate copies would end the sharing of a directory without any error.
fn check_overlaps(volumes: &[VolumeImport], report: &mut ImportReport) {
    let is_static =
        |volume: &&VolumeImport| !volume.is_imported && annotation(&volume.object, PROVISIONED_BY).is_empty();
    for volume in volumes.iter().filter(is_static) {
        let Some(directory) = &volume.directory else { continue };
        let overlaps =
            |other: &String| Path::new(other).starts_with(directory) || Path::new(directory).starts_with(other);
        let mut neighbours =
            volumes.iter().filter(|other| other.name != volume.name && other.source_node == volume.source_node);
        if let Some(other) = neighbours.find(|other| other.directory.as_ref().is_some_and(overlaps)) {
            let problem = format!("it shares {directory} with volume {}, but copies would be separate", other.name);
            report.decision(&volume.key(), format!("{problem}; {}", manual_remedy(&volume.name)));
        }
    }
}

/// A driver must run on the source until its volumes are copied, and a second instance could damage its disks.
fn check_drivers(volumes: &[VolumeImport], objects: &ClusterObjects, report: &mut ImportReport) {
    let drivers = volumes.iter().filter_map(|volume| at(&volume.object, "/spec/csi/driver").as_str());
    let drivers: BTreeSet<&str> = drivers.collect_tree();
    for (key, daemon_set) in of_resource(objects, "daemonsets.apps") {
        let mut components = host_paths(daemon_set).into_iter().flat_map(|path| path.split('/'));
        let Some(driver) = components.find(|component| drivers.contains(component)) else { continue };
        let skipped =
            if &*key.namespace == "kube-system" { key_text(key) } else { format!("namespaces/{}", key.namespace) };
        report.decision(
            key,
            format!("local volumes replace the driver {driver}, which must stay on the source; pass --skip {skipped}"),
        );
    }
}

/// The kubelet ignores `fsGroup` for hostPath volumes, which older releases of k3s provision.
fn report_ownership_changes(source: &ClusterObjects, volumes: &[VolumeImport], report: &mut ImportReport) {
    for volume in
        volumes.iter().filter(|volume| !volume.is_imported && at(&volume.object, "/spec/hostPath").is_object())
    {
        let is_claim = |mounted: &Value| text(mounted, "/persistentVolumeClaim/claimName") == &*volume.claim.name;
        let group = of_resource(source, "pods")
            .filter(|(key, pod)| key.namespace == volume.claim.namespace && pod_volumes(pod).iter().any(is_claim))
            .find_map(|(_, pod)| at(pod, "/spec/securityContext/fsGroup").as_u64());
        if let Some(group) = group {
            let message = format!("fsGroup had no effect on the source; in Shoal, group {group} can write the files");
            report.warning(&volume.key(), message);
        }
    }
}

fn report_conversion(volume: &VolumeImport, report: &mut ImportReport) {
    let VolumeImport { claim, node, object, .. } = volume;
    let key = volume.key();
    report.translated(
        &key,
        format!("becomes a local volume on node {node} with the data of {}/{}", claim.namespace, claim.name),
    );
    if volume.has_access_mode("ReadWriteMany") || volume.has_access_mode("ReadOnlyMany") {
        report.warning(&key, format!("pods can still share the volume, but all of them run on node {node}"));
    }
    if annotation(object, PROVISIONED_BY).is_empty() {
        report.warning(
            &key,
            "its old manifest can no longer be applied, because the source of a PersistentVolume is immutable",
        );
    }
}

fn convert_to_local(volume: &mut VolumeImport) {
    let object = &mut volume.object;
    // Data that was never limited can exceed the capacity, and a quota would then reject it.
    let was_limited =
        node_of(object).is_some() && matches!(text(object, "/spec/csi/volumeAttributes/enforce"), "quota" | "loop");
    let attributes = json!({ local::ENFORCE: if was_limited { "auto" } else { "none" } });
    // Without a provisioner, the policy Delete had no effect on the source.
    let is_deletable = text(object, "/spec/persistentVolumeReclaimPolicy") == "Delete"
        && !annotation(object, PROVISIONED_BY).is_empty();
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        spec.retain(|name, _| PORTABLE_FIELDS.contains(&name.as_str()));
        spec.insert(RECLAIM_POLICY.into(), if is_deletable { "Delete" } else { "Retain" }.into());
        let csi = json!({ "driver": local::PROVISIONER, "volumeHandle": volume.name, "volumeAttributes": attributes });
        spec.insert("csi".into(), csi);
    }
    moves::relocate(object, &volume.node);
    remove_annotations(object, &moves::ANNOTATIONS);
    remove_annotations(
        object,
        &[local::SOURCE, "local.path.provisioner/selected-node", "pv.kubernetes.io/migrated-to"],
    );
    annotate(object, PROVISIONED_BY, local::PROVISIONER);
    // In this state, a node never creates an empty directory in place of the data.
    annotate(object, local::STATE, local::PROVISIONED);
    if let Some(metadata) = object.get_mut("metadata") {
        // The old provisioner and attacher are not there to remove their finalizers.
        set(metadata, "finalizers", json!([VOLUME_PROTECTION]));
    }
    set(object, "status", json!({ "phase": "Bound" }));
}

fn translate_claims(
    context: &ImportContext<'_>,
    volumes: &[VolumeImport],
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) {
    let copied: BTreeSet<&ObjectKey> = volumes.iter().map(|volume| &volume.claim).collect_tree();
    let imported: BTreeSet<ObjectKey> =
        of_resource(objects, "persistentvolumes").map(|(key, _)| key.clone()).collect_tree();
    for (key, claim) in of_resource_mut(objects, "persistentvolumeclaims") {
        let volume = ObjectKey::new(id::PERSISTENT_VOLUMES, "", text(claim, "/spec/volumeName"));
        remove_annotations(claim, &[SELECTED_NODE]);
        if copied.contains(key) || volume.name.is_empty() {
            remove_annotations(claim, &CLAIM_PROVISIONERS);
            remove_annotations(claim, &["volume.kubernetes.io/storage-resizer", "pv.kubernetes.io/migrated-to"]);
        } else if text(claim, "/status/phase") == "Bound"
            && !imported.contains(&volume)
            && !context.target.contains_key(&volume)
        {
            let remedy = format!("create it in Shoal, or pass --skip for {} and its workloads", key_text(key));
            report.decision(key, format!("its PersistentVolume {} is not imported; {remedy}", volume.name));
        }
    }
}

fn report_host_paths(objects: &ClusterObjects, report: &mut ImportReport) {
    for (key, object) in objects {
        let paths = host_paths(object);
        let is_workload = |owner: &Value| matches!(text(owner, "/apiVersion"), "apps/v1" | "batch/v1");
        if !paths.is_empty() && !list(object, "/metadata/ownerReferences").iter().any(is_workload) {
            report.warning(key, format!("hostPath volumes are not copied: {}", paths.join(", ")));
        }
    }
}

fn host_paths(workload: &Value) -> Vec<&str> {
    pod_volumes(workload).iter().filter_map(|volume| at(volume, "/hostPath/path").as_str()).collect()
}
