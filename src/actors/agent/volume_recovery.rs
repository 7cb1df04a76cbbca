//! Serves an undo's request to put a trash entry into a volume that exists again, as after a restore from a backup.

use std::sync::Arc;

use super::mounter::{self, VolumeServices};
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::{VolumeFacts, moves, node_volume};
use shoal_plan::{select, write};
use shoal_procedure::copies::TrashSelector;
use shoal_procedure::undo::resources::{ACCEPT_DATA_LOSS, RECOVERED, RECOVERY_GONE, RECOVERY_REPORT, RECOVERY_REQUEST};
use shoal_runtime::Error;
use shoal_runtime::volume::{LocalVolumes, TrashRequest};
use shoal_view::Stored as _;

/// Responds once to the request on the PersistentVolume `key`, if it has one. A refused request is not retried: the
/// data would otherwise be replaced whenever the pod stops, long after the undo has failed.
pub(super) async fn serve(parts: &VolumeServices, volumes: &Arc<LocalVolumes>, key: &ObjectKey) -> Result<(), Error> {
    let requesting = || {
        let volume = parts.objects.get(key)?.object();
        let is_open = select::annotation(&volume, RECOVERY_REQUEST).is_some()
            && select::annotation(&volume, RECOVERY_REPORT).is_none()
            && local::is_on(&volume, &parts.node.name)
            && local::state(&volume) == Some(local::PROVISIONED)
            && VolumeTask::of(&volume, &parts.node.name).is_none();
        is_open.then_some(volume)
    };
    if requesting().is_none() {
        return Ok(());
    }
    // This replica may be behind: the request may have been refused long ago.
    if !parts.quorum.answers().await {
        return Err(Error::Busy("the cluster has no quorum".to_owned()));
    }
    let Some(volume) = requesting() else { return Ok(()) };
    let report = match recover(parts, volumes, &volume).await {
        Ok(true) => RECOVERED.to_owned(),
        Ok(false) => RECOVERY_GONE.to_owned(),
        Err(Error::Busy(cause)) => format!("{cause}; run the undo again when no pod or move uses the claim"),
        Err(error) => format!("failed to put the deleted data into volume {}: {error}", key.name),
    };
    mounter::write(parts, vec![write::annotate(&volume, RECOVERY_REPORT, Some(&report))]).await
}

/// Returns whether the volume has the requested data now.
async fn recover(parts: &VolumeServices, volumes: &Arc<LocalVolumes>, volume: &Object) -> Result<bool, Error> {
    let wanted = select::annotation(volume, RECOVERY_REQUEST).unwrap_or_default();
    let Some(selector) = TrashSelector::parse(wanted) else { return Ok(false) };
    let source = node_volume::of_persistent(volume).map_err(Error::System)?;
    // A deletion takes this lock too, so no data is installed after it.
    let _lock = mounter::exclusive(parts, &source).await?;
    let newest = parts.objects.get(&volume.key).map(|record| record.object().revision);
    if newest != Some(volume.revision) {
        return Err(Error::Busy("the PersistentVolume has changed".to_owned()));
    }
    if moves::ActiveMove::of(volume).is_some() {
        return Err(Error::Busy("the volume is moving".to_owned()));
    }
    let claim = VolumeFacts::of(volume).ok().and_then(|facts| Some(facts.claim.as_ref()?.0.clone()));
    let request = TrashRequest {
        claim: claim.map_or_default(|claim| format!("{}/{}", claim.namespace, claim.name)),
        now: parts.clock.now(),
        accepts_loss: select::annotation(volume, ACCEPT_DATA_LOSS) == Some(wanted),
    };
    volumes.recover(&source, selector, request).await?;
    // Data without a label is from an older release's restore, and not the requested entry.
    let path = volumes.path(&source)?;
    Ok(volumes.label(&path).await?.is_some_and(|label| label.origin == wanted))
}
