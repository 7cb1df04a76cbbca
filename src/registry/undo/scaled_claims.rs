//! Restores the claims that the scale-down of a StatefulSet deleted, before the replicas return.

use tokio::time::Instant;

use super::restore::{self, WORK_TIME};
use super::rows;
use super::session::UndoSession;
use shoal_kube::status::Status;
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoRequest};
use shoal_procedure::undo::resources::CLAIMS;
use shoal_procedure::undo::scale::ReturningReplicas;

/// Takes the next steps, and reports on each claim. `update` may be reverted once none is waiting or has failed.
pub(super) async fn run(
    session: UndoSession<'_>,
    update: &HistoryEntry,
    replicas: &ReturningReplicas<'_>,
    request: &UndoRequest,
) -> Result<Vec<ObjectReport>, Status> {
    let replica = session.replica();
    // The live claims are read before the history, so a claim that is deleted in between is in one of them.
    for (key, _) in replica.store.keys(&rows::scope(CLAIMS, Some(&update.key.namespace)), "") {
        if replicas.uses(&key.name)
            && let Some(claim) = replica.live(&key)
            && replicas.is_condemned(&claim?, &replica)
        {
            return Ok(vec![ObjectReport::new(&key, ObjectOutcome::Waiting, "the scale-down is still deleting it")]);
        }
    }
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
