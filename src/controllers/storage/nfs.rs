//! The volume controller's steps for `nfs.shoal.dev`.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use shoal_kube::json::{at, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::readiness::is_node_ready;
use shoal_plan::snapshot::NfsProvisioning;
use shoal_plan::storage::local::VolumeTask;
use shoal_plan::storage::{ClaimRef, PROVISIONED_BY, VolumeRef, nfs};
use shoal_plan::{Command, Plan, Snapshot, select, write};

/// How long a node has a task before the next one gets it. A node may lack `mount.nfs` or access to the export.
const TURN: Duration = Duration::from_mins(1);
/// Leaves room for the volume's name and for `archived-` in a file name of 255 bytes.
const MAX_PREFIX_BYTES: usize = 180;

pub(super) fn provision(claim: &ClaimRef<'_>, class: &StorageClass, snapshot: &Snapshot) -> Command {
    let volume = match snapshot.input::<NfsProvisioning>() {
        Some(_) => new_volume(claim, class),
        None => Err("the cluster's upgrade has not been finalized".to_owned()),
    };
    match volume {
        Ok(body) => Command::Create { resource: id::PERSISTENT_VOLUMES, namespace: String::new(), body },
        Err(why) => {
            let message = format!("{} cannot provision this claim: {why}", nfs::PROVISIONER);
            write::event(claim.object, true, "ProvisioningFailed", message)
        }
    }
}

/// Whether a node must create or reclaim the volume's directory.
pub(super) fn awaits_node(volume: &Object) -> bool {
    nfs::owns(volume) && VolumeTask::pending(volume).is_some()
}

/// Gives the pending task of a volume to the Ready nodes in turn.
pub(super) fn assign(volume: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Plan, DecodeError> {
    let mut plan = Plan::default();
    let mut wanted = None;
    if awaits_node(volume) {
        let since = Timestamp::parse(text(&volume.value()?, "/status/lastPhaseTransitionTime")).unwrap_or(now);
        let turn = usize::try_from(now.since(since).as_secs() / TURN.as_secs()).unwrap_or(0);
        let nodes = snapshot.list(id::NODES, None);
        let ready: Vec<_> = nodes.filter(|node| node.view::<Node>().is_ok_and(|node| is_node_ready(&node))).collect();
        wanted = ready.get(turn % ready.len().max(1)).copied().map(|node| &*node.key.name);
        plan.again_after = Some(TURN);
    }
    if wanted != select::annotation(volume, nfs::ASSIGNED_NODE) {
        plan.commands.push(write::annotate(volume, nfs::ASSIGNED_NODE, wanted));
    }
    Ok(plan)
}

/// The size is not enforced, so an expansion changes only the two objects.
pub(super) fn expand(claim: &ClaimRef<'_>, volume: &VolumeRef<'_>) -> Result<Vec<Command>, DecodeError> {
    let (asked, given) = (claim.object.value()?, volume.object.value()?);
    let capacity = at(&given, "/spec/capacity");
    Ok(if claim.size > volume.size {
        let size = text(&asked, "/spec/resources/requests/storage");
        vec![write::patch(volume.object, json!({ "spec": { "capacity": { "storage": size } } }))]
    } else if at(&asked, "/status/capacity") == capacity {
        Vec::new()
    } else {
        vec![write::status_fields(claim.object, json!({ "capacity": capacity }))]
    })
}

/// A new volume for a claim, or why there can be none.
fn new_volume(claim: &ClaimRef<'_>, class: &StorageClass) -> Result<Value, String> {
    let (server, export, archives) = parameters(class)?;
    let unsupported = [
        (claim.is_block(), "volumeMode: Block"),
        (claim.spec.selector.is_some(), "a selector"),
        (claim.spec.data_source.is_some() || claim.spec.data_source_ref.is_some(), "a data source"),
        (claim.spec.volume_attributes_class_name.is_some(), "a VolumeAttributesClass"),
        (class.allowed_topologies.iter().flatten().next().is_some(), "allowedTopologies"),
    ];
    if let Some((_, what)) = unsupported.into_iter().find(|(is_used, _)| *is_used) {
        return Err(format!("{what} is not supported"));
    }
    let name = format!("pvc-{}", claim.object.uid());
    let prefix = format!("{}-{}", claim.object.key.namespace, claim.object.key.name);
    let path = format!("{}/{prefix:.MAX_PREFIX_BYTES$}-{name}", export.trim_end_matches('/'));
    let size = claim.spec.resources.as_ref().and_then(|all| all.requests.as_ref()?.get("storage"));
    Ok(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": { "name": name, "annotations": { PROVISIONED_BY: nfs::PROVISIONER, nfs::ARCHIVE_ON_DELETE: archives } },
        "spec": {
            "capacity": { "storage": size }, "accessModes": claim.modes(), "claimRef": claim.reference(),
            "storageClassName": claim.class_name(), "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "nfs": { "server": server, "path": path }, "mountOptions": class.mount_options,
        },
    }))
}

/// The values of `server`, `path` and `archiveOnDelete`.
fn parameters(class: &StorageClass) -> Result<(&str, &str, &str), String> {
    let (mut server, mut path, mut archives) = ("", "", "true");
    for (name, value) in class.parameters.iter().flatten() {
        match (name.as_str(), value.as_str()) {
            ("server", value) => server = value,
            ("path", value) => path = value,
            ("archiveOnDelete", value @ ("true" | "false")) => archives = value,
            _ => {
                let known = "server, path and archiveOnDelete (true or false)";
                return Err(format!("parameter {name}: {value:?} is not supported; the parameters are {known}"));
            }
        }
    }
    if server.is_empty() || !path.starts_with('/') {
        return Err("the StorageClass needs the parameters server and path, and the path must be absolute".to_owned());
    }
    Ok((server, path, archives))
}
