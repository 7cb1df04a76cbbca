//! Turns a request into the record of a move, or of its refusal.

use std::sync::Arc;

use rand::Rng;

use super::fit::{self, PodFit};
use super::stored::{self, CANCELLED, StoredMove};
use super::{budgets, users};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::storage::{VolumeFacts, local, volumes};
use shoal_plan::{Command, Snapshot, owner, select};
use shoal_procedure::volume_move::coordinator::{MoveNodeState, StopClearance};
use shoal_procedure::volume_move::record::{
    FORMAT_VERSION, MAX_VOLUMES, MovePhase, MoveRecord, MoveRequest, MovedVolume,
};

/// The annotation of a PersistentVolumeClaim whose volume must stay on its node.
const PINNED: &str = "local.shoal.dev/pinned";

/// Acts on the request of a volume that is in no move. Returns no command while the request has to wait.
pub(super) fn plan(
    volume: &Arc<Object>,
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Result<Vec<Command>, DecodeError> {
    let stored = StoredMove::of(volume);
    let Some(request) = stored.request.clone() else { return Ok(Vec::new()) };
    let group = users::group(volume, snapshot);
    let source = VolumeFacts::of(volume)?.home.clone().unwrap_or_default();
    let is_move = matches!(request, Ok(MoveRequest::Move { .. }));
    if is_move && (group.iter().any(|one| StoredMove::of(one).is_busy()) || !is_next(volume, &source, snapshot)) {
        return Ok(Vec::new());
    }
    let mut record = MoveRecord {
        version: FORMAT_VERSION,
        id: format!("{:016x}", rng.next_u64()),
        since: now,
        source,
        volumes: group.iter().map(|one| moved_volume(one)).collect::<Result<_, _>>()?,
        ..MoveRecord::default()
    };
    let accepted = request.and_then(|request| {
        let MoveRequest::Move { node, ignore_budgets } = request else { return Err(CANCELLED.to_owned()) };
        let failed = stored.record.as_ref().filter(|last| last.phase == MovePhase::Failed);
        record.ignore_budgets = ignore_budgets;
        accept(&mut record, &group, (node, failed.map(|last| &*last.target)), snapshot)
    });
    if let Err(message) = accepted {
        record.volumes.truncate(1);
        record = MoveRecord { phase: MovePhase::Failed, message, ..record };
    }
    stored::write(volume, &record, snapshot)
}

/// Why a volume cannot start or continue a move.
pub(super) fn volume_obstacle(volume: &Object, snapshot: &Snapshot) -> Option<String> {
    let name = &volume.key.name;
    let facts = VolumeFacts::of(volume).ok()?;
    let claim = stored::claim_key(volume).and_then(|key| snapshot.get(&key)).filter(|claim| facts.is_bound_to(claim));
    if facts.home.is_none() {
        Some(format!("volume {name} was not provisioned by {}", local::PROVISIONER))
    } else if volume.is_terminating() || claim.map_or(is_doomed(&facts), |claim| claim.is_terminating()) {
        // Stopping the pods would let the deletion of the claim finish.
        Some(format!("volume {name} or its claim is being deleted"))
    } else if claim.is_some_and(|claim| select::annotation(claim, PINNED) == Some("true")) {
        Some(format!("the claim of volume {name} has the annotation {PINNED}: its pods need other data of the node"))
    } else if local::state(volume) != Some(local::PROVISIONED) {
        Some(format!("volume {name} is not provisioned yet"))
    } else {
        claim.filter(|claim| is_ephemeral(claim)).map(|_| format!("volume {name} is ephemeral and ends with its pod"))
    }
}

/// Checks that the pods of a move can still be stopped, and need no other volume of the source.
pub(super) fn check_unchanged(group: &[&Arc<Object>], record: &MoveRecord, snapshot: &Snapshot) -> Result<(), String> {
    let current = group.first().map_or_default(|first| users::group(first, snapshot));
    if let Some(added) = current.iter().find(|one| group.iter().all(|known| known.key != one.key)) {
        return Err(format!("a pod began to use volume {} too", added.key.name));
    }
    let pods = movable_pods(group, snapshot)?;
    PodFit::new(group, &pods, snapshot)?.check(&record.target)
}

/// Whether the volume has lost its claim and is about to be deleted, if that claim does not exist.
fn is_doomed(volume: &VolumeFacts) -> bool {
    volume.reclaim == "Delete" && volume.claim.as_ref().is_some_and(|(_, uid)| !uid.is_empty())
}

/// Whether the volume's data outlasts its pod. `claim` is the object with the name that the volume refers to.
pub(super) fn is_worth_moving(volume: &VolumeFacts, claim: Option<&Object>) -> bool {
    match claim {
        Some(claim) if volume.is_bound_to(claim) => !is_ephemeral(claim),
        _ => !is_doomed(volume),
    }
}

fn is_ephemeral(claim: &Object) -> bool {
    owner::controller_key(claim, id::PODS).is_some()
}

/// Completes `record`. `wish` is the requested node, and the target of the last move if that failed.
pub(super) fn accept(
    record: &mut MoveRecord,
    group: &[&Arc<Object>],
    wish: (Option<String>, Option<&str>),
    snapshot: &Snapshot,
) -> Result<(), String> {
    let source = &record.source;
    group.iter().find_map(|volume| volume_obstacle(volume, snapshot)).map_or(Ok(()), Err)?;
    if group.len() > MAX_VOLUMES {
        return Err(format!("its pods share {} local volumes, and at most {MAX_VOLUMES} move together", group.len()));
    }
    if fit::node_state(source, snapshot) != MoveNodeState::Ready {
        return Err(format!("node {source}, which has the data, is not ready"));
    }
    let pods = movable_pods(group, snapshot)?;
    let fit = PodFit::new(group, &pods, snapshot)?;
    record.target = match wish {
        (Some(node), _) if node == *source => return Err(format!("the volume is already on node {source}")),
        (Some(node), _) => fit.check(&node).map(|()| node)?,
        (None, failed) => fit.choose(source, failed)?,
    };
    if !record.ignore_budgets
        && let StopClearance::Refused(why) = budgets::clearance(&pods, snapshot)
    {
        return Err(why);
    }
    record.images = users::images(&pods);
    Ok(())
}

fn movable_pods<'s>(group: &[&Arc<Object>], snapshot: &'s Snapshot) -> Result<Vec<&'s Arc<Object>>, String> {
    let namespace = group.first().and_then(|first| stored::claim_key(first)).map(|claim| claim.namespace);
    let is_neighbour = |key: &ObjectKey| key.is(id::PODS) && Some(&key.namespace) == namespace.as_ref();
    if let Some(pod) = snapshot.unreadable().find(|one| is_neighbour(&one.key)) {
        return Err(format!("pod {} cannot be decoded, and may use the volume", pod.key.name));
    }
    let pods = users::of(group, snapshot);
    let mut placed = pods.iter().filter(|pod| pod.pod_node().is_some());
    placed.find_map(|pod| users::obstacle(pod, snapshot)).map_or(Ok(()), Err)?;
    Ok(pods)
}

/// A node copies one group of volumes at a time, in the order of their names. That bounds its load, and the number of
/// its workloads that are down at once.
fn is_next(volume: &Object, source: &str, snapshot: &Snapshot) -> bool {
    volumes(snapshot).filter(|other| other.home.as_deref() == Some(source)).all(|other| {
        let stored = StoredMove::of(other.object);
        let is_copying = stored.record.as_ref().is_some_and(|record| record.phase.can_fail());
        let is_earlier = stored.request.is_some() && !stored.is_busy() && other.object.key < volume.key;
        !is_copying && !is_earlier
    })
}

fn moved_volume(volume: &Object) -> Result<MovedVolume, DecodeError> {
    Ok(MovedVolume { name: volume.key.name.to_string(), size_bytes: stored::size_bytes(&*VolumeFacts::of(volume)?) })
}
