//! Which local volumes have a recent backup.
//!
//! Only the holder of a passphrase can read a repository. So each backup, manual or scheduled, ends by copying the
//! repository's table of contents into a ConfigMap. That index serves reports only: no restore or deletion reads it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::{SharedSort as _, Timestamp, json_text};

/// The ConfigMap of `kube-system` that holds the [`BackupIndex`].
pub const CONFIG_MAP: &str = "shoal-volume-backups";
/// The key of the index in the ConfigMap.
pub const KEY: &str = "index.json";
/// Three quarters of the limit of a ConfigMap.
const MAX_INDEX_BYTES: usize = 768 * 1024;
/// The most volumes that a status response names.
const MAX_NAMED_VOLUMES: usize = 100;
/// The interval that is expected of manual backups. It is the default of `backup.every`.
const MANUAL_INTERVAL: Duration = Duration::from_hours(24);
/// A backup is stale this long after two intervals have passed.
const STALE_MARGIN: Duration = Duration::from_mins(5);

/// The volumes in one repository, by the name of the PersistentVolume.
pub type IndexedVolumes = BTreeMap<String, IndexedVolume>;

/// The backups of each volume, as of the last backup to each repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupIndex {
    /// By location.
    pub repositories: BTreeMap<String, IndexedVolumes>,
    /// Whether the last update dropped entries to fit into the ConfigMap.
    pub truncated: bool,
}

/// The backups of one volume in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexedVolume {
    /// `NAMESPACE/NAME`; empty if the volume had no PersistentVolumeClaim.
    pub claim: String,
    /// The time of the data, the ID of the backup, and the identity of the data or an empty text. Newest first.
    pub backups: Vec<(Timestamp, String, String)>,
}

/// A local volume that has data.
#[derive(Debug, Clone, Default)]
pub struct BackupCandidate {
    pub volume: String,
    pub claim: String,
    pub created: Timestamp,
    pub is_excluded: bool,
}

/// The numbers of local volumes by the state of their backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupCoverage {
    /// All local volumes with data, including the excluded ones.
    pub total: usize,
    pub excluded: usize,
    /// Volumes without a backup.
    pub missing: usize,
    /// Volumes whose newest backup is older than `max_age_seconds`.
    pub stale: usize,
    /// The missing and the stale, except for new volumes that wait for the schedule.
    pub overdue: usize,
    pub max_age_seconds: u64,
    /// Whether `backup.repository` is set.
    pub scheduled: bool,
    /// The missing and then the stale, oldest backup first. The list may be truncated.
    pub volumes: Vec<UncoveredVolume>,
}

/// A volume without a recent backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UncoveredVolume {
    /// RFC 3339 in UTC.
    pub last_backup: Option<String>,
    pub claim: String,
    pub volume: String,
}

impl BackupIndex {
    /// Parses the value of [`KEY`]. A damaged index is empty, so it raises the alert until a backup rebuilds it.
    pub fn parse(text: Option<&str>) -> Self {
        text.and_then(|text| json_text::read(text.as_bytes()).ok()).unwrap_or_default()
    }

    /// Replaces the entries of `repository`, and returns the new value of [`KEY`].
    pub fn encode_with(mut self, repository: &str, volumes: IndexedVolumes) -> serde_json::Result<String> {
        self.repositories.insert(repository.to_owned(), volumes);
        self.truncated = false;
        loop {
            self.repositories.retain(|_, volumes| !volumes.is_empty());
            let text = serde_json::to_string(&self)?;
            if text.len() <= MAX_INDEX_BYTES {
                return Ok(text);
            }
            self.shrink();
        }
    }

    /// Stops counting the backups in a repository that cannot be read. The index still remembers that it had some.
    pub fn without_backups(&self, repository: &str) -> IndexedVolumes {
        let mut volumes = self.repositories.get(repository).cloned().unwrap_or_default();
        volumes.values_mut().for_each(|volume| volume.backups.clear());
        volumes
    }

