//! Moves deleted local volumes into the node's trash, and back for `shoal undo`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::mounter::{self, VolumeServices};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Backoff, ObjectKey, Scope, Timestamp};
use shoal_plan::storage::VolumeFacts;
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::moves::ActiveMove;
use shoal_plan::storage::node_volume;
use shoal_plan::{select, write};
use shoal_procedure::copies::TrashSelector;
use shoal_procedure::undo::resources::{ACCEPT_DATA_LOSS, EPHEMERAL, FROM_TRASH, PURGE};
use shoal_runtime::Error;
use shoal_runtime::volume::{LocalVolumes, NodeVolume, Replacement, TrashRequest};
use shoal_view::{Stored as _, WatchEvent, Watcher};

/// An attempt that the trash refuses for lack of space has measured the whole volume.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(2));

/// Deletes a released volume. Its data goes to the trash if that is enabled and the disk has space.
pub(super) async fn delete(parts: &VolumeServices, volume: &Object, source: &NodeVolume) -> Result<(), Error> {
    let Some(volumes) = parts.volumes.local() else { return mounter::delete(parts, source).await };
    if let Some((PURGE, data)) = local::source(volume) {
        let Some((name, time)) = data.split_once('@') else { return volumes.purge(source, None).await };
        let until = time.parse().map(Timestamp).map_err(|_| Error::Config(format!("invalid purge source {data:?}")))?;
        return volumes.purge(&NodeVolume { handle: name.to_owned(), ..source.clone() }, Some(until)).await;
    }
    let is_kept = select::annotation(volume, EPHEMERAL).is_none();
    let lock = mounter::exclusive(parts, source).await?;
    let slot = volumes.move_to_trash(source, volume.revision.0, is_kept, request(parts, volume)).await?;
    drop(lock);
    let deleted = mounter::delete(parts, source).await;
    drop(slot);
    volumes.trash().notify();
    deleted
}

/// Fills the volumes that an undo has created and reports evictions, until the agent ends.
pub(super) async fn run(parts: VolumeServices, volumes: Arc<LocalVolumes>) {
    let scope = Scope::resource(id::PERSISTENT_VOLUMES, None);
    let mut watcher = Watcher::new(parts.objects.clone(), scope.clone());
    let mut due: BTreeSet<ObjectKey> = BTreeSet::new();
    // For each volume whose last attempt has failed: the delay before the next one, and its time.
    let mut retries: BTreeMap<ObjectKey, (Duration, Instant)> = BTreeMap::new();
    loop {
        let retry_at = retries.values().map(|(_, at)| *at).min();
        tokio::select! {
            biased;
            event = watcher.next() => match event {
                WatchEvent::Listed(records) => due.extend(records.iter().map(|record| record.key.clone())),
                WatchEvent::Changed(batch) => {
                    due.extend(batch.changes.iter().map(|change| &change.record.key).filter(|key| scope.covers(key)).cloned());
                }
            },
            messages = volumes.trash().evictions() => report_evictions(&parts, messages).await,
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
        }
        due.extend(retries.iter().filter(|(_, (_, at))| *at <= Instant::now()).map(|(key, _)| key.clone()));
        for key in std::mem::take(&mut due) {
            let waited = retries.remove(&key).map_or(Duration::ZERO, |(delay, _)| delay);
            if let Err(error) = Box::pin(restore(&parts, &volumes, &key)).await {
                tracing::warn!(volume = %key.name, %error, "failed to restore a volume from the trash; retrying");
                let delay =
                    if matches!(error, Error::Busy(_)) { RETRY_BACKOFF.first } else { RETRY_BACKOFF.after(waited) };
                retries.insert(key, (delay, Instant::now() + delay));
            }
        }
    }
}

async fn restore(parts: &VolumeServices, volumes: &Arc<LocalVolumes>, key: &ObjectKey) -> Result<(), Error> {
    Box::pin(super::volume_recovery::serve(parts, volumes, key)).await?;
    let waiting = || {
        let volume = parts.objects.get(key)?.object();
        let is_from_trash =
            local::is_populating(&volume) && local::source(&volume).is_some_and(|(kind, _)| kind == FROM_TRASH);
        let is_released = VolumeTask::of(&volume, &parts.node.name).is_some();
        (is_from_trash && local::is_on(&volume, &parts.node.name) && !is_released).then_some(volume)
    };
    if waiting().is_none() {
        return Ok(());
    }
    // This replica may be behind: the volume may have been restored and deleted again long ago.
    if !parts.quorum.answers().await {
        return Err(Error::Busy("the cluster has no quorum".to_owned()));
    }
    let Some(volume) = waiting() else { return Ok(()) };
    let Ok(source) = node_volume::of_persistent(&volume) else { return Ok(()) };
    let Some(selector) = local::source(&volume).and_then(|(_, id)| TrashSelector::parse(id)) else { return Ok(()) };
    // A deletion takes this lock too, so no data is installed after it.
    let lock = mounter::exclusive(parts, &source).await?;
    if waiting().is_none_or(|now| now.revision != volume.revision) {
        return Ok(());
    }
    if ActiveMove::of(&volume).is_some() {
        return Err(Error::Busy("the volume is moving".to_owned()));
    }
    let recovered = volumes.recover(&source, selector, request(parts, &volume)).await;
    drop(lock);
    let commands = match recovered {
        Ok(Some(Replacement::Trashed(id))) => {
            let message = format!("An undo replaced the volume's data, which is now copy {id} in the node's trash");
            vec![
                VolumeTask::Provision.report(&volume, Ok(())),
                write::event(&volume, false, "VolumeDataReplaced", message),
            ]
        }
        Ok(Some(_)) => vec![VolumeTask::Provision.report(&volume, Ok(()))],
        Ok(None) => {
            let message =
                "the node's trash no longer has the data: it has expired, was purged, or was released for disk space";
            vec![VolumeTask::Delete.report(&volume, Ok(())), write::event(&volume, true, "ProvisioningFailed", message)]
        }
        Err(error) => {
            mounter::write(parts, vec![VolumeTask::Provision.report(&volume, Err(error.to_string()))]).await?;
            return Err(error);
        }
    };
    let reported = mounter::write(parts, commands).await;
    // The watch delivers a newer version, which is then reported on.
    reported
        .or_else(|error| if waiting().is_some_and(|now| now.revision == volume.revision) { Err(error) } else { Ok(()) })
}

/// The events are about the Node, because the claim and its namespace may be gone.
async fn report_evictions(parts: &VolumeServices, messages: Vec<String>) {
    let key = ObjectKey::new(id::NODES, "", &parts.node.name);
    let Some(node) = parts.objects.get(&key).map(|record| record.object()) else { return };
    let events = messages.into_iter().map(|message| write::event(&node, true, "VolumeTrashEvicted", message)).collect();
    if let Err(error) = mounter::write(parts, events).await {
        tracing::warn!(%error, "failed to report evictions from the volume trash");
    }
}

fn request(parts: &VolumeServices, volume: &Object) -> TrashRequest {
    let claim = VolumeFacts::of(volume).ok().and_then(|facts| facts.claim.clone());
    TrashRequest {
        claim: claim.map_or_default(|(key, _)| format!("{}/{}", key.namespace, key.name)),
        now: parts.clock.now(),
        // The consent names its source, so that it does not apply to a later undo.
        accepts_loss: select::annotation(volume, ACCEPT_DATA_LOSS)
            .is_some_and(|source| Some(source) == select::annotation(volume, local::SOURCE)),
    }
}
