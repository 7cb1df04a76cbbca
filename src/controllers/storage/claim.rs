//! The next step for a claim: protection, default class, a volume that is there or a new one, the binding, its size.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::{claims_of, default_class, protect};
use shoal_kube::json::{at, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Quantity, Timestamp};
use shoal_plan::select;
use shoal_plan::storage::{
    CLAIM_PROTECTION, ClaimFacts, ClaimRef, NO_PROVISIONER, SELECTED_NODE, VolumeFacts, VolumeRef, data_source,
    disk_size, expansion, local, nfs, waits_for_consumer,
};
use shoal_plan::write::{annotate, patch};
use shoal_plan::{Command, Snapshot, write};
use shoal_procedure::undo::body::mark_if_ephemeral;

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Tells an external provisioner that the claim is for it.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const BETA_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The condition of a local claim whose node is dead or gone.
const NODE_UNAVAILABLE: &str = "NodeUnavailable";

/// The unbound claims that a changed class, volume or node may help. A bound claim is marked through its volume's
/// `claimRef`, in the old version or the new.
pub(super) fn wakes(changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
    let of = |resource| changed.iter().filter(move |object| object.key.is(resource));
    let volumes: BTreeSet<&ObjectKey> = of(id::PERSISTENT_VOLUMES).map(|volume| &volume.key).collect_tree();
    let helps_all = of(id::STORAGE_CLASSES).next().is_some()
        || of(id::PERSISTENT_VOLUMES).any(|volume| VolumeFacts::of(volume).is_ok_and(|volume| volume.claim.is_none()));
    let has_nodes = of(id::NODES).next().is_some();
    if !helps_all && !has_nodes && volumes.is_empty() {
        return Vec::new();
    }
    let claims = snapshot.list(id::PERSISTENT_VOLUME_CLAIMS, None).filter(|claim| {
        let Some(facts) = ClaimFacts::of(claim).ok().filter(|facts| facts.phase != "Bound") else { return false };
        let has = |annotation| select::annotation(claim, annotation).is_some();
        let awaits_local_volume = has(SELECTED_NODE) && !has(PROVISIONER);
        helps_all || facts.volume().map_or(has_nodes && awaits_local_volume, |volume| volumes.contains(&volume))
    });
    claims.map(|claim| claim.key.clone()).collect()
}

pub(super) fn step(claim: &ClaimRef<'_>, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    let is_needed = || is_used(claim.object, snapshot) || super::snapshots::is_being_copied(claim, snapshot);
    if let Some(command) = protect(claim.object, CLAIM_PROTECTION, is_needed) {
        return Ok(vec![command]);
    }
    if claim.object.is_terminating() {
        return Ok(Vec::new());
    }
    let Some(key) = claim.volume() else { return find_volume(claim, snapshot) };
    let was_bound = matches!(&*claim.phase, "Bound" | "Lost");
    let warn = |reason: &'static str, message: String| Ok(vec![write::event(claim.object, true, reason, message)]);
    match snapshot.get(&key).map(VolumeRef::of).transpose()? {
        Some(volume) if volume.is_kept_for(claim.object) => match (bind(claim, &volume)?, &volume.home) {
            (steps, Some(node)) if steps.is_empty() && claim.phase == "Bound" => {
                tend_local(claim, &volume, node, snapshot, now)
            }
            (steps, None) if steps.is_empty() && claim.phase == "Bound" && nfs::owns(volume.object) => {
                super::nfs::expand(claim, &volume)
            }
            (steps, _) => Ok(steps),
        },
        Some(volume) if volume.claim.is_none() => match volume.mismatch(claim) {
            Some(why) => warn("VolumeMismatch", format!("Cannot bind to requested volume {:?}: {why}", key.name)),
            None => bind(claim, &volume),
        },
        Some(_) if was_bound => Ok(lose(claim, "ClaimMisbound", "its volume is bound to another claim")),
        Some(_) => warn("FailedBinding", format!("volume {:?} already bound to a different claim.", key.name)),
        None if was_bound => Ok(lose(claim, "ClaimLost", "its PersistentVolume no longer exists")),
        None => Ok(Vec::new()),
    }
}

/// Whether a pod that has a node names it, or may: one that cannot be read counts.
fn is_used(claim: &Object, snapshot: &Snapshot) -> bool {
    let pods = snapshot.list(id::PODS, Some(&claim.key.namespace));
    let mut placed = pods.filter(|pod| pod.pod_node().is_some() && !(pod.is_terminating() && pod.is_ended_pod()));
    placed.any(|pod| claims_of(pod).iter().any(|(key, _)| *key == claim.key))
        || snapshot.unreadable().any(|one| one.key.is(id::PODS) && one.key.namespace == claim.key.namespace)
}

