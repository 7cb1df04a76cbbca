//! Decides which backups, and which versions of volumes in them, have expired.

use std::collections::{BTreeMap, BTreeSet};

use crate::manifest::{BackupManifest, OmittedVolume, SavedVolume};
use shoal_fault::fault;
use shoal_model::{CollectTree as _, Timestamp};
use shoal_procedure::copies::DataIdentity;
use shoal_procedure::copies::deletion::{CopyFacts, DeletionCause, plan_deletion};

/// The changes that pruning makes.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The IDs of the backups to delete.
    pub deleted: BTreeSet<String>,
    /// The expired backups that stay for some of their volumes, with only those volumes.
    pub reduced: Vec<BackupManifest>,
}

/// How to delete the versions that retention keeps.
pub const FORGET_ADVICE: &str = "the last version of a deleted, excluded or lost volume is kept without a time limit; \
    `shoal backup prune` with --forget-volume deletes it for good";

/// One saved version of a volume.
struct SavedVersion<'a> {
    backup: &'a str,
    volume: &'a SavedVolume,
    /// Equal for the versions of one volume that hold the same data at different times.
    lineage: String,
    is_saved_alone: bool,
}

/// The changes after `current` was written. `backups` is sorted by time.
///
/// Only earlier backups of the same cluster and the same origin, scheduled or manual, expire. The newest `keep`
/// complete backups stay. Partial backups stay until a complete one or a retry follows them, and at most `keep` of
/// them. Of the others, only the versions of volumes that nothing has superseded stay.
pub fn expired(backups: &[BackupManifest], current: &BackupManifest, keep: usize) -> Expiry {
    let mut expiry = Expiry::default();
    expiry.add(backups, current, keep, &[]);
    expiry
}

/// Like [`expired`], for every cluster and origin.
pub fn expired_overall(backups: &[BackupManifest], keep: usize) -> Expiry {
    expired_forgetting(backups, keep, &[])
}

/// Like [`expired_overall`], but no expired backup keeps a version of the PersistentVolumes `forgotten`.
pub fn expired_forgetting(backups: &[BackupManifest], keep: usize, forgotten: &[String]) -> Expiry {
    let mut seen = BTreeSet::new();
    let mut expiry = Expiry::default();
    for current in backups.iter().rev().filter(|backup| seen.insert((&backup.cluster, backup.scheduled))) {
        expiry.add(backups, current, keep, forgotten);
    }
    expiry
}

impl Expiry {
    fn add(&mut self, backups: &[BackupManifest], current: &BackupManifest, keep: usize, forgotten: &[String]) {
        let is_peer = |backup: &&BackupManifest| backup.has_origin_of(current) && backup.time <= current.time;
        let newest_first: Vec<_> = backups.iter().rev().filter(is_peer).collect();
        let mut needed = needed_versions(&list_versions(&newest_first), current, keep);
        needed.retain(|(_, volume)| !forgotten.iter().any(|name| name == volume));
        let mut complete = 0;
        let mut partial = 0;
        let mut attempted = BTreeSet::new();
        for backup in newest_first {
            let is_kept = if backup.reduced || !attempted.insert(backup.began()) {
                false
            } else if backup.is_complete() {
                complete += 1;
                complete <= keep
            } else {
                partial += 1;
                complete == 0 && partial <= keep
            };
            if is_kept || backup.id == current.id {
                continue;
            }
            let rest = reduce(backup, &needed, forgotten);
            if rest.volumes.is_empty() {
                self.deleted.insert(rest.id);
            } else {
                self.reduced.push(rest);
            }
        }
    }
}

/// Oldest first. A backup and its retries count as one version.
fn list_versions<'a>(newest_first: &[&'a BackupManifest]) -> Vec<SavedVersion<'a>> {
    let mut versions = Vec::new();
    let mut seen = BTreeSet::new();
    let mut later_data: BTreeMap<&str, Option<&DataIdentity>> = BTreeMap::new();
    for &backup in newest_first {
        for volume in &backup.volumes {
            // Older releases recorded no identity. They saved the same data as the next version if it existed by then.
            let data = later_data.entry(&volume.name).or_default();
            let inherited = data.filter(|later| later.created <= time_of(volume));
            *data = volume.content.data.as_ref().or(inherited);
            let lineage = format!("{} {data:?}", volume.name);
            let is_saved_alone = backup.is_saved_alone(&volume.name);
            if seen.insert((backup.began(), lineage.clone(), volume.content.size_bytes == 0, is_saved_alone)) {
                versions.push(SavedVersion { backup: &backup.id, volume, lineage, is_saved_alone });
            }
        }
    }
    versions.reverse();
    versions
}

