//! Maintains the index of volume backups, and reports the volumes that have no recent backup.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use serde_json::Value;

use super::backups::host_paths::HostPaths;
use super::backups::record::read as read_history;
use super::backups::volumes::blocking;
use super::cluster_config::{self, ClusterConfig, Entries};
use shoal_archive::{BackupManifest, BackupRepository, RepositoryLocation, holds_images};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, Scope, SharedSort as _, Timestamp};
use shoal_plan::cluster::backups::REPOSITORY_CONFIG_MAP;
use shoal_plan::cluster::restore::mapping;
use shoal_plan::select;
use shoal_plan::storage::coverage::{BackupCandidate, BackupCoverage, BackupIndex, CONFIG_MAP, IndexedVolumes, KEY};
use shoal_procedure::copies::DataIdentity;
use shoal_store::Store;
use shoal_view::Stored as _;
use shoal_world::clock::Clock;

/// The most volumes without any kind of backup that a status response names.
const MAX_UNSAVED: usize = 100;

/// Evaluates the local replica at each scrape.
pub struct CoverageMetrics {
    pub store: Store,
    pub clock: Arc<dyn Clock>,
}

/// Updates the index after a scheduled backup. A failure is only logged, because the backup itself is intact.
pub async fn record(config: &ClusterConfig, repository: Arc<BackupRepository>, location: &str) {
    let recorded = async {
        let listing = blocking(move || repository.list()).await.map_err(|error| Status::internal(error.to_string()))?;
        let volumes = index_volumes(&listing.backups, Some(&config.cluster_uid()));
        replace(config, location, &|_| volumes.clone()).await
    };
    if let Err(status) = Box::pin(recorded).await {
        tracing::warn!(error = %status.message, "failed to update the index of volume backups; the next backup updates it");
    }
}

/// Stops counting the backups at `location`, until a backup can read the repository again.
pub async fn forget(config: &ClusterConfig, location: &str) -> Result<(), Status> {
    if config.read(id::CONFIG_MAPS, CONFIG_MAP)?.is_none() {
        return Ok(());
    }
    replace(config, location, &|index| index.without_backups(&index_key(location))).await
}

async fn replace(
    config: &ClusterConfig,
    location: &str,
    volumes: &(dyn Fn(&BackupIndex) -> IndexedVolumes + Sync),
) -> Result<(), Status> {
    let update = |entries: Option<&Entries>| -> Result<Entries, Status> {
        let index = parse(entries);
        let volumes = volumes(&index);
        let encoded = index.encode_with(&index_key(location), volumes);
        Ok(Entries::from([(KEY.to_owned(), encoded.map_err(|error| Status::internal(error.to_string()))?)]))
    };
    config.change(id::CONFIG_MAPS, CONFIG_MAP, update).await
}

/// The data that no backup saves: bound volumes of other drivers, and the inline volumes of `pods`.
pub fn unsaved<'a>(store: &Store, pods: impl Iterator<Item = &'a Object>) -> Vec<String> {
    let volumes = store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0);
    let volumes = volumes.iter().flat_map(|page| &page.records).filter_map(|record| record.object().value().ok());
    let is_foreign = |volume: &Value| mapping::node_of(volume).is_none() && text(volume, "/status/phase") == "Bound";
    let host_paths = HostPaths::of_store(store);
    let claims = volumes.filter(|volume| is_foreign(volume) && !is_excluded(store, volume));
    let claims = claims.filter(|volume| !host_paths.has_volume(text(volume, "/metadata/name")));
    let claims =
        claims.map(|volume| format!("volume {} (claim {})", text(&volume, "/metadata/name"), claim_of(&volume)));
    let inline = pods.flat_map(|pod| host_paths.other_inline_volumes(pod));
    let inline = inline.map(|(volume, workload)| format!("{volume} ({workload})")).chain(host_paths.unsaved());
    claims.chain(inline).collect_tree::<BTreeSet<_>>().into_iter().take(MAX_UNSAVED).collect()
}

