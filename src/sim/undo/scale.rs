//! Reverts the scale-down of a StatefulSet with `whenScaled: Delete`, at a random point of its progress.

use rand::Rng as _;
use serde_json::{Value, json};

use super::cluster::{CLAIM_NAMES, NAMESPACE, key, text};
use super::{MAX_STEPS, SETTLE_STEPS, UndoRun, faults};
use shoal_model::{ObjectKey, Timestamp};
use shoal_procedure::undo::edit::Edit;
use shoal_procedure::undo::entry::{EntryHeader, HistoryEntry, RowKind};
use shoal_procedure::undo::resources::{CLAIMS, PODS};
use shoal_procedure::undo::scale::{ReturningReplicas, is_protection};
use shoal_procedure::undo::view::{UndoView as _, VolumeContent};

impl UndoRun<'_> {
    pub(super) fn revert_scale_down(&mut self, set: &ObjectKey) -> Result<(), String> {
        for pod in ["db-0", "db-1"] {
            self.cluster.restore(&key(PODS, NAMESPACE, pod), json!({}), pod);
        }
        let edit = Edit::between(&scaled(2), &scaled(0)).ok_or("the scale-down changes nothing")?;
        let header = EntryHeader { namespace_uid: NAMESPACE.to_owned(), ..EntryHeader::default() };
        let update = HistoryEntry {
            row: set.clone(),
            key: set.clone(),
            revision: 0,
            kind: RowKind::Update,
            time: Timestamp(0),
            header,
            has_body: true,
        };
        let replicas = ReturningReplicas::of(&update, &edit, &scaled(0)).ok_or("INV-N4: no replica returns")?;
        self.cluster.patch(set, &scaled(0), "the user scales down");
        self.run_controllers(60, false)?;
        if self.planted != faults::SKIP_PROTECTION {
            CLAIM_NAMES.iter().try_for_each(|claim| self.protect(&replicas, &key(CLAIMS, NAMESPACE, claim)))?;
        }
        let deletions = self.cluster.deletions();
        let deleted = replicas.deleted_claims(&deletions);
        for claim in &deleted {
            self.root.clone_from(&claim.key);
            self.restore_claim()?;
        }
        // The undo may be killed here, and repeated much later.
        self.run_controllers(120, false)?;
        if replicas.deleted_claims(&self.cluster.deletions()).len() > deleted.len() {
            return Err("INV-N5: the scale-down deleted a claim during its undo".to_owned());
        }
        self.cluster.patch(set, &scaled(2), "the undo reverts");
        (0..SETTLE_STEPS).try_for_each(|_| self.run_controllers(4, true))?;
        for claim in CLAIM_NAMES {
            let volume = self.cluster.volume(&format!("pvc-{claim}"));
            if !self.cluster.has_uid(claim) || volume.is_none_or(|volume| volume.content != VolumeContent::Present) {
                return Err(format!("INV-N4: after the undo, {claim} lacks its data"));
            }
        }
        Ok(())
    }

    fn protect(&mut self, replicas: &ReturningReplicas<'_>, claim: &ObjectKey) -> Result<(), String> {
        for _ in 0..MAX_STEPS {
            let seen = self.cluster.get(claim);
            let Some(patch) = replicas.protection_patch(&seen, &self.cluster) else { return Ok(()) };
            self.run_controllers(8, false)?;
            if self.cluster.get(claim) == seen {
                self.cluster.patch(claim, &patch, "the undo protects");
            }
        }
        Err(format!("INV-N4: the undo keeps writing {claim}"))
    }

    fn restore_claim(&mut self) -> Result<(), String> {
        let crash_at = self.rng.next_u64() as usize % 100;
        for step in 0..MAX_STEPS {
            if step == crash_at {
                self.crash(step.is_multiple_of(2));
            }
            self.run_controllers(2, false)?;
            if self.step()? {
                return Ok(());
            }
        }
        Err("INV-N4: the undo does not end".to_owned())
    }

    /// Takes fewer than `limit` steps. `is_wanted` tells whether the StatefulSet has its replicas again.
    fn run_controllers(&mut self, limit: u64, is_wanted: bool) -> Result<(), String> {
        for _ in 0..self.rng.next_u64() % limit {
            match self.rng.next_u64() % 8 {
                ordinal @ 0..=1 => self.step_replica(&format!("db-{ordinal}"), is_wanted),
                _ => self.cluster.step(self.rng.next_u64())?,
            }
        }
        Ok(())
    }

    /// The StatefulSet controller sets the owner of the claim. The pod ends afterwards, even if it is wanted again.
    fn step_replica(&mut self, pod: &str, is_wanted: bool) {
        if !self.cluster.has_uid(pod) {
            return;
        }
        let claim = key(CLAIMS, NAMESPACE, &format!("data-{pod}"));
        let object = self.cluster.get(&claim);
        let mut owners =
            object.pointer("/metadata/ownerReferences").and_then(Value::as_array).cloned().unwrap_or_default();
        let (kind, owner) = if is_wanted { ("StatefulSet", "db") } else { ("Pod", pod) };
        if owners.iter().any(|reference| text(reference, "/uid") == owner) {
            self.cluster.delete_by_user(&key(PODS, NAMESPACE, pod));
        } else {
            owners.retain(|reference| !is_wanted && is_protection(reference));
            owners.push(json!({ "kind": kind, "name": owner, "uid": owner, "controller": true }));
            self.cluster.patch(&claim, &json!({ "metadata": { "ownerReferences": owners } }), &format!("{owner} owns"));
        }
    }
}

fn scaled(replicas: u8) -> Value {
    let spec = json!({
        "replicas": replicas,
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    });
    json!({ "metadata": { "name": "db" }, "spec": spec })
}
