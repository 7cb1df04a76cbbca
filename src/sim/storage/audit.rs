//! Invariants of claims and volumes. They share no code with controllers or nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::observation::{MachineVolumes, StorageObjects, VolumeWriter, describe};
use super::users::{LASTING, ONE_POD, SCRATCH};
use crate::cluster::fleet::Fleet;
use crate::judge::is_ready;
use crate::mesh::net::Slot;
use crate::reached;
use shoal_kube::json::text;
use shoal_kube::resource::id::{self, PERSISTENT_VOLUME_CLAIMS as CLAIMS};

const BOUND_ONCE: &str = "INV-S1 claims-and-volumes-are-bound-once";
const ONE_WRITER: &str = "INV-S2 volumes-have-one-writer";
const RETAINED: &str = "INV-S3 retained-volumes-stay";
const NOT_LOST: &str = "INV-S4 claims-keep-their-data";

/// What was seen so far.
#[derive(Default)]
pub struct StorageAudit {
    objects: StorageObjects,
    machines: MachineVolumes,
    /// Of every claim that was ever `Bound`, by the volume's name.
    bindings: BTreeMap<String, Binding>,
    /// The local volumes that a node was asked to create and has not reported.
    unreported: BTreeSet<(String, Slot)>,
}

#[derive(Debug)]
struct Binding {
    claim: String,
    claim_uid: String,
    is_for_one_pod: bool,
    /// The machine with the data of a local volume.
    home: Option<Slot>,
    /// Its policy was `Retain` while the claim was there. Users never take that back.
    is_retained: bool,
    last_writer: Option<Slot>,
}

impl StorageAudit {
    /// Judges what has changed since the last call.
    ///
    /// # Errors
    /// The invariant that is broken, and how.
    pub fn look(&mut self, fleet: &Fleet) -> Result<(), String> {
        let machines = MachineVolumes::of(fleet);
        if !self.objects.update(fleet) && machines == self.machines {
            return Ok(());
        }
        for writer in machines.writers.iter().filter(|writer| !self.machines.writers.contains(writer)) {
            fleet.shared.trace.note(format!("{writer:?} begins"));
        }
        self.machines = machines;
        self.note_bindings()?;
        self.bindings.iter().try_for_each(|(volume, binding)| self.is_kept(volume, binding, fleet))?;
        self.machines.writers.iter().try_for_each(|writer| self.may_write(writer))?;
        self.note_moves(fleet);
        Ok(())
    }

    /// What is not yet as it must be at rest: one ready pod for each lasting claim, and nothing left of any other.
    pub fn unsettled(&self) -> Vec<String> {
        let (objects, machines) = (&self.objects, &self.machines);
        let is_scratch = |object: &&Value| text(object, "/metadata/name").starts_with(SCRATCH);
        let is_written = |volume: &str| machines.writers.iter().any(|writer| writer.volume == volume);
        let pods = objects.of(id::PODS).filter(|pod| is_scratch(pod) || !is_ready(pod));
        let volumes = objects.of(id::PERSISTENT_VOLUMES);
        let volumes = volumes.filter(|volume| !has_retain(volume) && !is_written(text(volume, "/metadata/name")));
        let attachments = objects.of(id::VOLUME_ATTACHMENTS);
        let attachments = attachments.filter(|one| !is_written(text(one, "/spec/source/persistentVolumeName")));
        let left = pods.chain(objects.of(CLAIMS).filter(is_scratch)).chain(volumes).chain(attachments);
        let mut all: Vec<String> = left.map(describe).collect();
        // A node that is declared dead before it reports a new volume keeps the empty directory. The claim then gets a
        // volume of the same name on another node.
        let data = machines.data.difference(&self.unreported);
        let data = data.filter(|(name, _)| self.bindings.contains_key(name) && objects.volume(name).is_none());
        all.extend(data.map(|(name, slot)| format!("n{slot} still has the data of {name}")));
        if machines.writers.len() != LASTING.len() || machines.staged.len() != LASTING.len() {
            all.push(format!("{:?} run, {:?} are staged", machines.writers, machines.staged));
        }
        all
    }

