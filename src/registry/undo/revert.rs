//! Selects the entry to undo, and reverts an update.

use super::list::{MAX_FIELDS, shown_fields};
use super::session::{UndoBody, UndoSession, UndoWrite};
use super::{restore, scaled_claims};
use crate::target::ResourceRef;
use crate::write::history::Undoing;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_procedure::undo::edit::Edit;
use shoal_procedure::undo::entry::{HistoryEntry, RowKind};
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoReport, UndoRequest, UndoState};
use shoal_procedure::undo::scale::ReturningReplicas;

/// Attempts of a revert that races with other writes to its object.
const MAX_ATTEMPTS: usize = 16;
/// Maximum number of conflicting fields in an error message.
const SHOWN_CONFLICTS: usize = 10;

impl UndoSession<'_> {
    /// Reverts an update, or takes the next steps that restore a deletion. Repeating the request is safe.
    pub async fn undo(&self, request: &UndoRequest) -> Result<UndoReport, Status> {
        self.catch_up(true).await?;
        let entries = self.readable_entries(&request.resource, &request.namespace, &request.name).await?;
        let entry = select(&entries, request)?;
        if let Some(obstacle) = entry.obstacle() {
            let message = format!("cannot undo revision {} of {}: {obstacle}", entry.revision, entry.key);
            return Err(Status::bad_request(message));
        }
        self.authorize_earlier_values(entry).await?;
        if entry.kind.is_deletion() {
            return Box::pin(restore::run(*self, entry, request)).await;
        }
        let edit: Edit = self.replica().body(entry)?;
        let mut claims = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            if let Some(report) = Box::pin(self.revert(entry, &edit, request, &mut claims)).await? {
                return Ok(report);
            }
        }
        Err(Status::new(Reason::Conflict, format!("{} keeps changing; nothing was reverted, try again", entry.key)))
    }

    /// Returns `None` if another write came first. `claims` gets the reports on the claims that the update deleted.
    async fn revert(
        &self,
        entry: &HistoryEntry,
        edit: &Edit,
        request: &UndoRequest,
        claims: &mut Vec<ObjectReport>,
    ) -> Result<Option<UndoReport>, Status> {
        let key = &entry.key;
        let refuse = |why: &str| {
            Status::new(Reason::Conflict, format!("cannot undo revision {} of {key}: {why}", entry.revision))
        };
        let replica = self.replica();
        let record = replica.store.get(key).ok_or_else(|| refuse("the object was deleted; undo its deletion first"))?;
        let resource = replica.resource(entry).ok_or_else(|| refuse("the API no longer has its version"))?;
        let current = self.registry.conversions().read(resource, &record).await?;
        if text(&current, "/metadata/uid") != entry.header.uid {
            return Err(refuse("the name now belongs to another object"));
        }
        let reverted = edit.revert(&current);
        if !reverted.conflicts.is_empty() && !request.force {
            let fields: Vec<&str> = reverted.conflicts.iter().take(SHOWN_CONFLICTS).map(String::as_str).collect();
            let why = format!("later writes changed the same fields: {}; --force overwrites them", fields.join(", "));
            return Err(refuse(&why));
        }
        let target = ResourceRef::object(resource, &key.namespace, &key.name);
        let write = |dry_run| UndoWrite {
            target,
            body: UndoBody::Replace(reverted.object.clone()),
            undoing: Undoing { revision: entry.revision, uid: None },
            dry_run,
        };
        if let Some(replicas) = ReturningReplicas::of(entry, edit, &current) {
            // No claim returns for a revert that would be rejected.
            if !is_accepted(self.write(write(true)).await)? {
                return Ok(None);
            }
            if !request.dry_run && !Box::pin(scaled_claims::protect(*self, entry, &replicas)).await? {
                return Ok(None);
            }
            let earlier = std::mem::replace(claims, scaled_claims::run(*self, entry, &replicas, request).await?);
            keep_restored(claims, &earlier);
            if let Some(report) = held_by_claims(entry, claims, request.dry_run) {
                return Ok(Some(report));
            }
        }
        let report = |outcome, message: &str| {
            let objects = [ObjectReport::new(key, outcome, message)].into_iter().chain(claims.iter().cloned());
            UndoReport::new(Some(entry), request.dry_run, objects.collect())
        };
        let Some(applied) = Edit::between(&current, &reverted.object) else {
            return Ok(Some(report(ObjectOutcome::Unchanged, "the fields already have their earlier values")));
        };
        let is_reverted = is_accepted(self.write(write(request.dry_run)).await)?;
        let fields = shown_fields(entry, &applied, MAX_FIELDS, false);
        Ok(is_reverted.then(|| UndoReport { fields, ..report(ObjectOutcome::Reverted, "") }))
    }
}

/// `false` if another write came first.
fn is_accepted(written: Result<(), Status>) -> Result<bool, Status> {
    match written {
        Err(status) if status.reason == Reason::Conflict => Ok(false),
        written => written.map(|()| true),
    }
}

/// A claim that an `earlier` attempt of this request has restored is not reported as unchanged.
fn keep_restored(claims: &mut [ObjectReport], earlier: &[ObjectReport]) {
    for (claim, earlier) in claims.iter_mut().zip(earlier) {
        if claim.outcome == ObjectOutcome::Unchanged && claim.name == earlier.name {
            claim.clone_from(earlier);
        }
    }
}

/// The response if the update cannot be reverted yet, because its replicas would get empty volumes.
fn held_by_claims(entry: &HistoryEntry, claims: &[ObjectReport], dry_run: bool) -> Option<UndoReport> {
    let mut report = UndoReport::new(Some(entry), dry_run, claims.to_vec());
    if report.state == UndoState::Failed {
        let message = "not reverted, because claims that the change deleted were not restored";
        report.objects.push(ObjectReport::new(&entry.key, ObjectOutcome::Failed, message));
    }
    (report.state != UndoState::Done).then_some(report)
}

/// The default is never a write of an undo, so that a repeated command does not undo itself.
fn select<'e>(entries: &'e [HistoryEntry], request: &UndoRequest) -> Result<&'e HistoryEntry, Status> {
    let found = match request.revision {
        Some(revision) => entries.iter().find(|entry| entry.revision == revision),
        None => entries
            .iter()
            .find(|entry| entry.kind != RowKind::Create && entry.header.undo_of.is_none())
            .or(entries.last()),
    };
    found.ok_or_else(|| {
        let wanted = request
            .revision
            .map_or_else(|| "no history".to_owned(), |revision| format!("no revision {revision} in its history"));
        let message = format!(
            "{} {:?} has {wanted}; it may have expired (undo.keep) or been purged",
            request.resource, request.name
        );
        Status::new(Reason::NotFound, message)
    })
}
