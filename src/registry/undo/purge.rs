//! Forgets an object for good: its history, that of the objects that were deleted with it, and their volume data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use super::rows::{self, UndoReader};
use super::session::{UndoBody, UndoSession, UndoWrite};
use crate::errors::store_failure;
use crate::target::{ResourceRef, row};
use crate::write::history::Undoing;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _, Timestamp};
use shoal_procedure::undo::body;
use shoal_procedure::undo::data::is_left_in_trash;
use shoal_procedure::undo::deletion::{DeletedMember, MemberRelation, with_volumes};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::purge::{PurgeStep, plan_purge};
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoReport, UndoRequest};
use shoal_procedure::undo::resources::{NAMESPACES, VOLUMES};
use shoal_store::Txn;

impl UndoSession<'_> {
    /// Purges an object that exists or was deleted. Repeating an interrupted request is safe.
    pub async fn purge(&self, request: &UndoRequest) -> Result<UndoReport, Status> {
        let own = self.entries_to_purge(request).await?;
        let Some(newest) = own.first() else { return self.purge_without_history(request).await };
        let report = |outcome, message: String| {
            let objects = vec![ObjectReport::new(&newest.key, outcome, message)];
            UndoReport { revision: request.revision, ..UndoReport::new(None, request.dry_run, objects) }
        };
        let replica = self.replica();
        let now = self.registry.world().clock.now();
        let in_progress = || Ok(report(ObjectOutcome::Waiting, "the deletion is still in progress".to_owned()));
        let Some((entries, members)) = collect(&replica, &own, now).await? else { return in_progress() };
        let volumes = match trashed_volumes(&members, &replica) {
            Ok(volumes) => volumes,
            Err(wait) => return Ok(report(ObjectOutcome::Waiting, wait)),
        };
        // The steps are valid only if no volume or dependent was deleted since the entries were read.
        if collect(&replica, &own, now).await?.is_none_or(|(again, _)| again != entries) {
            return in_progress();
        }
        let mut summary = format!("history entries: {}, volumes: {}", entries.len(), volumes.len());
        if members.iter().any(|member| is_left_in_trash(member, &replica)) {
            summary.push_str("; a claim exists again, so its copies stay in the trash until they expire");
        }
        if !request.dry_run {
            self.audit_access("purge", newest);
            let mut is_complete = true;
            for deletions in volumes.values() {
                is_complete &= Box::pin(self.remove_data(&replica, deletions)).await?;
            }
            if !is_complete {
                return Ok(report(ObjectOutcome::Waiting, "a volume has data on several nodes".to_owned()));
            }
            let uid = if request.revision.is_some() { newest.header.uid.as_str() } else { "" };
            let mut purged = vec![(&newest.key, uid)];
            for member in members.iter().filter(|member| member.relation != MemberRelation::Root) {
                purged.push((&member.entry.key, member.entry.header.uid.as_str()));
            }
            self.registry.mark_purged(&purged, self.caller.cause).await?;
            // The object's own entries go last, because a repeated request finds all others by them.
            let own: BTreeSet<&ObjectKey> = own.iter().map(|entry| &entry.row).collect_tree();
            let mut keys: Vec<ObjectKey> = entries.into_iter().collect();
            keys.shared_sort_by_key(|key| own.contains(key));
            for batch in keys.chunks(Txn::MAX_OPS) {
                rows::delete(replica.store, batch, self.caller.cause).await.map_err(|error| store_failure(&error))?;
            }
        }
        Ok(report(ObjectOutcome::Purged, summary))
    }

    /// The change log of a live object can outlast its history.
    async fn purge_without_history(&self, request: &UndoRequest) -> Result<UndoReport, Status> {
        let UndoRequest { resource, namespace, name, .. } = request;
        let key = ObjectKey {
            resource: resource.as_str().into(),
            namespace: namespace.as_str().into(),
            name: name.as_str().into(),
        };
        let mut detail = request.revision.map(|revision| format!(" with revision {revision}")).unwrap_or_default();
        let is_live = self.registry.store().get(&key).is_some();
        if is_live
            && request.revision.is_none()
            && !request.dry_run
            && self.registry.mark_purged(&[(&key, "")], self.caller.cause).await?
        {
            detail.push_str("; only its change log was purged");
        }
        Err(Status::new(Reason::NotFound, format!("{resource} {name:?} has no history{detail}")))
    }

    /// All entries of the name or, with a revision, those of the one object that it belongs to.
    async fn entries_to_purge(&self, request: &UndoRequest) -> Result<Vec<HistoryEntry>, Status> {
        if request.force || request.allow_empty_volumes || request.accept_data_loss {
            return Err(Status::bad_request("a purge takes none of force, allowEmptyVolumes and acceptDataLoss"));
        }
        self.catch_up(true).await?;
        let mut own = self.authorized_entries("delete", &request.resource, &request.namespace, &request.name).await?;
        if self.registry.history.requires_purge_verb.load(Ordering::Relaxed) {
            let allowed =
                self.authorized_entries("purge", &request.resource, &request.namespace, &request.name).await?;
            own.retain(|entry| allowed.binary_search_by(|other| entry.revision.cmp(&other.revision)).is_ok());
        }
        if let Some(revision) = request.revision {
            let uid = own.iter().find(|entry| entry.revision == revision).map(|entry| entry.header.uid.clone());
            if own.iter().any(|entry| uid.as_ref().is_some_and(|uid| *uid != entry.header.uid)) {
                // Without the last object of a name, `get` would reveal the one before it.
                self.authorize("list", &request.resource, &request.namespace, "").await?;
            }
            own.retain(|entry| Some(&entry.header.uid) == uid.as_ref());
        }
        Ok(own)
    }

    /// Asks one node to remove the data of a volume's `deletions`. Returns `false` if other nodes have to follow.
    async fn remove_data(&self, replica: &UndoReader<'_>, deletions: &[&HistoryEntry]) -> Result<bool, Status> {
        let Some(volume) = deletions.first() else { return Ok(true) };
        let write = UndoWrite {
            target: ResourceRef::object(row(id::PERSISTENT_VOLUMES)?, "", &volume.key.name),
            body: UndoBody::Create(body::purging_volume(volume, replica.body(volume)?)),
            undoing: Undoing { revision: volume.revision, uid: None },
            dry_run: false,
        };
        self.write_volume(write).await?;
        let on_node = deletions.iter().filter(|other| other.facts().node == volume.facts().node);
        let done: BTreeSet<ObjectKey> = on_node.map(|other| other.row.clone()).collect_tree();
        if deletions.iter().all(|other| done.contains(&other.row)) {
            return Ok(true);
        }
        let done: Vec<ObjectKey> = done.into_iter().take(Txn::MAX_OPS).collect();
        rows::delete(replica.store, &done, self.caller.cause).await.map_err(|error| store_failure(&error))?;
        Ok(false)
    }
}

