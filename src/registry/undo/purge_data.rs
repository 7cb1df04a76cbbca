//! Asks the nodes to remove the volume data of purged claims from the trash.

use std::collections::BTreeMap;

use serde_json::Value;

use super::rows::UndoReader;
use super::session::{UndoBody, UndoSession, UndoWrite};
use crate::target::{ResourceRef, row};
use crate::write::history::Undoing;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Timestamp};
use shoal_procedure::undo::body::{purging_volume, volume_of_content};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::purge::awaits_data;
use shoal_procedure::undo::resources::SNAPSHOT_CONTENTS;
use shoal_procedure::undo::view::{LiveVolume, UndoView as _};

/// The volumes of one purge by name, each with the nodes that may have copies.
#[derive(Default)]
pub(super) struct PurgedData(BTreeMap<String, Vec<PurgedPlace>>);

struct PurgedPlace {
    node: String,
    /// The PersistentVolume while it was on that node.
    volume: Value,
    /// The revision of its deletion, or 0 if it exists.
    revision: u64,
}

impl PurgedData {
    pub fn add_deleted(&mut self, replica: &UndoReader<'_>, volume: &HistoryEntry) -> Result<(), Status> {
        let node = volume.facts().node.clone();
        let saved = replica.body(volume)?;
        let saved = if volume.is(SNAPSHOT_CONTENTS) { volume_of_content(volume, &saved) } else { saved };
        self.add(&volume.key.name, PurgedPlace { node, volume: saved, revision: volume.revision });
        Ok(())
    }

    /// Adds the volume of `key` if that is a live claim. An empty `uid` matches any.
    pub fn add_live(&mut self, replica: &UndoReader<'_>, key: &ObjectKey, uid: &str) -> Result<(), Status> {
        let claim = if key.is(id::PERSISTENT_VOLUME_CLAIMS) { replica.object(key) } else { None };
        let Some(claim) = claim.filter(|claim| uid.is_empty() || claim.uid == uid) else { return Ok(()) };
        let volume = replica.live(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", &claim.volume_name));
        let Some(volume) = volume.transpose()? else { return Ok(()) };
        let live = LiveVolume::of(&volume);
        if live.claim_uid == claim.uid && !awaits_data(&live) && replica.is_node_ready(&live.node).is_some() {
            self.add(&claim.volume_name, PurgedPlace { node: live.node, volume, revision: 0 });
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn summary(&self, replica: &UndoReader<'_>) -> String {
        let is_partial = replica.has_older_nodes()
            && self.0.iter().any(|(name, places)| places.len() > 1 || replica.volume(name).is_some());
        let caveat = "; copies may stay in the trash until they expire, because an upgrade has not been finalized";
        format!("volumes: {}{}", self.0.len(), if is_partial { caveat } else { "" })
    }

    /// Returns `false` if an earlier request to one of the nodes is still open.
    pub async fn remove(self, session: UndoSession<'_>, now: Timestamp) -> Result<bool, Status> {
        let replica = session.replica();
        let mut requests = Vec::new();
        for (name, places) in self.0 {
            let is_name_free = replica.volume(&name).is_none();
            for (index, place) in places.into_iter().enumerate() {
                let other_name = format!("{name}-purge-{}", place.revision);
                if replica.volume(&other_name).is_some() {
                    return Ok(false);
                }
                if index == 0 && is_name_free {
                    requests.push((name.clone(), name.clone(), place));
                } else if !replica.has_older_nodes() {
                    // The volume can be deleted again before the node acts, and that deletion is not purged.
                    requests.push((other_name, format!("{name}@{}", now.0), place));
                }
            }
        }
        for (name, data, place) in requests {
            let write = UndoWrite {
                target: ResourceRef::object(row(id::PERSISTENT_VOLUMES)?, "", &name),
                body: UndoBody::Create(purging_volume(place.volume, &name, &data)),
                undoing: Undoing { revision: place.revision, uid: None },
                dry_run: false,
            };
            match session.write_volume(write).await {
                Err(status) if status.reason == Reason::AlreadyExists => return Ok(false),
                written => written?,
            }
        }
        Ok(true)
    }

    fn add(&mut self, name: &str, place: PurgedPlace) {
        let places = self.0.entry(name.to_owned()).or_default();
        if places.iter().all(|other| other.node != place.node) {
            places.push(place);
        }
    }
}