    fn note_bindings(&mut self) -> Result<(), String> {
        for volume in self.objects.of(id::PERSISTENT_VOLUMES) {
            let Some(slot) = home(volume) else { continue };
            let copy = (text(volume, "/metadata/name").to_owned(), slot);
            if text(volume, "/metadata/annotations/local.shoal.dev~1state").is_empty() {
                self.unreported.insert(copy);
            } else {
                self.unreported.remove(&copy);
            }
        }
        for claim in self.objects.of(CLAIMS).filter(|claim| text(claim, "/status/phase") == "Bound") {
            let [name, uid, volume] =
                ["/metadata/name", "/metadata/uid", "/spec/volumeName"].map(|field| text(claim, field));
            let other = self.bindings.iter().find(|(known, binding)| (*known == volume) != (binding.claim_uid == uid));
            check(BOUND_ONCE, other.is_none(), || format!("{}, after {other:?}", describe(claim)))?;
            let object = self.objects.volume(volume).unwrap_or(&Value::Null);
            let binding = self.bindings.entry(volume.to_owned()).or_insert_with(|| Binding {
                claim: name.to_owned(),
                claim_uid: uid.to_owned(),
                is_for_one_pod: text(claim, "/spec/accessModes/0") == ONE_POD,
                home: home(object),
                is_retained: false,
                last_writer: None,
            });
            binding.is_retained |= has_retain(object);
        }
        Ok(())
    }

    fn is_kept(&self, volume: &str, binding: &Binding, fleet: &Fleet) -> Result<(), String> {
        let has_data = binding.home.is_none_or(|slot| self.machines.data.contains(&(volume.to_owned(), slot)));
        let object = self.objects.volume(volume);
        let is_whole = has_data && object.is_some();
        let state = || format!("{volume} of {binding:?}: data {has_data}, object {:?}", object.map(describe));
        if let Some(claim) = self.objects.by_uid(CLAIMS, &binding.claim_uid) {
            check(NOT_LOST, is_whole && text(claim, "/status/phase") == "Bound", state)?;
            return check(
                BOUND_ONCE,
                object.is_some_and(|one| text(one, "/spec/claimRef/uid") == binding.claim_uid),
                state,
            );
        }
        check(NOT_LOST, binding.claim.starts_with(SCRATCH), || format!("no user deleted the claim {}", binding.claim))?;
        if binding.home.is_some() && binding.is_retained == has_data {
            fleet
                .shared
                .history
                .lock()
                .reached
                .note(if has_data { reached::RETAINED } else { reached::RECLAIMED }, volume);
        }
        check(RETAINED, is_whole || !binding.is_retained, state)
    }

    fn may_write(&self, writer: &VolumeWriter) -> Result<(), String> {
        let Some(binding) = self.bindings.get(&writer.volume) else {
            return Err(format!("{NOT_LOST}: {writer:?} runs without a bound volume"));
        };
        let pod = self.objects.by_uid(id::PODS, &writer.pod_uid);
        let is_its_own =
            pod.is_none_or(|pod| text(pod, "/spec/volumes/0/persistentVolumeClaim/claimName") == binding.claim);
        let has_data = self.machines.data.contains(&(writer.volume.clone(), writer.slot));
        let is_at_home = binding.home.is_none_or(|home| home == writer.slot && has_data);
        check(NOT_LOST, is_its_own && is_at_home, || format!("{writer:?} does not have the data of {binding:?}"))?;
        let mut others = self.machines.writers.iter().filter(|other| other.volume == writer.volume && *other != writer);
        let rival = others.find(|other| binding.is_for_one_pod || other.slot != writer.slot);
        check(ONE_WRITER, rival.is_none(), || format!("{writer:?} beside {rival:?}"))
    }

    fn note_moves(&mut self, fleet: &Fleet) {
        for writer in &self.machines.writers {
            let before =
                self.bindings.get_mut(&writer.volume).and_then(|binding| binding.last_writer.replace(writer.slot));
            if let Some(before) = before.filter(|before| *before != writer.slot) {
                let by_force = self.machines.staged.contains(&(writer.volume.clone(), before));
                fleet
                    .shared
                    .history
                    .lock()
                    .reached
                    .note(if by_force { reached::FORCED } else { reached::REATTACHED }, &writer.pod_uid);
            }
        }
    }
}

/// The machine of a local volume.
fn home(volume: &Value) -> Option<Slot> {
    text(volume, "/spec/csi/volumeAttributes/node").strip_prefix('n')?.parse().ok()
}

fn has_retain(volume: &Value) -> bool {
    text(volume, "/spec/persistentVolumeReclaimPolicy") == "Retain"
}

fn check(invariant: &str, holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{invariant}: {}", otherwise())) }
}
