//! The volume controller's part in moves of local volumes. `shoal_procedure::volume_move` decides the steps of a move
//! that has started; this module builds its view from objects and turns its actions into commands.
//!
//! - `stored`: the annotations of one PersistentVolume.
//! - `start`: accepts or refuses a request.
//! - `users`, `fit`, `budgets`: the pods of the volumes, the nodes that can run them, and their PodDisruptionBudgets.
//! - `preflight`: the same checks for a whole node, before its drain.
//! - `rescue`: assigns the volumes of a dead node to others.
//! - `status`: the view and the requests of clients.

mod budgets;
mod fit;
pub mod preflight;
pub mod rescue;
mod start;
pub mod status;
mod stored;
#[cfg(test)]
mod tests;
mod users;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use rand::Rng;

use self::stored::{CANCELLED, StoredMove};
use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::pod::containers;
use shoal_plan::storage::VolumeFacts;
use shoal_plan::{Command, Plan, Snapshot, write};
use shoal_procedure::volume_move::coordinator::{MoveAction, MoveMember, MovePod, MoveView, StopClearance};
use shoal_procedure::volume_move::record::{MovePhase, MoveRecord, MoveRequest, MovedVolume};

/// The objects of one move.
struct MoveObjects<'s> {
    snapshot: &'s Snapshot,
    /// One for each volume of the record; `None` if it is gone.
    volumes: Vec<Option<&'s Arc<Object>>>,
    pods: Vec<&'s Arc<Object>>,
    view: MoveView,
}

