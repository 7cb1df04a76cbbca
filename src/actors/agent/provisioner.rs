//! The node's side of the `local` provisioner: makes and removes the directories of its volumes, as `plan::storage::local` says.

use std::collections::BTreeSet;
use std::time::Duration;

use super::parts::AgentServices;
use shoal_api::identity::NODE_PREFIX;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope};
use shoal_plan::storage::local::VolumeTask;
use shoal_store::Error;
use shoal_view::Stored as _;

/// When what has failed is tried again.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Works until the agent ends.
pub async fn run(parts: AgentServices) {
    while let Err(error) = follow(&parts).await {
        tracing::warn!(%error, "the stream of persistent volumes was interrupted");
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn follow(parts: &AgentServices) -> Result<(), Error> {
    let scope = Scope::resource(id::PERSISTENT_VOLUMES, None);
    let (records, revision) = parts.objects.list(&scope)?;
    let mut due: BTreeSet<ObjectKey> = records.into_iter().map(|record| record.key.clone()).collect();
    let mut changes = parts.objects.watch(scope.clone(), revision)?;
    let (mut failed, mut again) = (BTreeSet::new(), tokio::time::interval(AGAIN_AFTER));
    again.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        while let Some(key) = due.pop_first() {
            if !tend(parts, &key).await {
                failed.insert(key);
            }
        }
        tokio::select! {
            biased;
            _ = again.tick(), if !failed.is_empty() => due.append(&mut failed),
            batch = changes.next() => {
                due.extend(batch?.changes.iter().map(|change| change.record.key.clone()).filter(|key| scope.covers(key)));
            }
        }
    }
}

/// Whether nothing is left to do about a volume.
async fn tend(parts: &AgentServices, key: &ObjectKey) -> bool {
    let look = || {
        let volume = parts.objects.get(key)?.object();
        Some((VolumeTask::of(&volume, &parts.node.name)?, volume))
    };
    let Some((task, volume)) = look() else { return true };
    // This replica may be behind: the policy may have become `Retain`, or the volume have been made and used long ago.
    if !parts.quorum.answers().await || look().is_none_or(|(_, newest)| newest.revision != volume.revision) {
        return false;
    }
    let outcome = match task {
        VolumeTask::Provision => parts.volumes.provision(&key.name).await,
        VolumeTask::Delete => parts.volumes.delete(&key.name).await,
    };
    let (done, report) = (outcome.is_ok(), task.report(&volume, outcome.map_err(|error| error.to_string())));
    parts.executor.execute(&format!("{NODE_PREFIX}{}", parts.node.name), 0, report).await.is_ok() && done
}
