//! The record of scheduled backups: which files exist on which node, and the last success and failure.
//!
//! The record is one JSON document in a ConfigMap. The leader adds the files that it writes. Every replica adds the
//! files in its backup directory that are not recorded yet, such as those of an older release.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_kube::print::human_duration;
use shoal_model::{CollectTree as _, Timestamp};

/// The ConfigMap of `kube-system` that holds the record.
pub const CONFIG_MAP: &str = "shoal-backups";
/// The ConfigMap with the same record for `backup.repository`. An older leader would drop a new field of the first.
pub const REPOSITORY_CONFIG_MAP: &str = "shoal-repository-backups";
/// The Secret of `kube-system` that opens `backup.repository`.
pub const REPOSITORY_SECRET: &str = "shoal-backup-repository";
/// The key of the record in the ConfigMap.
pub const KEY: &str = "history.json";
/// Maximum number of recorded files. The oldest are forgotten first.
pub const MAX_FILES: usize = 500;
/// Maximum total length of the recorded paths, so that the record fits into a ConfigMap.
const MAX_PATH_BYTES: usize = 256 * 1024;
/// A backup is overdue this long after two intervals have passed.
const OVERDUE_MARGIN: Duration = Duration::from_mins(5);

/// The record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupHistory {
    /// The leader's schedule; `None` if scheduled backups are off.
    pub schedule: Option<BackupSchedule>,
    pub last_success: Option<BackupRecord>,
    pub last_failure: Option<BackupFailure>,
    /// Failed attempts since the cluster was created.
    pub failures_total: u64,
    /// Failed attempts since the last success.
    pub consecutive_failures: u64,
    /// The files, oldest first.
    pub files: Vec<BackupRecord>,
}

/// The settings of the schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupSchedule {
    pub directory: String,
    pub every_seconds: u64,
    /// When these settings took effect, in RFC 3339.
    pub since: String,
}

/// One backup file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupRecord {
    /// RFC 3339 in UTC, so the text sorts by time.
    pub time: String,
    /// The node that wrote the file, or else the first node that found it.
    pub node: String,
    pub path: String,
    pub size_bytes: u64,
    pub encrypted: bool,
}

/// A failed attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFailure {
    /// RFC 3339.
    pub time: String,
    pub node: String,
    pub message: String,
}

/// The result of a node's scan for backup files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInventory {
    /// The files in the node's backup directory.
    pub found: Vec<BackupRecord>,
    /// The paths that are recorded for the node and no longer exist.
    pub missing: BTreeSet<String>,
}

/// The summary in the status response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupStatus {
    pub schedule: Option<BackupSchedule>,
    pub last_success: Option<BackupRecord>,
    pub last_failure: Option<BackupFailure>,
    pub failures_total: u64,
    /// The number of recorded files.
    pub files: usize,
    /// Set if the schedule is failing or overdue.
    pub problem: Option<String>,
}

impl BackupRecord {
    /// Whether the backup is in this directory or repository.
    fn is_at(&self, location: &str) -> bool {
        self.path.strip_prefix(location.trim_end_matches('/')).is_some_and(|rest| rest.starts_with(['/', '#']))
    }
}