/// The deletions of each volume whose data must be removed, or the reason to wait.
fn trashed_volumes<'m>(
    members: &'m [DeletedMember],
    replica: &UndoReader<'_>,
) -> Result<BTreeMap<&'m str, Vec<&'m HistoryEntry>>, String> {
    let mut volumes: BTreeMap<&str, Vec<&HistoryEntry>> = BTreeMap::new();
    for member in members {
        match plan_purge(member, replica) {
            PurgeStep::Forget => {}
            PurgeStep::RemoveData => {
                let volume = member.volume.as_ref().unwrap_or(&member.entry);
                volumes.entry(&volume.key.name).or_default().push(volume);
            }
            // The user may not be allowed to know the member's name.
            PurgeStep::Wait(reason) => return Err(format!("a {} is not gone yet: {reason}", member.entry.header.kind)),
        }
    }
    Ok(volumes)
}

/// The rows to delete with the entries `own`, and the deleted objects among them. `None` if more are to come.
async fn collect(
    replica: &UndoReader<'_>,
    own: &[HistoryEntry],
    now: Timestamp,
) -> Result<Option<(BTreeSet<ObjectKey>, Vec<DeletedMember>)>, Status> {
    let mut keys: BTreeSet<ObjectKey> = own.iter().map(|entry| entry.row.clone()).collect_tree();
    let mut members = Vec::new();
    for root in own.iter().filter(|entry| entry.kind.is_deletion()) {
        let Some(group) = replica.settled_group(root, now).await? else { return Ok(None) };
        let is_purged =
            |member: &&DeletedMember| matches!(member.relation, MemberRelation::Root | MemberRelation::Cascade);
        members.extend(group.members().iter().filter(is_purged).cloned());
        if root.is(NAMESPACES) && !replica.has_same_namespace(root) {
            // Also what had been deleted in the namespace before.
            let mut inside = replica.read(rows::keys(replica.store, Some(&root.key.name))).await;
            inside.retain(|entry| entry.header.namespace_uid == root.header.uid);
            keys.extend(inside.iter().map(|entry| entry.row.clone()));
            let deletions = replica.deletions_around(root).await;
            let deleted = inside.iter().filter(|entry| entry.kind.is_deletion());
            members.extend(with_volumes(deleted.map(|entry| (entry, MemberRelation::Cascade)), deletions.iter()));
        }
    }
    for member in &members {
        let entry = &member.entry;
        keys.insert(entry.row.clone());
        // An object that was restored keeps the rest of its history.
        if replica.live_uid(&entry.key).as_ref() == Some(&entry.header.uid) {
            continue;
        }
        let earlier = replica.entries_of(&entry.key.resource, &entry.key.namespace, &entry.key.name).await;
        keys.extend(earlier.into_iter().filter(|other| other.header.uid == entry.header.uid).map(|other| other.row));
        if let Some(volume) = member.volume.as_ref().filter(|volume| volume.facts().is_reclaimed) {
            let all = replica.entries_of(VOLUMES, "", &volume.key.name).await;
            keys.extend(
                all.into_iter().filter(|other| other.facts().claim_uid == entry.header.uid).map(|other| other.row),
            );
        }
    }
    Ok(Some((keys, members)))
}
