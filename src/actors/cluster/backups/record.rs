//! Reads and changes the records of the two schedules: backup files, and backups in a repository.

use crate::cluster::cluster_config::{self, ClusterConfig, Entries};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::backups::{BackupHistory, BackupStatus, CONFIG_MAP, KEY, REPOSITORY_CONFIG_MAP};
use shoal_store::Store;

/// The record in the ConfigMap `name` of the local replica.
pub fn read(store: &Store, name: &str) -> BackupHistory {
    let record = store.get(&ObjectKey::new(id::CONFIG_MAPS, cluster_config::NAMESPACE, name));
    record.and_then(|record| cluster_config::page(&record).ok()).map_or_default(|page| parse(&page.entries))
}

/// Changes a record with compare-and-swap. A cluster without that schedule gets no ConfigMap.
pub async fn update(
    config: &ClusterConfig,
    name: &str,
    change: impl Fn(&mut BackupHistory) + Send + Sync,
) -> Result<(), Status> {
    let before = config.read(id::CONFIG_MAPS, name)?.map_or_default(|page| parse(&page.entries));
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return Ok(());
    }
    let update = |entries: Option<&Entries>| {
        let mut history = entries.map_or_default(parse);
        change(&mut history);
        let text = serde_json::to_string(&history).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Entries::from([(KEY.to_owned(), text)]))
    };
    config.change(id::CONFIG_MAPS, name, update).await
}

/// The summary for `shoal status`: that of a schedule with a problem, or else of one that is on.
pub fn status(store: &Store, now: Timestamp) -> Option<BackupStatus> {
    let summaries = [CONFIG_MAP, REPOSITORY_CONFIG_MAP].into_iter().filter_map(|name| read(store, name).status(now));
    summaries.max_by_key(|summary| (summary.problem.is_some(), summary.schedule.is_some()))
}

fn parse(entries: &Entries) -> BackupHistory {
    BackupHistory::parse(entries.get(KEY).map(String::as_str))
}
