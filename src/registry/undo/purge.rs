//! Forgets an object for good: its history, that of the objects that were deleted with it, and their volume data.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::purge_data::PurgedData;
use super::rows::{self, UndoReader};
use super::session::UndoSession;
use crate::errors::store_failure;
use shoal_kube::status::{Reason, Status};
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _, Timestamp};
use shoal_procedure::undo::deletion::{DeletedMember, MemberRelation, with_volumes};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::purge::{PurgeStep, plan_purge};
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoReport, UndoRequest};
use shoal_procedure::undo::resources::NAMESPACES;
use shoal_store::Txn;

const EARLIER_PURGE: &str = "a node has not finished an earlier purge of the same volume";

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
        let uid = if request.revision.is_some() { newest.header.uid.as_str() } else { "" };
        let mut purged = vec![(&newest.key, uid)];
        let mut data = PurgedData::default();
        for member in &members {
            match plan_purge(member, &replica) {
                PurgeStep::Forget => {}
                PurgeStep::RemoveData => data.add_deleted(&replica, member.volume.as_ref().unwrap_or(&member.entry))?,
                PurgeStep::Wait(reason) => {
                    // The user may not be allowed to know the member's name.
                    let kind = &member.entry.header.kind;
                    return Ok(report(ObjectOutcome::Waiting, format!("a {kind} cannot be purged yet: {reason}")));
                }
            }
            if member.relation != MemberRelation::Root {
                purged.push((&member.entry.key, member.entry.header.uid.as_str()));
            }
        }
        for (key, uid) in &purged {
            data.add_live(&replica, key, uid)?;
        }
        // The steps are valid only if no volume or dependent was deleted since the entries were read.
        if collect(&replica, &own, now).await?.is_none_or(|(again, _)| again != entries) {
            return in_progress();
        }
        let summary = format!("history entries: {}, {}", entries.len(), data.summary(&replica));
        if !request.dry_run {
            self.audit_access("purge", newest);
            if !Box::pin(data.remove(*self, now)).await? {
                return Ok(report(ObjectOutcome::Waiting, EARLIER_PURGE.to_owned()));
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

    /// The change log of a live object, and the replaced data of a claim, can outlast its history.
    async fn purge_without_history(&self, request: &UndoRequest) -> Result<UndoReport, Status> {
        let UndoRequest { resource, namespace, name, .. } = request;
        let key = ObjectKey {
            resource: resource.as_str().into(),
            namespace: namespace.as_str().into(),
            name: name.as_str().into(),
        };
        let mut data = PurgedData::default();
        data.add_live(&self.replica(), &key, "")?;
        if request.revision.is_none() && !data.is_empty() {
            let summary = format!("history entries: 0, {}", data.summary(&self.replica()));
            let now = self.registry.world().clock.now();
            let object = if request.dry_run || Box::pin(data.remove(*self, now)).await? {
                ObjectReport::new(&key, ObjectOutcome::Purged, summary)
            } else {
                ObjectReport::new(&key, ObjectOutcome::Waiting, EARLIER_PURGE)
            };
            return Ok(UndoReport::new(None, request.dry_run, vec![object]));
        }
        let mut detail = request.revision.map_or_default(|revision| format!(" with revision {revision}"));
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
            let all = replica.entries_of(&volume.key.resource, "", &volume.key.name).await;
            keys.extend(
                all.into_iter().filter(|other| other.facts().claim_uid == entry.header.uid).map(|other| other.row),
            );
        }
    }
    Ok(Some((keys, members)))
}
