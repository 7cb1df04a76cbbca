//! `Node.status.volumesInUse`: the attachable volumes that have a record here, and so must not be detached.

use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use super::{AGAIN_AFTER, CALL_DEADLINE, VolumeServices, volumes, write};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::write::status_at;
use shoal_runtime::Error;

#[derive(Default)]
pub(super) struct InUseReport {
    /// Held from reading the records to the end of the write, so that an older list never follows a newer one.
    writing: Mutex<()>,
    pub changed: Notify,
}

/// Writes the list, whatever this replica says of it. Afterwards the replica has every detach that was decided without it.
pub(super) async fn announce(parts: &VolumeServices) -> Result<(), Error> {
    report(parts, true).await?;
    if parts.quorum.answers().await { Ok(()) } else { Err(Error::System("the quorum does not respond".to_owned())) }
}

/// Keeps the list true until the agent ends.
pub async fn run(parts: VolumeServices) {
    loop {
        if let Ok(Err(error)) = timeout(CALL_DEADLINE, report(&parts, false)).await {
            tracing::warn!(%error, "failed to report the volumes in use");
        }
        let _ = timeout(AGAIN_AFTER, parts.mounter.in_use.changed.notified()).await;
    }
}

async fn report(parts: &VolumeServices, always: bool) -> Result<(), Error> {
    let _writing = parts.mounter.in_use.writing.lock().await;
    let all = volumes(parts).await?;
    let wanted: Vec<Value> =
        all.lock().iter().filter(|(_, known)| known.record.attachable).map(|(name, _)| json!(name)).collect();
    let key = ObjectKey::new(id::NODES, "", &parts.node.name);
    let node = parts.objects.get(&key).and_then(|record| serde_json::from_slice::<Value>(&record.value).ok());
    if !always && node.is_none_or(|node| shoal_kube::json::list(&node, "/status/volumesInUse") == wanted) {
        return Ok(());
    }
    let status = json!({ "volumesInUse": (!wanted.is_empty()).then_some(wanted) });
    write(parts, vec![status_at(key, None, status)]).await
}
