//! The node's side of the local and NFS provisioners: makes and removes their volumes, as `plan::storage::local` says.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::mounter::{self, AGAIN_AFTER, VolumeServices};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope};
use shoal_plan::cluster::restore::{self, scope::RestoreScope};
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::{nfs, node_volume};
use shoal_plan::write;
use shoal_runtime::Error;
use shoal_view::{Stored as _, WatchEvent, Watcher};

/// Volumes that each queue makes or removes at the same time.
const MAX_AT_ONCE: usize = 8;

/// Works until the agent ends.
pub async fn run(parts: VolumeServices) {
    // Separate queues, so that an unreachable NFS server delays no local volume.
    futures::future::join(run_queue(&parts, |volume| !nfs::owns(volume)), run_queue(&parts, nfs::owns)).await;
}

async fn run_queue(parts: &VolumeServices, selects: fn(&Object) -> bool) {
    let scope = Scope::resource(id::PERSISTENT_VOLUMES, None);
    let mut watcher = Watcher::new(parts.objects.clone(), scope.clone());
    let mut due: BTreeSet<ObjectKey> = BTreeSet::new();
    let (mut failed, mut again) = (BTreeSet::new(), tokio::time::interval(AGAIN_AFTER));
    again.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut running, mut begun) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let next: Vec<_> = due.difference(&begun).take(MAX_AT_ONCE - begun.len()).cloned().collect();
        for key in next {
            due.remove(&key);
            begun.insert(key.clone());
            running.push(async move { (tend(parts, &key, selects).await, key) });
        }
        tokio::select! {
            biased;
            Some((done, key)) = running.next() => {
                begun.remove(&key);
                failed.extend((!done).then_some(key));
            }
            _ = again.tick(), if !failed.is_empty() => due.append(&mut failed),
            event = watcher.next() => match event {
                WatchEvent::Listed(records) => due.extend(records.iter().map(|record| record.key.clone())),
                WatchEvent::Changed(batch) => {
                    let keys = batch.changes.iter().map(|change| &change.record.key);
                    due.extend(keys.filter(|key| scope.covers(key)).cloned());
                }
            },
        }
    }
}

/// Whether nothing is left to do about a volume.
async fn tend(parts: &VolumeServices, key: &ObjectKey, selects: fn(&Object) -> bool) -> bool {
    let look = || {
        let volume = parts.objects.get(key)?.object();
        Some((VolumeTask::of(&volume, &parts.node.name).filter(|_| selects(&volume))?, volume))
    };
    let Some((task, volume)) = look() else { return true };
    // This replica may be behind: the policy may have become `Retain`, or the volume have been made and used long ago.
    if !parts.quorum.answers().await || look().is_none_or(|(_, newest)| newest.revision != volume.revision) {
        return false;
    }
    // The rest of a restore may bring back the volume's claim.
    let mark = parts.objects.get(&restore::mark_key()).map(|mark| mark.object().value().unwrap_or_default());
    let is_covered = |mark| RestoreScope::of_mark(mark).contains(key, || volume.value().unwrap_or_default());
    if task == VolumeTask::Delete && mark.as_ref().is_some_and(is_covered) {
        return false;
    }
    let Ok(source) = node_volume::of_persistent(&volume) else { return true };
    let (outcome, events) = match task {
        VolumeTask::Provision => {
            let outcome = match mounter::provision(parts, &source).await {
                // An undo has asked for an archive that is gone. As for the trash, the state `deleted` reports that.
                Err(error @ Error::NotFound(_)) if local::is_populating(&volume) => {
                    let event = write::event(&volume, true, "ProvisioningFailed", error.to_string());
                    return mounter::write(parts, vec![VolumeTask::Delete.report(&volume, Ok(())), event]).await.is_ok();
                }
                outcome => outcome.map_err(|error| error.to_string()),
            };
            let events = local::claim_events(&volume, &outcome, &|key| Some(parts.objects.get(key)?.object()));
            (outcome.map(drop), events)
        }
        VolumeTask::Delete if nfs::is_assigned_to(&volume, &parts.node.name) => {
            (mounter::delete(parts, &source).await.map_err(|error| error.to_string()), Vec::new())
        }
        VolumeTask::Delete => {
            let deleted = Box::pin(super::volume_trash::delete(parts, &volume, &source)).await;
            (deleted.map_err(|error| error.to_string()), Vec::new())
        }
    };
    let (done, report) = (outcome.is_ok(), task.report(&volume, outcome));
    mounter::write(parts, [report].into_iter().chain(events).collect()).await.is_ok() && done
}
