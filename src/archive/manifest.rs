//! The record of one backup, and the rules that choose backups for a restore.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use shoal_model::CollectTree as _;
use shoal_procedure::copies::DataIdentity;

/// The format of the manifest and of the repository's layout that this release writes and reads.
pub(crate) const FORMAT: u32 = 1;

/// The start of the name under which a namespace's pushed images are saved. No PersistentVolume has an underscore.
pub(crate) const IMAGES_PREFIX: &str = "images_";
/// The same for a directory or a file of a node that is not a local volume.
pub const HOST_PATH_PREFIX: &str = "host_";

/// The last record that a backup writes. Data that no manifest names belongs to no backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupManifest {
    pub format: u32,
    /// Eight hexadecimal digits.
    pub id: String,
    /// When the backup began: RFC 3339 in UTC with microseconds, so the text sorts by time.
    pub time: String,
    /// The UID of the namespace `kube-system`. It survives a CA rotation and a restore.
    pub cluster: String,
    /// Whether the schedule took the backup.
    pub scheduled: bool,
    pub volumes: Vec<SavedVolume>,
    /// Local volumes that could not be saved. The backup is complete only if there are none.
    /// See also [`Self::is_saved_alone`].
    pub missing: Vec<OmittedVolume>,
    /// Volumes that were not to be saved: those of other drivers, inline and excluded ones, and those deleted during the backup.
    pub skipped: Vec<OmittedVolume>,
    /// The names of the volumes that share a pod, and so an instant.
    #[serde(default)]
    pub groups: Vec<Vec<String>>,
    /// If this is a retry of a partial backup, the `time` of the first attempt.
    #[serde(default)]
    pub first_attempt: Option<String>,
    /// Whether retention has deleted some of the volumes, which are then in `missing`.
    #[serde(default)]
    pub reduced: bool,
    /// Only in the repositories of automatic copies. By volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, CopyNote>,
}

/// What a new leader needs to continue the automatic copies of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CopyNote {
    /// From the scan before the copy; `None` if the volume was being written.
    pub stamp: Option<String>,
    pub interval_seconds: u64,
}

/// One volume of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedVolume {
    /// The name of the PersistentVolume.
    pub name: String,
    /// `NAMESPACE/NAME` of its PersistentVolumeClaim; empty if it has none.
    pub claim: String,
    pub node: String,
    /// The `time` of the attempt that saved this version. It has all writes from before then.
    #[serde(default)]
    pub time: String,
    pub content: SavedContent,
}

/// A snapshot in a volume's repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedContent {
    /// The ID of the root tree.
    pub tree: String,
    /// The sum of the files' lengths.
    pub size_bytes: u64,
    /// The disk space that a restore needs.
    pub disk_bytes: u64,
    /// The bytes that this snapshot added to the repository, after compression.
    pub added_bytes: u64,
    /// `None` if an older release took part in the backup.
    #[serde(default)]
    pub data: Option<DataIdentity>,
}

/// A volume whose data is not in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedVolume {
    pub name: String,
    pub claim: String,
    pub reason: String,
}

impl BackupManifest {
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Whether the volume was saved, but not at the same instant as the others of its pod. It is then in both `volumes`
    /// and `missing`, so that older releases also treat the backup as partial.
    pub fn is_saved_alone(&self, name: &str) -> bool {
        self.missing.iter().any(|volume| volume.name == name) && self.volumes.iter().any(|volume| volume.name == name)
    }

    /// Whether reports count the volume. Pushed images are counted separately, and the empty volume that pins a Compose
    /// project to its node is both saved and skipped.
    pub fn counts(&self, name: &str) -> bool {
        !holds_images(name) && self.skipped.iter().all(|volume| volume.name != name)
    }

    /// The volumes that existed and were not excluded.
    pub fn expected_volumes(&self) -> BTreeSet<&str> {
        let saved = self.volumes.iter().map(|volume| volume.name.as_str());
        saved.chain(self.missing.iter().map(|volume| volume.name.as_str())).collect_tree()
    }

    /// The time of the first attempt, which a backup shares with its retries.
    pub fn began(&self) -> &str {
        self.first_attempt.as_deref().unwrap_or(&self.time)
    }