/// The volumes in `backups`, which are sorted by time. With `cluster`, only those of the cluster with that UID.
pub fn index_volumes(backups: &[BackupManifest], cluster: Option<&str>) -> IndexedVolumes {
    let mut volumes = IndexedVolumes::new();
    for backup in backups.iter().filter(|backup| cluster.is_none_or(|cluster| backup.cluster == cluster)) {
        for saved in backup.volumes.iter().filter(|saved| !holds_images(&saved.name)) {
            let volume = volumes.entry(saved.name.clone()).or_default();
            volume.claim.clone_from(&saved.claim);
            let data = saved.content.data.as_ref().map_or_default(data_id);
            volume.backups.push((Timestamp::parse(&saved.time).unwrap_or_default(), backup.id.clone(), data));
        }
    }
    for volume in volumes.values_mut() {
        volume.backups.shared_sort_by(|one, other| other.cmp(one));
    }
    volumes
}

/// The text by which reports identify `data`.
pub fn data_id(data: &DataIdentity) -> String {
    format!("{}@{}", data.volume, data.created.0)
}

/// The same name for all spellings of a repository's location.
pub fn index_key(location: &str) -> String {
    match RepositoryLocation::parse(location) {
        Ok(RepositoryLocation::Directory(path)) => {
            std::path::absolute(&path).unwrap_or(path).components().collect::<PathBuf>().display().to_string()
        }
        Ok(bucket) => bucket.to_string(),
        Err(_) => location.to_owned(),
    }
}

/// `NAMESPACE/NAME` of the claim of a PersistentVolume; empty if it has none.
pub fn claim_of(volume: &Value) -> String {
    match text(volume, "/spec/claimRef/name") {
        "" => String::new(),
        name => format!("{}/{name}", text(volume, "/spec/claimRef/namespace")),
    }
}

/// The coverage of all local volumes; `None` if the store cannot be read. Only a replica has all the objects for it.
pub fn evaluate(store: &Store, now: Timestamp) -> Option<BackupCoverage> {
    let volumes = store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0).ok()?;
    let candidates = volumes.records.iter().filter_map(|record| candidate(store, &record.object().value().ok()?));
    let stored = store.get(&ObjectKey::new(id::CONFIG_MAPS, cluster_config::NAMESPACE, CONFIG_MAP));
    let entries = stored.and_then(|stored| cluster_config::page(&stored).ok()).map(|page| page.entries);
    let schedule = read_history(store, REPOSITORY_CONFIG_MAP).schedule;
    let interval = schedule.map(|schedule| Duration::from_secs(schedule.every_seconds));
    Some(parse(entries.as_ref()).coverage(HostPaths::of_store(store).adjust(candidates), interval, now))
}

impl fmt::Debug for CoverageMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CoverageMetrics")
    }
}

impl Collector for CoverageMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(coverage) = evaluate(&self.store, self.clock.now()) else { return Ok(()) };
        for (name, help, count) in [
            (
                "shoal_volume_backup_missing_volumes",
                "Local volumes that have no backup and are not excluded",
                coverage.missing,
            ),
            (
                "shoal_volume_backup_overdue_volumes",
                "Local volumes with a missing or stale backup, except new volumes that wait for the schedule",
                coverage.overdue,
            ),
            (
                "shoal_volume_backup_stale_volumes",
                "Local volumes whose newest backup is older than two intervals",
                coverage.stale,
            ),
        ] {
            let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}

fn candidate(store: &Store, volume: &Value) -> Option<BackupCandidate> {
    if mapping::node_of(volume).is_none() || !mapping::has_data(volume) {
        return None;
    }
    Some(BackupCandidate {
        volume: text(volume, "/metadata/name").to_owned(),
        claim: claim_of(volume),
        created: Timestamp::parse(text(volume, "/metadata/creationTimestamp")).unwrap_or_default(),
        is_excluded: is_excluded(store, volume),
    })
}

pub(super) fn is_excluded(store: &Store, volume: &Value) -> bool {
    let namespace = text(volume, "/spec/claimRef/namespace");
    let claim =
        store.get(&ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, text(volume, "/spec/claimRef/name")));
    let claim = claim.map(|claim| claim.object()).filter(|claim| claim.uid() == text(volume, "/spec/claimRef/uid"));
    claim.is_some_and(|claim| select::annotation(&claim, "shoal.dev/backup") == Some("false"))
}

fn parse(entries: Option<&Entries>) -> BackupIndex {
    BackupIndex::parse(entries.and_then(|entries| entries.get(KEY)).map(String::as_str))
}
