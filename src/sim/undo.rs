//! The scenario `undo`: the real planner restores a deleted namespace, CRD or custom resource in a modelled cluster whose
//! controllers run in a random order.
//!
//! The run without crashes is copied at every step, twice. In one copy the undo is killed, and in the other the node
//! loses power; the user then runs the undo again. In half of the runs another user has taken one of the names.
//! In one more run a restore from a backup has brought back the objects without their data. The last runs
//! revert the scale-down of a StatefulSet.

mod cluster;
pub mod faults;
mod scale;

use std::collections::BTreeMap;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::run::{Breach, TAIL};
use cluster::{DATABASES, ModelCluster, NAMESPACE, key, text};
use shoal_model::ObjectKey;
use shoal_procedure::undo::body::{self, OwnerFate};
use shoal_procedure::undo::deletion::DeletedGroup;
use shoal_procedure::undo::resources::{DEFINITIONS, NAMESPACES, STATEFUL_SETS, VOLUMES};
use shoal_procedure::undo::restore::{MemberProgress, RestoreAction, RestoreChoices, RestorePlanner};
use shoal_procedure::undo::view::UndoView as _;

/// The steps in which an undo must end.
const MAX_STEPS: usize = 3000;
/// The steps that the controllers get after the undo, to reveal damage.
const SETTLE_STEPS: usize = 40;
const SCALE_DOWNS: usize = 8;

/// A cluster and the undo that runs in it.
#[derive(Clone)]
struct UndoRun<'a> {
    cluster: ModelCluster,
    rng: ChaCha8Rng,
    planted: &'a str,
    root: ObjectKey,
    /// The memory of the request: its group, and the writes that it has planned.
    group: Option<DeletedGroup>,
    planned: Vec<(usize, RestoreAction)>,
}

/// Runs a seed, and returns a summary and the trace of the runs without crashes or of the failing one.
pub fn run(seed: u64) -> (Result<String, Breach>, String) {
    let planted = std::env::var("SHOAL_MUTANT").unwrap_or_default();
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let roots = [key(NAMESPACES, "", NAMESPACE), key(DEFINITIONS, "", DATABASES), key(DATABASES, NAMESPACE, "main")];
    let set = key(STATEFUL_SETS, NAMESPACE, "db");
    let mut trace = Vec::new();
    let mut crashes = 0;
    let plain = roots.iter().flat_map(|root| [(root, false, false), (root, true, false)]);
    let scaled = std::iter::repeat_n((&set, false, false), SCALE_DOWNS);
    for (root, is_name_taken, has_backup) in plain.chain(roots.first().map(|root| (root, false, true))).chain(scaled) {
        let rng = ChaCha8Rng::seed_from_u64(rng.next_u64());
        let cluster = ModelCluster::new(is_name_taken);
        let mut run = UndoRun { cluster, rng, planted: &planted, root: root.clone(), group: None, planned: Vec::new() };
        let result =
            if *root == set { run.revert_scale_down(&set) } else { run.crash_at_every_step(has_backup, &mut crashes) };
        trace.append(&mut run.cluster.trace);
        if let Err(what) = result {
            let tail = trace.get(trace.len().saturating_sub(TAIL)..).unwrap_or_default().join("\n");
            return (Err(Breach { what, tail }), trace.join("\n") + "\n");
        }
    }
    (Ok(format!("{} undos, {crashes} crashes", 2 * roots.len() + 1 + SCALE_DOWNS)), trace.join("\n") + "\n")
}