    /// Evaluates `candidates`. `interval` is that of the scheduled backups to a repository, if they are on.
    pub fn coverage(
        &self,
        candidates: Vec<BackupCandidate>,
        interval: Option<Duration>,
        now: Timestamp,
    ) -> BackupCoverage {
        let max_age = interval.unwrap_or(MANUAL_INTERVAL).saturating_mul(2).saturating_add(STALE_MARGIN);
        // A time far in the future comes from a wrong clock, and must not silence the alert.
        let is_recent = |time: Timestamp| now.since(time).max(time.since(now)) <= max_age;
        let mut coverage = BackupCoverage {
            total: candidates.len(),
            max_age_seconds: max_age.as_secs(),
            scheduled: interval.is_some(),
            ..BackupCoverage::default()
        };
        for BackupCandidate { volume, claim, created, is_excluded } in candidates {
            let saved = self.repositories.values().filter_map(|volumes| volumes.get(&volume));
            let times: Vec<Timestamp> = saved.flat_map(|saved| &saved.backups).map(|(time, ..)| *time).collect();
            coverage.excluded += usize::from(is_excluded);
            if is_excluded || times.iter().copied().any(is_recent) {
                continue;
            }
            let last_backup = times.into_iter().max().map(Timestamp::rfc3339);
            let is_waiting = last_backup.is_none() && coverage.scheduled && is_recent(created);
            coverage.missing += usize::from(last_backup.is_none());
            coverage.stale += usize::from(last_backup.is_some());
            coverage.overdue += usize::from(!is_waiting);
            coverage.volumes.push(UncoveredVolume { last_backup, claim, volume });
        }
        coverage.volumes.shared_sort_by(Ord::cmp);
        coverage.volumes.truncate(MAX_NAMED_VOLUMES);
        coverage
    }

    /// Halves the longest lists of backups. If each volume has only one left, drops the oldest tenth of the volumes.
    fn shrink(&mut self) {
        self.truncated = true;
        let mut all: Vec<&mut IndexedVolume> = self.repositories.values_mut().flat_map(BTreeMap::values_mut).collect();
        let longest = all.iter().map(|volume| volume.backups.len()).max().unwrap_or_default();
        if longest <= 1 {
            all.shared_sort_by(|one, other| one.backups.cmp(&other.backups));
            all.truncate(all.len().div_ceil(10));
        }
        for volume in all {
            volume.backups.truncate(longest / 2);
        }
        for volumes in self.repositories.values_mut() {
            volumes.retain(|_, volume| !volume.backups.is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(hours: i64) -> Timestamp {
        Timestamp(hours * 3_600_000_000)
    }

    fn saved(hours: &[i64]) -> IndexedVolume {
        IndexedVolume {
            claim: "c".repeat(200),
            backups: hours.iter().map(|at| (hour(*at), "id".into(), String::new())).collect(),
        }
    }

    fn updated(index: BackupIndex, repository: &str, volumes: IndexedVolumes) -> BackupIndex {
        BackupIndex::parse(Some(&index.encode_with(repository, volumes).unwrap()))
    }

    #[test]
    fn coverage_counts_missing_stale_and_overdue_volumes() {
        let hourly = Some(Duration::from_hours(1));
        for (backups, created, is_excluded, interval, expected) in [
            (vec![], 0, false, hourly, (1, 0, 1)),
            (vec![], 99, false, hourly, (1, 0, 0)),
            (vec![], 99, false, None, (1, 0, 1)),
            (vec![], 0, true, None, (0, 0, 0)),
            (vec![1], 0, true, None, (0, 0, 0)),
            (vec![98, 1], 0, false, hourly, (0, 0, 0)),
            (vec![97], 0, false, hourly, (0, 1, 1)),
            (vec![52], 0, false, None, (0, 0, 0)),
            (vec![51], 0, false, None, (0, 1, 1)),
            (vec![900], 0, false, None, (0, 1, 1)),
        ] {
            let index = updated(BackupIndex::default(), "/a", [("v".into(), saved(&backups))].into());
            let index = updated(index, "/b", [("other".into(), saved(&[100]))].into());
            let volume =
                BackupCandidate { volume: "v".into(), claim: String::new(), created: hour(created), is_excluded };
            let found = index.coverage(vec![volume], interval, hour(100));
            assert_eq!((found.missing, found.stale, found.overdue), expected, "{backups:?} {created} {interval:?}");
            assert_eq!(found.volumes.len(), found.missing + found.stale);
        }
    }

    #[test]
    fn backup_index_forgets_pruned_backups() {
        let index = updated(BackupIndex::default(), "/a", [("v".into(), saved(&[1]))].into());
        assert_eq!(updated(index, "/a", IndexedVolumes::new()), BackupIndex::default());
    }

    #[test]
    fn full_backup_index_drops_old_backups_before_volumes() {
        for (count, has_oldest) in [(2800, true), (4000, false)] {
            let volumes = (0..count).map(|at: i64| (at.to_string(), saved(&[at + 3, at + 2, at + 1, at]))).collect();
            let index = updated(BackupIndex::default(), "/a", volumes);
            assert!(index.truncated);
            assert_eq!(index.repositories["/a"].contains_key("0"), has_oldest);
            assert_eq!(index.repositories["/a"]["2000"].backups[0].0, hour(2003));
        }
    }
}