fn find_volume(claim: &ClaimRef<'_>, snapshot: &Snapshot) -> Result<Vec<Command>, DecodeError> {
    let delayed = claim.class(snapshot).is_some_and(|class| waits_for_consumer(&class));
    if let Some(volume) = claim.candidates(snapshot).first().filter(|volume| !delayed || volume.claim.is_some()) {
        return bind(claim, volume);
    }
    if let Some(class) = default_class(snapshot).filter(|_| claim.spec.storage_class_name.is_none()) {
        return Ok(vec![patch(claim.object, json!({ "spec": { "storageClassName": class.key.name } }))]);
    }
    Ok(provision(claim, snapshot))
}

fn provision(claim: &ClaimRef<'_>, snapshot: &Snapshot) -> Vec<Command> {
    let say = |reason: &'static str, message: &str| {
        write::event(claim.object, reason == "ProvisioningFailed", reason, message)
    };
    let node = select::annotation(claim.object, SELECTED_NODE);
    if let Some(class) = claim.class(snapshot).filter(|class| class.provisioner == local::PROVISIONER) {
        let planned = provision_local(claim, &class, node, snapshot);
        let refuse =
            |why| say("ProvisioningFailed", &format!("{} cannot provision this claim: {why}", local::PROVISIONER));
        if let Some(commands) = planned.unwrap_or_else(|why| Some(vec![refuse(why)])) {
            return commands;
        }
    }
    vec![match claim.class(snapshot) {
        None if claim.class_name().is_empty() => {
            say("FailedBinding", "no persistent volumes available for this claim and no storage class is set")
        }
        None => say("ProvisioningFailed", &format!("storageclass.storage.k8s.io {:?} not found", claim.class_name())),
        Some(class) if waits_for_consumer(&class) && node.is_none() => {
            say("WaitForFirstConsumer", "waiting for first consumer to be created before binding")
        }
        Some(class) if class.provisioner == nfs::PROVISIONER => super::nfs::provision(claim, &class, snapshot),
        Some(class) if class.provisioner == NO_PROVISIONER => {
            say("FailedBinding", "no persistent volumes available for this claim")
        }
        Some(class) if select::annotation(claim.object, PROVISIONER) == Some(&class.provisioner) => say(
            "ExternalProvisioning",
            &format!("waiting for a volume from the external provisioner {:?}", class.provisioner),
        ),
        Some(class) => {
            let annotations = json!({ PROVISIONER: class.provisioner, BETA_PROVISIONER: class.provisioner });
            write::annotations_at(claim.object.key.clone(), Some(claim.object.revision), annotations)
        }
    }]
}

/// `None` while the claim waits for its first pod. An error is the reason why it can get no volume.
fn provision_local(
    claim: &ClaimRef<'_>,
    class: &StorageClass,
    node: Option<&str>,
    snapshot: &Snapshot,
) -> Result<Option<Vec<Command>>, String> {
    if let Some(kind) = populator_kind(claim) {
        // As in external-provisioner: the populator fills a claim of its own, and then hands over that volume.
        let message = format!("waiting for the volume populator of the kind {kind} to provide a volume");
        let event = write::event(claim.object, false, "Provisioning", message);
        return Ok((node.is_some() || !waits_for_consumer(class)).then(|| vec![event]));
    }
    let data = data_source::locate(claim, snapshot)?;
    let is_possible = |node: &&Arc<Object>| data.as_ref().is_none_or(|data| *node.key.name == *data.node);
    let mut sizes = snapshot.list(id::NODES, None).filter(is_possible).map(|node| disk_size::check(claim.size, node));
    if let Some(Err(why)) = sizes.next().filter(|first| first.is_err() && sizes.all(|other| other.is_err())) {
        return Err(if data.is_some() { why } else { format!("{why}, and of every other node") });
    }
    if node.is_none() && waits_for_consumer(class) {
        return Ok(None);
    }
    let body = local::volume(claim, class, node, data.as_ref().map(|data| data.source.as_str()))?;
    let body = mark_if_ephemeral(body, &claim.object.value().map_err(|error| error.to_string())?);
    let selected = node.filter(|node| !super::volume::is_away(node, snapshot));
    let selected = selected.and_then(|node| snapshot.get(&ObjectKey::new(id::NODES, "", node))).filter(is_possible);
    Ok(Some(vec![if selected.is_some_and(|node| disk_size::check(claim.size, node).is_ok()) {
        Command::Create { resource: id::PERSISTENT_VOLUMES, namespace: String::new(), body }
    } else {
        // The scheduler chooses again.
        annotate(claim.object, SELECTED_NODE, None)
    }]))
}

