//! The next step for a persistent volume: its phase, what becomes of it after its claim, its protection.

use rand::Rng;
use serde_json::json;

use super::{moves, protect};
use shoal_kube::object::DecodeError;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::fencing;
use shoal_plan::select;
use shoal_plan::storage::moves::ActiveMove;
use shoal_plan::storage::{BOUND_BY_CONTROLLER, ClaimFacts, PROVISIONED_BY, VOLUME_PROTECTION, VolumeRef, local, nfs};
use shoal_plan::write::patch;
use shoal_plan::{Command, Plan, Snapshot, write};

/// A volume is not released during a move, so that no node deletes data that the other still has.
pub(super) fn plan(
    volume: &VolumeRef<'_>,
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Result<Plan, DecodeError> {
    let mut plan = moves::plan(volume.object, snapshot, now, rng)?;
    if plan.commands.is_empty() && ActiveMove::of(volume.object).is_none() {
        plan.commands = step(volume, snapshot, now)?;
    }
    if plan.commands.is_empty() && nfs::owns(volume.object) {
        return super::nfs::assign(volume.object, snapshot, now);
    }
    Ok(plan)
}

fn step(volume: &VolumeRef<'_>, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    let object = volume.object;
    let taken = volume.claim.as_ref().filter(|(_, uid)| !uid.is_empty());
    let claim = taken.and_then(|(key, _)| snapshot.get(key));
    // Nothing is released because its claim cannot be read.
    if claim.is_some_and(|claim| !claim.is_readable()) {
        return Ok(Vec::new());
    }
    let claim = claim.filter(|claim| volume.is_bound_to(claim)).map(|claim| ClaimFacts::of(claim)).transpose()?;
    let is_surplus = claim.as_ref().and_then(|claim| claim.volume()).is_some_and(|other| other != object.key);
    if is_surplus && select::annotation(object, BOUND_BY_CONTROLLER).is_some() {
        let body =
            json!({ "metadata": { "annotations": { BOUND_BY_CONTROLLER: null } }, "spec": { "claimRef": null } });
        return Ok(vec![patch(object, body)]);
    }
    let (phase, message) = match (taken, claim) {
        (None, _) => ("Available", None),
        (_, Some(_)) if !is_surplus => ("Bound", None),
        _ => unreclaimable(volume).map_or(("Released", None), |why| ("Failed", Some(why))),
    };
    let is_empty = has_no_directory(volume, phase, snapshot);
    let awaits_node = (volume.home.is_some() || nfs::owns(object)) && phase == "Released" && volume.reclaim == "Delete";
    if let Some(command) = protect(object, VOLUME_PROTECTION, || !is_empty && (phase == "Bound" || awaits_node)) {
        return Ok(vec![command]);
    }
    if is_empty && !object.is_terminating() {
        let (key, revision) = (object.key.clone(), Some(object.revision));
        return Ok(vec![Command::Delete { key, uid: None, revision, propagation: None, grace_seconds: None }]);
    }
    if volume.phase == phase {
        return Ok(Vec::new());
    }
    let status = json!({ "phase": phase, "message": message, "lastPhaseTransitionTime": now.rfc3339() });
    let warning = message.map(|why| write::event(object, true, "VolumeFailedDelete", why));
    Ok([write::status_fields(object, status)].into_iter().chain(warning).collect())
}

/// Whether a node is gone or was declared dead.
pub(super) fn is_away(node: &str, snapshot: &Snapshot) -> bool {
    let node = snapshot.get(&ObjectKey::new(id::NODES, "", node));
    node.is_none_or(|node| {
        node.view::<k8s_openapi::api::core::v1::Node>().is_ok_and(|node| fencing::is_declared(&node))
    })
}

/// Whether the object of a local volume stands for nothing: its directory was removed, will not be made, or has left with its node.
fn has_no_directory(volume: &VolumeRef<'_>, phase: &str, snapshot: &Snapshot) -> bool {
    let is_unwanted = phase == "Released" && volume.reclaim == "Delete";
    let Some(node) = &volume.home else {
        // A volume that was never provisioned has no data, and its server may not exist.
        return is_unwanted && nfs::owns(volume.object) && local::state(volume.object) != Some(local::PROVISIONED);
    };
    match local::state(volume.object) {
        None => is_away(node, snapshot),
        Some(state) => {
            is_unwanted && (state == local::DELETED || snapshot.get(&ObjectKey::new(id::NODES, "", node)).is_none())
        }
    }
}

/// Why the volume's reclaim policy cannot be obeyed. Its data stays then.
fn unreclaimable(volume: &VolumeRef<'_>) -> Option<&'static str> {
    let has_deleter = volume.driver.is_some() || select::annotation(volume.object, PROVISIONED_BY).is_some();
    match &*volume.reclaim {
        "Recycle" => Some("the reclaim policy Recycle is not supported: the data is kept"),
        "Delete" if !has_deleter => {
            Some("the volume was not dynamically provisioned, so it cannot be deleted automatically; the data is kept")
        }
        _ => None,
    }
}
