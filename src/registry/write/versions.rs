//! Tracks the field managers of a custom object across versions, which takes calls to its conversion webhook.

use futures::future::BoxFuture;
use serde_json::Value;

use super::change::Change;
use super::compare::normalize_numbers;
use shoal_kube::managed::versions::VersionedWrite;
use shoal_kube::status::Status;

/// Applies `config` to `old`.
pub(super) fn apply<'a>(
    write: VersionedWrite<'a>,
    old: &'a Value,
    config: &'a Value,
) -> BoxFuture<'a, Result<Value, Status>> {
    Box::pin(async move {
        let mut config = config.clone();
        normalize_numbers(write.resource, &mut config);
        write.apply(old, &config).await
    })
}

/// Takes the fields that `change` has changed from their managers in other versions, unless [`apply`] has done so.
pub(super) fn note_update<'a>(
    write: VersionedWrite<'a>,
    change: Change<'a>,
    old: &'a Value,
    new: &'a mut Value,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        match change {
            Change::Apply(_) | Change::ApplyOwn(_) => {}
            Change::ApplyScale(_) => write.note_update(old, new).await?,
            // As in Kubernetes, an update does not fail because its managers cannot be tracked.
            _ => {
                let write = VersionedWrite { force: true, ..write };
                if let Err(error) = write.note_update(old, new).await {
                    tracing::debug!(%error, "failed to update the field managers of other versions");
                }
            }
        }
        Ok(())
    })
}