/// The kind of the claim's data source, unless it is one that provisioners copy themselves.
fn populator_kind<'c>(claim: &'c ClaimRef<'_>) -> Option<&'c str> {
    let kind = claim.spec.data_source_ref.as_ref()?.kind.as_str();
    (!matches!(kind, "PersistentVolumeClaim" | "VolumeSnapshot")).then_some(kind)
}

fn bind(claim: &ClaimRef<'_>, volume: &VolumeRef<'_>) -> Result<Vec<Command>, DecodeError> {
    if !volume.is_bound_to(claim.object) {
        return Ok(vec![volume.reserve(claim)]);
    }
    if (volume.home.is_some() || nfs::owns(volume.object)) && local::state(volume.object) != Some(local::PROVISIONED) {
        return Ok(Vec::new());
    }
    if claim.volume().is_none() || select::annotation(claim.object, BIND_COMPLETED).is_none() {
        let chosen = claim.volume().is_none().then_some("yes");
        let annotations = json!({ BIND_COMPLETED: "yes", shoal_plan::storage::BOUND_BY_CONTROLLER: chosen });
        let body =
            json!({ "metadata": { "annotations": annotations }, "spec": { "volumeName": volume.object.key.name } });
        return Ok(vec![patch(claim.object, body)]);
    }
    if claim.phase == "Bound" {
        return Ok(Vec::new());
    }
    let given = volume.object.value()?;
    let capacity = at(&given, "/spec/capacity");
    let status = json!({
        "phase": "Bound",
        "accessModes": at(&given, "/spec/accessModes"),
        "capacity": capacity,
        "currentVolumeAttributesClassName": at(&given, "/spec/volumeAttributesClassName"),
    });
    Ok(vec![write::status_fields(claim.object, status)])
}

/// Says where the node of a bound local claim is away, and is its resizer: other volumes have their own.
fn tend_local(
    claim: &ClaimRef<'_>,
    volume: &VolumeRef<'_>,
    node: &str,
    snapshot: &Snapshot,
    now: Timestamp,
) -> Result<Vec<Command>, DecodeError> {
    let (asked, given) = (claim.object.value()?, volume.object.value()?);
    if super::volume::is_away(node, snapshot) {
        let message = format!(
            "the data exists only on node {node}, which is dead or removed; pods that use the claim stay \
                 Pending until it returns, or `shoal volume rescue` restores a copy"
        );
        return Ok(expansion::announce(
            claim.object,
            &asked,
            &(NODE_UNAVAILABLE, true, NODE_UNAVAILABLE, message),
            now,
        ));
    }
    if let Some(command) = expansion::retract(claim.object, &asked, NODE_UNAVAILABLE, now) {
        return Ok(vec![command]);
    }
    // A request that the node has not met can be lowered again.
    let is_pending = expansion::is_pending(&asked);
    let is_lowered = is_pending
        && claim.size < volume.size
        && Quantity::parse(text(&asked, "/status/capacity/storage")) < Some(claim.size);
    let host = snapshot.get(&ObjectKey::new(id::NODES, "", node)).filter(|_| claim.size > volume.size);
    if let Some(Err(why)) = host.map(|host| disk_size::check(claim.size, host)) {
        return Ok(vec![write::event(claim.object, true, "VolumeResizeFailed", why)]);
    }
    if claim.size > volume.size || is_lowered {
        let size = text(&asked, "/spec/resources/requests/storage");
        return Ok(vec![patch(volume.object, json!({ "spec": { "capacity": { "storage": size } } }))]);
    }
    let known =
        text(&asked, if is_pending { "/status/allocatedResources/storage" } else { "/status/capacity/storage" });
    let is_new = Quantity::parse(known).is_none_or(|known| known.units() != volume.size.units());
    Ok(is_new
        .then(|| expansion::request(claim.object, &asked, at(&given, "/spec/capacity"), now))
        .into_iter()
        .collect())
}

fn lose(claim: &ClaimRef<'_>, reason: &'static str, message: &str) -> Vec<Command> {
    if claim.phase == "Lost" {
        return Vec::new();
    }
    let status = json!({ "phase": "Lost", "accessModes": null, "capacity": null });
    vec![write::status_fields(claim.object, status), write::event(claim.object, true, reason, message)]
}
