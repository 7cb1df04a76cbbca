//! The volume controller's steps for `nfs.shoal.dev`.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use shoal_kube::json::{at, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::readiness::is_node_ready;
use shoal_plan::snapshot::NfsProvisioning;
use shoal_plan::storage::local::VolumeTask;
use shoal_plan::storage::{ClaimRef, VolumeRef, nfs};
use shoal_plan::{Command, Plan, Snapshot, select, write};

/// How long a node has a task before the next one gets it. A node may lack `mount.nfs` or access to the export.
const TURN: Duration = Duration::from_mins(1);

pub(super) fn provision(claim: &ClaimRef<'_>, class: &StorageClass, snapshot: &Snapshot) -> Command {
    let volume = match snapshot.input::<NfsProvisioning>() {
        Some(_) => nfs::volume(claim, class),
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