impl UndoRun<'_> {
    /// After a failure, `self` is the failing copy.
    fn crash_at_every_step(&mut self, has_backup: bool, crashes: &mut usize) -> Result<(), String> {
        self.cluster.delete_by_user(&self.root);
        while has_backup && !self.cluster.restore_backup() {
            self.cluster.step(self.rng.next_u64())?;
        }
        // The user may notice the mistake while the deletion is still in progress.
        for _ in 0..self.rng.next_u64() % 60 {
            self.cluster.step(self.rng.next_u64())?;
        }
        for _ in 0..MAX_STEPS {
            let changes = self.cluster.trace.len();
            if self.step()? {
                break;
            }
            if self.cluster.trace.len() == changes {
                continue;
            }
            for is_power_loss in [false, true] {
                *crashes += 1;
                let mut copy = self.clone();
                copy.crash(is_power_loss);
                if let Err(what) = copy.finish() {
                    *self = copy;
                    return Err(what);
                }
            }
        }
        self.finish()
    }

    fn crash(&mut self, is_power_loss: bool) {
        self.group = None;
        self.planned.clear();
        self.rng = ChaCha8Rng::seed_from_u64(self.rng.next_u64() ^ u64::from(is_power_loss));
        if is_power_loss {
            self.cluster.lose_power(self.rng.next_u64() % 30);
        } else {
            self.cluster.note("the undo is killed");
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        for _ in 0..MAX_STEPS {
            if self.step()? {
                (0..SETTLE_STEPS).try_for_each(|_| self.cluster.step(self.rng.next_u64()))?;
                return self.cluster.check_restored();
            }
        }
        Err("INV-N4: the undo does not end".to_owned())
    }

    /// One step of the undo or of a controller. Returns whether the undo has ended.
    fn step(&mut self) -> Result<bool, String> {
        if !self.rng.next_u64().is_multiple_of(3) {
            return self.cluster.step(self.rng.next_u64()).map(|()| false);
        }
        let Some(group) = self.group.clone() else {
            self.group = self.start_request();
            return Ok(false);
        };
        if !self.planned.is_empty() {
            let chosen = usize::from(self.rng.next_u64().to_le_bytes()[0]) % self.planned.len();
            let (index, action) = self.planned.swap_remove(chosen);
            return self.perform(&group, index, action).and_then(|()| self.cluster.check()).map(|()| false);
        }
        // The server checks this after each plan.
        if self.planted != faults::KEEP_OLD_GROUP && self.collect().as_ref() != Some(&group) {
            self.group = None;
            return Ok(false);
        }
        let rejected = BTreeMap::new();
        let planner = RestorePlanner {
            group: &group,
            view: &self.cluster,
            choices: RestoreChoices::default(),
            rejected: &rejected,
        };
        let progress = faults::plan(self.planted, &planner);
        for (index, one) in progress.iter().enumerate() {
            if let MemberProgress::Next(action) = one {
                self.planned.push((index, *action));
            }
        }
        let is_waiting = progress.iter().any(|one| matches!(one, MemberProgress::Waiting(_)));
        if self.planned.is_empty() {
            self.group = None;
        }
        Ok(self.planned.is_empty() && !is_waiting)
    }

    fn collect(&self) -> Option<DeletedGroup> {
        let deletions = self.cluster.deletions();
        Some(DeletedGroup::collect(deletions.iter().find(|entry| entry.key == self.root)?, &deletions))
    }

    fn start_request(&self) -> Option<DeletedGroup> {
        let group = self.collect()?;
        let is_cascading = group.is_cascading(&self.cluster.referenced_owners(), &self.cluster);
        (!is_cascading || self.planted == faults::IGNORE_CASCADE).then_some(group)
    }

    fn perform(&mut self, group: &DeletedGroup, index: usize, action: RestoreAction) -> Result<(), String> {
        let member = group.members().get(index).ok_or("the plan names no member")?;
        let entry = &member.entry;
        let saved = self.cluster.saved(entry);
        let fate = |reference: &Value| {
            let uid = text(reference, "/uid");
            match group.find(uid) {
                _ if self.cluster.has_uid(uid) || self.planted == faults::KEEP_ABSENT_OWNERS => {
                    OwnerFate::Live(uid.to_owned())
                }
                Some(_) => OwnerFate::Pending,
                None => OwnerFate::Gone,
            }
        };
        match (action, &member.volume) {
            (RestoreAction::Create, _) => {
                let object = body::new_object(entry, saved, &fate);
                if self.planted == faults::OVERWRITE_NAME || self.cluster.object(&entry.key).is_none() {
                    self.cluster.restore(&entry.key, object, &entry.restored_uid());
                }
            }
            (RestoreAction::AttachOwners, _) => {
                let patch = body::owners_patch(&saved, &self.cluster.get(&entry.key), &fate);
                self.cluster.patch(&entry.key, &patch, "the undo attaches the owners of");
            }
            (RestoreAction::CreateVolumeFromTrash, Some(volume)) if volume.is(VOLUMES) => {
                let object = body::volume_from_trash(volume, self.cluster.saved(volume), &member.trash_source());
                if self.cluster.object(&volume.key).is_none() {
                    self.cluster.restore(&volume.key, object, &format!("volume-{}", volume.revision));
                }
            }
            (RestoreAction::RecoverData, Some(volume)) => {
                let patch = body::recovery_patch(&self.cluster.get(&volume.key), &member.trash_source(), false);
                self.cluster.patch(&volume.key, &patch, "the undo requests the data of");
            }
            _ => return Err(format!("INV-N4: the planner chose {action:?} for {}, whose data exists", entry.key)),
        }
        Ok(())
    }
}