/// The backup ID and the volume of each version that must stay.
#[fault("retention-ignores-volumes", return BTreeSet::new())]
fn needed_versions<'a>(
    versions: &[SavedVersion<'a>],
    current: &BackupManifest,
    keep: usize,
) -> BTreeSet<(&'a str, &'a str)> {
    let existing = current.expected_volumes();
    let by_name = versions.iter().map(|version| (version.volume.name.as_str(), version));
    let (present, gone): (Vec<_>, Vec<_>) = by_name.partition(|(name, _)| existing.contains(name));
    // A disk that was lost comes back empty, or with other data under the same name. Neither supersedes the old data.
    let with_data = versions.iter().filter(|version| version.volume.content.size_bytes > 0);
    let by_data: Vec<_> = with_data.map(|version| (version.lineage.as_str(), version)).collect();
    let consistent: Vec<_> = by_data.iter().copied().filter(|(_, version)| !version.is_saved_alone).collect();
    let mut needed = BTreeSet::new();
    for (counted, keep) in [(present, keep), (gone, 1), (by_data, 1), (consistent, 1)] {
        let facts = counted.iter().map(|&(volume, version)| CopyFacts {
            volume,
            time: time_of(version.volume),
            ..CopyFacts::default()
        });
        let planned = plan_deletion(&facts.collect::<Vec<_>>(), DeletionCause::Retention { keep });
        let superseded: BTreeSet<usize> = planned.into_iter().map(|(index, _)| index).collect_tree();
        for (_, (_, version)) in counted.into_iter().enumerate().filter(|(index, _)| !superseded.contains(index)) {
            needed.insert((version.backup, version.volume.name.as_str()));
        }
    }
    needed
}

/// `backup` with only its needed volumes and those of the same pod: a database is useless with a log of another time.
fn reduce(backup: &BackupManifest, needed: &BTreeSet<(&str, &str)>, forgotten: &[String]) -> BackupManifest {
    let is_needed = |name: &String| needed.contains(&(backup.id.as_str(), name.as_str()));
    let mut rest = BackupManifest { volumes: Vec::new(), ..backup.clone() };
    for volume in backup.volumes.iter().cloned() {
        let mut group = backup.groups.iter().filter(|group| group.contains(&volume.name)).flatten();
        if is_needed(&volume.name) || (group.any(is_needed) && !forgotten.contains(&volume.name)) {
            rest.volumes.push(volume);
        } else {
            rest.reduced = true;
            rest.missing.retain(|omitted| omitted.name != volume.name);
            rest.missing.push(OmittedVolume {
                name: volume.name,
                claim: volume.claim,
                reason: "this version has expired".into(),
            });
        }
    }
    rest
}

fn time_of(volume: &SavedVolume) -> Timestamp {
    Timestamp::parse(&volume.time).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One backup for each word, oldest first. A small letter is a saved volume, and a capital a missing one. After a
    /// volume, `_` makes it empty and a digit is the time at which its data was created. `+` marks a retry of the
    /// backup before, and `&` puts `a` and `b` into one pod.
    fn history(words: &str) -> Vec<BackupManifest> {
        let mut all: Vec<BackupManifest> = Vec::new();
        for (index, word) in words.split(' ').enumerate() {
            let time = Timestamp(index as i64).rfc3339_micro();
            let mut backup = BackupManifest { id: index.to_string(), time: time.clone(), ..Default::default() };
            for sign in word.chars() {
                let name = sign.to_ascii_lowercase().to_string();
                match sign {
                    '+' => backup.first_attempt = all.last().map(|last| last.began().to_owned()),
                    '&' => backup.groups.push(vec!["a".into(), "b".into()]),
                    '_' => backup.volumes.last_mut().unwrap().content.size_bytes = 0,
                    '0'..='9' => {
                        let data = DataIdentity { created: Timestamp(name.parse().unwrap()), ..Default::default() };
                        backup.volumes.last_mut().unwrap().content.data = Some(data);
                    }
                    'A'..='Z' => backup.missing.push(OmittedVolume { name, ..Default::default() }),
                    _ => {
                        let content = crate::manifest::SavedContent { size_bytes: 1, ..Default::default() };
                        backup.volumes.push(SavedVolume { name, time: time.clone(), content, ..Default::default() });
                    }
                }
            }
            all.push(backup);
        }
        all
    }

    #[test]
    fn retention_deletes_only_superseded_versions() {
        for (case, words, keep, left) in [
            ("lost while all backups are partial", "aB AB", 1, "0a 1"),
            ("lost for long", "abC abC abC AbC AbC", 2, "1a 2a 3b 4b"),
            ("lost, and its claim deleted", "abC abC AbC b b", 2, "1a 3b 4b"),
            ("came back empty", "ab a_b a_b", 1, "0a 2ab"),
            ("came back with other data", "a0 a0 a2 a2", 1, "1a 3a"),
            ("same data after an upgrade", "a a a0", 1, "2a"),
            ("other data after an upgrade", "a a a2", 1, "1a 2a"),
            ("retries count once", "aB aB +aB +aB", 2, "0a 3a"),
            ("volumes of one pod stay together", "&abc bc", 1, "0ab 1bc"),
            ("saved alone after they were saved together", "&abC &aAbBC &aAbBC", 1, "0ab 2ab"),
        ] {
            let all = history(words);
            let expiry = expired_overall(&all, keep);
            let kept = all.iter().filter(|backup| !expiry.deleted.contains(&backup.id)).map(|backup| {
                let backup = expiry.reduced.iter().find(|rest| rest.id == backup.id).unwrap_or(backup);
                backup.volumes.iter().fold(backup.id.clone(), |text, volume| text + &volume.name)
            });
            assert_eq!(kept.collect::<Vec<_>>().join(" "), left, "{case}");
        }
    }
}
