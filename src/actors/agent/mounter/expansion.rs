//! Growth of published volumes whose claims wait for this node, as `plan::storage::expansion` says.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::MissedTickBehavior;

use super::{AGAIN_AFTER, Known, VolumeServices, call, driver, lock, remember, write};
use shoal_kube::resource::id::PERSISTENT_VOLUME_CLAIMS as CLAIMS;
use shoal_model::{CollectTree as _, ObjectKey, Scope};
use shoal_plan::storage::expansion::{Growth, NodeExpansion};
use shoal_view::{Stored as _, WatchEvent, Watcher};

/// Grows a volume, where that is due. The caller has its lock. A failure is the claim's to tell, and stops no pod.
pub(super) async fn grow(parts: &VolumeServices, mut known: Known) {
    let (Some(due), Some((uid, name))) = (due(parts, &known), known.published.first()) else { return };
    let (volume, at) = (&due.volume, parts.volumes.paths(&known.record, uid, name));
    let outcome =
        call(parts, volume, "volume_fs_resize", async { driver(parts, &volume.driver)?.grow(volume, &at).await }).await;
    if outcome == Ok(Growth::Done) {
        known.record.volume.size_bytes = volume.size_bytes;
        known.usage = Default::default();
    }
    let report = due.report(outcome.map_err(|error| error.to_string()), parts.clock.now());
    if let Err(error) = remember(parts, &known).await.and(write(parts, report).await) {
        tracing::warn!(volume = volume.handle, %error, "failed to report a volume expansion");
    }
}

/// Works until the agent ends.
pub async fn run(parts: VolumeServices) {
    let parts = &parts;
    let mut watcher = Watcher::new(parts.objects.clone(), Scope::resource(CLAIMS, None)).without_list();
    let mut again = tokio::time::interval(AGAIN_AFTER);
    again.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A volume is tried once between two ticks: a failure changes its claim, too.
    let (mut running, mut begun, mut ended) = (FuturesUnordered::new(), BTreeSet::new(), BTreeSet::new());
    loop {
        let changed: Option<BTreeSet<ObjectKey>> = tokio::select! {
            biased;
            Some(name) = running.next() => {
                ended.insert(name);
                continue;
            }
            _ = again.tick() => {
                begun.retain(|name| !ended.remove(name));
                None
            }
            event = watcher.next() => match event {
                WatchEvent::Listed(_) => None,
                WatchEvent::Changed(batch) => {
                    Some(batch.changes.iter().map(|change| change.record.key.clone()).collect_tree())
                }
            },
        };
        let Some(all) = parts.mounter.volumes.get() else { continue };
        for (name, known) in &*all.lock() {
            let is_touched = changed.as_ref().is_none_or(|keys| claim(known).is_some_and(|key| keys.contains(&key)));
            if is_touched && due(parts, known).is_some() && begun.insert(name.clone()) {
                running.push(lock_and_grow(parts, name.clone()));
            }
        }
    }
}

async fn lock_and_grow(parts: &VolumeServices, name: String) -> String {
    if let Ok((_held, known)) = lock(parts, &name).await {
        grow(parts, known).await;
    }
    name
}

fn due(parts: &VolumeServices, known: &Known) -> Option<NodeExpansion> {
    let get = |key: &ObjectKey| Some(parts.objects.get(key)?.object());
    NodeExpansion::of(get(&claim(known)?)?, &get)
        .filter(|due| due.volume.unique_name() == known.record.volume.unique_name())
}

fn claim(known: &Known) -> Option<ObjectKey> {
    known.record.claim.as_ref().map(|(namespace, name)| ObjectKey::new(CLAIMS, namespace, name))
}