impl BackupHistory {
    /// Parses the value of [`KEY`]. A missing or damaged record is empty; the next scans rebuild it.
    pub fn parse(text: Option<&str>) -> Self {
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Records the leader's settings. An empty `directory` turns the schedule off.
    pub fn set_schedule(&mut self, directory: &str, every: Duration, now: Timestamp) {
        let every_seconds = every.as_secs();
        if directory.is_empty() {
            self.schedule = None;
            self.consecutive_failures = 0;
        } else if self
            .schedule
            .as_ref()
            .is_none_or(|old| old.directory != directory || old.every_seconds != every_seconds)
        {
            self.schedule = Some(BackupSchedule { directory: directory.into(), every_seconds, since: now.rfc3339() });
        }
    }

    /// Records a new backup, and the paths that were removed to make room for it.
    pub fn add_success(&mut self, file: BackupRecord, removed: &BTreeSet<String>) {
        // In a shared directory, the removed files may be recorded for earlier leaders.
        self.files.retain(|old| old.path != file.path && !removed.contains(&old.path));
        self.files.push(file.clone());
        self.last_success = Some(file);
        self.consecutive_failures = 0;
        self.trim();
    }

    /// Records a failed attempt.
    pub fn add_failure(&mut self, failure: BackupFailure) {
        self.last_failure = Some(failure);
        self.failures_total += 1;
        self.consecutive_failures += 1;
    }

    /// Merges the scan of `node`. A file in a shared directory is recorded once.
    pub fn add_inventory(&mut self, node: &str, inventory: &BackupInventory) {
        self.files.retain(|file| file.node != node || !inventory.missing.contains(&file.path));
        let known: BTreeSet<&str> = self.files.iter().map(|file| file.path.as_str()).collect_tree();
        let unknown = inventory.found.iter().filter(|file| !known.contains(file.path.as_str()));
        let unknown: Vec<_> = unknown.map(|file| BackupRecord { node: node.to_owned(), ..file.clone() }).collect();
        self.files.extend(unknown);
        self.trim();
    }

    /// The newest backup that is known at the schedule's location. A success at an earlier one says nothing about it.
    pub fn newest(&self) -> Option<&BackupRecord> {
        let is_current = |file: &&BackupRecord| self.schedule.as_ref().is_none_or(|own| file.is_at(&own.directory));
        self.last_success.iter().chain(&self.files).filter(is_current).max_by_key(|file| &file.time)
    }

    /// The IDs of the recorded backups in the repository at `location`. They are the identity of that repository.
    pub fn backup_ids<'a>(&'a self, location: &'a str) -> impl Iterator<Item = &'a str> {
        let all = self.last_success.iter().chain(&self.files);
        all.filter_map(move |file| file.path.strip_prefix(location)?.strip_prefix('#'))
    }

    /// The summary; `None` if there is no schedule and no file.
    pub fn status(&self, now: Timestamp) -> Option<BackupStatus> {
        (self.schedule.is_some() || !self.files.is_empty()).then(|| BackupStatus {
            schedule: self.schedule.clone(),
            last_success: self.newest().cloned(),
            last_failure: self.last_failure.clone(),
            failures_total: self.failures_total,
            files: self.files.len(),
            problem: self.problem(now),
        })
    }

    fn problem(&self, now: Timestamp) -> Option<String> {
        let schedule = self.schedule.as_ref()?;
        if let Some(failure) = self.last_failure.as_ref().filter(|_| self.consecutive_failures > 0) {
            return Some(format!("scheduled backups are failing on {}: {}", failure.node, failure.message));
        }
        // A write that hangs, as on an unreachable NFS server, never reports a failure.
        let times = self.newest().map(|file| &file.time).into_iter().chain([&schedule.since]);
        let silence = now.since(times.filter_map(|time| Timestamp::parse(time)).max()?);
        let limit = Duration::from_secs(schedule.every_seconds.saturating_mul(2)).saturating_add(OVERDUE_MARGIN);
        (silence > limit).then(|| {
            let silence = human_duration(i64::try_from(silence.as_secs()).unwrap_or(i64::MAX));
            format!(
                "no scheduled backup has finished for {silence}; check that the leader can write to {}",
                schedule.directory
            )
        })
    }

    fn trim(&mut self) {
        self.files.sort();
        let mut bytes = 0;
        let fits = |file: &&BackupRecord| {
            bytes += file.path.len();
            bytes <= MAX_PATH_BYTES
        };
        let kept = self.files.iter().rev().take(MAX_FILES).take_while(fits).count();
        self.files.drain(..self.files.len() - kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn file(node: &str, second: usize) -> BackupRecord {
        let time = (Timestamp(0) + Duration::from_secs(second as u64)).rfc3339();
        BackupRecord { node: node.into(), path: format!("/b/{second}"), time, ..BackupRecord::default() }
    }

    fn listed(history: &BackupHistory) -> Vec<String> {
        history.files.iter().map(|file| format!("{}:{}", file.node, file.path)).collect()
    }

    #[test]
    fn backup_files_of_all_nodes_are_recorded_once_and_forgotten_when_removed() {
        let mut history = BackupHistory::default();
        let found = |seconds: &[usize]| BackupInventory {
            found: seconds.iter().map(|second| file("", *second)).collect(),
            ..BackupInventory::default()
        };
        history.add_inventory("a", &found(&[1, 2]));
        history.add_inventory("b", &found(&[2, 3, 4]));
        history.add_success(file("c", 4), &BTreeSet::from(["/b/1".to_owned()]));
        assert_eq!(listed(&history), ["a:/b/2", "b:/b/3", "c:/b/4"]);
        let missing = BTreeSet::from(["/b/2".to_owned(), "/b/3".to_owned()]);
        history.add_inventory("b", &BackupInventory { missing, ..BackupInventory::default() });
        assert_eq!(listed(&history), ["a:/b/2", "c:/b/4"]);
    }

    #[test]
    fn backup_record_is_bounded_and_stable() {
        let mut history = BackupHistory::default();
        let found = (0..MAX_FILES + 7).map(|second| file("a", second)).collect();
        let inventory = BackupInventory { found, ..BackupInventory::default() };
        history.add_inventory("a", &inventory);
        assert_eq!((history.files.len(), history.files[0].path.as_str()), (MAX_FILES, "/b/7"));
        let before = history.clone();
        history.add_inventory("a", &inventory);
        assert_eq!(history, before);
    }

    #[test]
    fn backup_problem_lasts_from_a_failure_or_a_long_silence_until_a_success() {
        let start = Timestamp(0);
        let mut history = BackupHistory::default();
        assert_eq!(history.status(start), None);
        history.set_schedule("/b", HOUR, start);
        assert_eq!(history.problem(start + HOUR * 2), None);
        assert!(history.problem(start + HOUR * 3).unwrap().contains("no scheduled backup has finished for 3h"));
        history.add_failure(BackupFailure { node: "a".into(), message: "disk full".into(), time: start.rfc3339() });
        assert_eq!(history.problem(start).unwrap(), "scheduled backups are failing on a: disk full");
        history.add_success(file("a", 7200), &BTreeSet::new());
        assert_eq!((history.problem(start + HOUR * 3), history.failures_total), (None, 1));
        history.set_schedule("/b2", HOUR, start);
        assert_eq!(history.status(start).unwrap().last_success, None, "the new location has had no success");
        history.set_schedule("", HOUR, start);
        assert_eq!(history.problem(start + HOUR * 100), None);
    }
}