/// The next step for the move or the request of a PersistentVolume.
pub(super) fn plan(
    volume: &Arc<Object>,
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Result<Plan, DecodeError> {
    let stored = StoredMove::of(volume);
    if stored.is_foreign {
        return Ok(Plan::default());
    }
    if let Some(record) = &stored.record {
        if record.phase == MovePhase::Committed && stored.request == Some(Ok(MoveRequest::Cancel)) {
            return Ok(Plan::of(vec![write::annotate(volume, shoal_plan::storage::moves::REQUEST, None)]));
        }
        let objects = MoveObjects::read(record, snapshot, now);
        if !objects.is_settled() {
            return if objects.is_head(volume) { objects.plan() } else { Ok(Plan::default()) };
        }
    }
    start::plan(volume, snapshot, now, rng).map(Plan::of)
}

/// The volumes whose moves may depend on the changed objects.
pub(super) fn wakes(changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
    let kinds = [id::PERSISTENT_VOLUMES, id::PERSISTENT_VOLUME_CLAIMS, id::NODES, id::POD_DISRUPTION_BUDGETS];
    let matters = |one: &&Object| kinds.iter().any(|kind| one.key.is(*kind)) || users::may_have_claims(one);
    let mut keys = Vec::new();
    if !changed.iter().any(matters) {
        return keys;
    }
    for volume in snapshot.list(id::PERSISTENT_VOLUMES, None) {
        let stored = StoredMove::of(volume);
        if stored.request.is_some() || stored.is_busy() {
            let members = stored.record.iter().flat_map(|record| &record.volumes);
            keys.extend(members.map(|member| stored::key(&member.name)).chain([volume.key.clone()]));
        }
    }
    keys
}

impl<'s> MoveObjects<'s> {
    fn read(record: &MoveRecord, snapshot: &'s Snapshot, now: Timestamp) -> Self {
        let volumes: Vec<_> = record.volumes.iter().map(|one| snapshot.get(&stored::key(&one.name))).collect();
        let pods = users::of(&volumes.iter().flatten().copied().collect::<Vec<_>>(), snapshot);
        let members = volumes.iter().zip(&record.volumes);
        let view = MoveView {
            members: members.map(|(volume, moved)| member(*volume, moved, record, snapshot)).collect(),
            pods: pods.iter().map(|pod| move_pod(pod, snapshot)).collect(),
            source: fit::node_state(&record.source, snapshot),
            target: fit::node_state(&record.target, snapshot),
            is_source_cordoned: fit::is_cordoned(&record.source, snapshot),
            record: record.clone(),
            now,
        };
        Self { snapshot, volumes, pods, view }
    }

    /// Whether every volume of the move has its final record.
    fn is_settled(&self) -> bool {
        self.view.members.iter().filter_map(|member| member.record.as_ref()).all(|record| !stored::is_busy(record))
    }

    fn is_head(&self, volume: &Object) -> bool {
        let head = self.view.members.iter().zip(&self.volumes).find(|(member, _)| member.record.is_some());
        head.and_then(|(_, head)| *head).is_some_and(|head| head.key == volume.key)
    }

    fn plan(&self) -> Result<Plan, DecodeError> {
        let plan = self.view.plan(&|| self.clearance());
        let mut commands = Vec::new();
        for action in &plan.actions {
            commands.extend(self.commands(action)?);
        }
        Ok(Plan { commands, again_after: plan.wake_at.map(|at| at.since(self.view.now)) })
    }

    /// The cluster may have changed during the copy, so the checks of the start are repeated.
    fn clearance(&self) -> StopClearance {
        let record = &self.view.record;
        let volumes: Vec<_> = self.volumes.iter().flatten().copied().collect();
        if let Err(why) = start::check_unchanged(&volumes, record, self.snapshot) {
            return StopClearance::Refused(why);
        }
        if record.ignore_budgets { StopClearance::Granted } else { budgets::clearance(&self.pods, self.snapshot) }
    }

    fn commands(&self, action: &MoveAction) -> Result<Vec<Command>, DecodeError> {
        let pod = |uid: &str| self.pods.iter().find(|pod| pod.uid() == uid);
        let MoveView { record: current, now, .. } = &self.view;
        Ok(match action {
            MoveAction::Write { member, record } => {
                let Some(volume) = self.volumes.get(*member).copied().flatten() else { return Ok(Vec::new()) };
                let stops = record.phase == MovePhase::Stopping && self.is_head(volume) && !record.ignore_budgets;
                let charges = if stops { budgets::charge(&self.pods, self.snapshot, *now)? } else { Vec::new() };
                [charges, stored::write(volume, record, self.snapshot)?].concat()
            }
            MoveAction::StopPod { uid } => {
                let message = format!("its volume moves to node {}", current.target);
                let stop =
                    |pod: &&Arc<Object>| [disruption::target(pod, "VolumeMove", &message, *now), write::delete(pod)];
                pod(uid).into_iter().flat_map(stop).collect()
            }
            MoveAction::ReturnPod { uid } => {
                let node = current.source.clone();
                pod(uid).map(|pod| Command::Bind { key: pod.key.clone(), uid: uid.clone(), node }).into_iter().collect()
            }
        })
    }
}

fn member(volume: Option<&Arc<Object>>, moved: &MovedVolume, record: &MoveRecord, snapshot: &Snapshot) -> MoveMember {
    let name = &moved.name;
    let Some(volume) = volume else {
        return MoveMember { obstacle: Some(format!("volume {name} was deleted")), ..MoveMember::default() };
    };
    let stored = StoredMove::of(volume);
    let own = stored.record.clone().filter(|own| own.id == record.id);
    let obstacle = match VolumeFacts::of(volume) {
        _ if stored.request == Some(Ok(MoveRequest::Cancel)) => Some(CANCELLED.to_owned()),
        Err(error) => Some(error.to_string()),
        Ok(facts) if facts.home.as_ref() != Some(&record.source) || own.is_none() && stored.is_busy() => {
            Some(format!("volume {name} is part of another move"))
        }
        Ok(facts) if stored::size_bytes(&facts) != moved.size_bytes => {
            Some(format!("volume {name} was resized during the move"))
        }
        Ok(_) => start::volume_obstacle(volume, snapshot),
    };
    let (source, target) = if own.is_some() { (stored.source.clone(), stored.target.clone()) } else { (None, None) };
    MoveMember { record: own, source, target, obstacle }
}

fn move_pod(pod: &Object, snapshot: &Snapshot) -> MovePod {
    MovePod {
        uid: pod.uid().to_owned(),
        node: pod.pod_node().map(str::to_owned),
        is_terminating: pod.is_terminating(),
        grace: pod.view::<Pod>().map_or_default(|pod| containers::grace(&pod)),
        obstacle: users::obstacle(pod, snapshot),
    }
}
