//! Restores the claims that the scale-down of a StatefulSet deleted, before the replicas return.

use tokio::time::Instant;

use super::restore::{self, WORK_TIME};
use super::rows;
use super::session::{UndoBody, UndoSession, UndoWrite};
use crate::target::{ResourceRef, row};
use crate::write::history::Undoing;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoRequest};
use shoal_procedure::undo::resources::CLAIMS;
use shoal_procedure::undo::scale::ReturningReplicas;

/// Stops the scale-down from deleting more claims. Returns `false` if another write to one of them came first.
///
/// This precedes [`run`], so each claim is either protected or in the history.
pub(super) async fn protect(
    session: UndoSession<'_>,
    update: &HistoryEntry,
    replicas: &ReturningReplicas<'_>,
) -> Result<bool, Status> {
    let replica = session.replica();
    let mut is_complete = true;
    for (key, _) in replica.store.keys(&rows::scope(CLAIMS, Some(&update.key.namespace)), "") {
        let claim = if replicas.uses(&key.name) { replica.live(&key).transpose()? } else { None };
        let Some(claim) = claim else { continue };
        let Some(patch) = replicas.protection_patch(&claim, &replica) else {
            // The pod may have become the claim's owner and ended since the claim was read.
            is_complete &= replica.live(&key).transpose()? == Some(claim);
            continue;
        };
        let write = UndoWrite {
            target: ResourceRef::object(row(id::PERSISTENT_VOLUME_CLAIMS)?, &key.namespace, &key.name),
            body: UndoBody::MergePatch(patch),
            undoing: Undoing { revision: update.revision, uid: None },
            dry_run: false,
        };
        match session.write_claim_owners(write).await {
            Err(status) if matches!(status.reason, Reason::Conflict | Reason::NotFound) => is_complete = false,
            written => written?,
        }
    }
    Ok(is_complete)
}

/// Takes the next steps, and reports on each claim. `update` may be reverted once none is waiting or has failed.
pub(super) async fn run(
    session: UndoSession<'_>,
    update: &HistoryEntry,
    replicas: &ReturningReplicas<'_>,
    request: &UndoRequest,
) -> Result<Vec<ObjectReport>, Status> {
    let replica = session.replica();
    let deletions = replica.deletions_around(update).await;
    let claims = replicas.deleted_claims(&deletions);
    let preview = restore_each(session, &claims, &UndoRequest { dry_run: true, ..request.clone() }).await;
    if request.dry_run {
        return Ok(preview);
    }
    let failures: Vec<_> = preview.into_iter().filter(|claim| claim.outcome == ObjectOutcome::Failed).collect();
    Ok(if failures.is_empty() { restore_each(session, &claims, request).await } else { failures })
}

async fn restore_each(session: UndoSession<'_>, claims: &[&HistoryEntry], request: &UndoRequest) -> Vec<ObjectReport> {
    let deadline = Instant::now() + WORK_TIME;
    let mut reports = Vec::new();
    for claim in claims {
        let report = |outcome, message: &str| ObjectReport::new(&claim.key, outcome, message);
        let is_name_taken = session.replica().live_uid(&claim.key).is_some_and(|uid| uid != claim.header.uid);
        if is_name_taken {
            let (outcome, advice) = if request.force {
                (ObjectOutcome::Skipped, "")
            } else {
                (ObjectOutcome::Failed, "; --force uses that one")
            };
            let revision = claim.revision;
            reports.push(report(
                outcome,
                &format!("it was deleted in revision {revision}, and another claim has its name{advice}"),
            ));
        } else if Instant::now() >= deadline {
            reports.push(report(ObjectOutcome::Waiting, "it is next"));
        } else {
            match Box::pin(restore::run(session, claim, request)).await {
                Ok(restored) => reports.extend(restored.objects),
                Err(status) => reports.push(report(ObjectOutcome::Failed, &status.message)),
            }
        }
    }
    reports
}