    /// Whether both backups are of one cluster, and both scheduled or both manual.
    pub(crate) fn has_origin_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.scheduled == other.scheduled
    }

    /// The size of the volumes' data.
    pub fn size_bytes(&self) -> u64 {
        self.volumes.iter().fold(0, |sum, volume| sum.saturating_add(volume.content.size_bytes))
    }

    /// The bytes that the volumes added to the repository.
    pub fn added_bytes(&self) -> u64 {
        self.volumes.iter().fold(0, |sum, volume| sum.saturating_add(volume.content.added_bytes))
    }

    pub(crate) fn parse(json: &[u8]) -> Result<Self, Error> {
        let invalid = |error| Error::Damaged(format!("the manifest cannot be decoded: {error}"));
        let value: serde_json::Value = serde_json::from_slice(json).map_err(invalid)?;
        if value.get("format") != Some(&FORMAT.into()) {
            return Err(Error::Damaged("a newer release wrote the backup; upgrade shoal".into()));
        }
        let mut manifest: Self = serde_json::from_value(value).map_err(invalid)?;
        for volume in manifest.volumes.iter_mut().filter(|volume| volume.time.is_empty()) {
            volume.time.clone_from(&manifest.time);
        }
        Ok(manifest)
    }
}

/// Whether the volume `name` stands for the pushed images of a namespace. A manifest lists them among its volumes, so
/// that older releases do not prune their data.
pub fn holds_images(name: &str) -> bool {
    name.starts_with(IMAGES_PREFIX)
}

/// Whether the volume `name` stands for a host path. Its object in a job is the path as a JSON string.
pub fn holds_host_path(name: &str) -> bool {
    name.starts_with(HOST_PATH_PREFIX)
}

/// The backup `id`, or else the newest complete backup. `backups` is sorted by time.
pub fn choose<'a>(backups: &'a [BackupManifest], id: Option<&str>) -> Result<&'a BackupManifest, String> {
    if let Some(id) = id {
        return backups
            .iter()
            .find(|backup| backup.id == id)
            .ok_or_else(|| format!("the repository has no backup {id}"));
    }
    let mut complete = backups.iter().rev().filter(|backup| backup.is_complete());
    let newest = complete.next().ok_or("the repository has no complete backup")?;
    // The newest backup may be one of the new, empty cluster that is about to be restored.
    if complete.any(|backup| backup.cluster != newest.cluster) {
        return Err("the repository has backups of several clusters".into());
    }
    Ok(newest)
}

/// The newest version of each PersistentVolume of `cluster`, with the last backup that has it. `backups` is sorted by time.
pub fn newest_versions<'a>(
    backups: &'a [BackupManifest],
    cluster: &str,
) -> BTreeMap<&'a str, (&'a BackupManifest, &'a SavedVolume)> {
    let mut newest = BTreeMap::new();
    for backup in backups.iter().filter(|backup| backup.cluster == cluster) {
        for volume in &backup.volumes {
            let known = newest.entry(volume.name.as_str()).or_insert((backup, volume));
            if known.1.time <= volume.time {
                *known = (backup, volume);
            }
        }
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retention::{expired, expired_overall};

    /// One backup for each letter, oldest first: Complete, Partial, Scheduled, or of anOther cluster.
    fn backups(kinds: &str) -> Vec<BackupManifest> {
        let backup = |(index, kind): (usize, char)| BackupManifest {
            id: index.to_string(),
            time: index.to_string(),
            cluster: (kind == 'O').to_string(),
            scheduled: kind == 'S',
            missing: vec![OmittedVolume::default(); usize::from(kind == 'P')],
            ..BackupManifest::default()
        };
        kinds.chars().enumerate().map(backup).collect()
    }

    #[test]
    fn retention_counts_only_complete_backups_of_the_same_origin() {
        for (kinds, current, deleted) in [
            ("CCCC", 3, "01"),
            ("CCPPP", 4, "2"),
            ("CCPPC", 4, "023"),
            ("OOSSCCC", 6, "4"),
            ("CCO", 2, ""),
            ("CCCCC", 2, "0"),
        ] {
            let all = backups(kinds);
            assert_eq!(expired(&all, &all[current], 2).deleted.into_iter().collect::<String>(), deleted, "{kinds}");
        }
        assert_eq!(expired_overall(&backups("OOSSCCP"), 1).deleted.into_iter().collect::<String>(), "024");
    }

    #[test]
    fn restore_chooses_the_newest_complete_backup() {
        for (kinds, id, chosen) in [
            ("CSP", None, Some("1")),
            ("CSP", Some("2"), Some("2")),
            ("CSP", Some("7"), None),
            ("PP", None, None),
            ("CO", None, None),
        ] {
            assert_eq!(choose(&backups(kinds), id).ok().map(|backup| &*backup.id), chosen, "{kinds}");
        }
    }

    #[test]
    fn manifest_of_a_newer_format_is_rejected() {
        assert!(BackupManifest::parse(br#"{"format": 2}"#).unwrap_err().to_string().contains("newer release"));
    }
}
