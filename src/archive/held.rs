//! The backups in the repository of a node that holds automatic copies.
//!
//! Each copy of a pod's volumes adds one backup, which also lists the newest version of every other volume there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::manifest::{BackupManifest, OmittedVolume, SavedVolume};
use crate::retention::Expiry;
use shoal_model::Timestamp;

/// The number of earlier days of which the last backup stays.
const KEPT_DAYS: usize = 3;
/// For how long the last version of a volume's former data stays.
const KEEP_OTHER_DATA: Duration = Duration::from_hours(7 * 24);

/// The versions of each volume, newest first, each with the last backup that lists it. `backups` is sorted by time.
pub fn held_versions(backups: &[BackupManifest]) -> BTreeMap<&str, Vec<(&BackupManifest, &SavedVolume)>> {
    let mut by_time: BTreeMap<&str, BTreeMap<&str, _>> = BTreeMap::new();
    for backup in backups {
        for volume in &backup.volumes {
            by_time.entry(&volume.name).or_default().insert(&volume.time, (backup, volume));
        }
    }
    by_time.into_iter().map(|(name, versions)| (name, versions.into_values().rev().collect())).collect()
}

/// Adds to `manifest` the newest version of each volume of `earlier` that it lacks.
pub(crate) fn carry_over(manifest: &mut BackupManifest, earlier: &[BackupManifest]) {
    for (backup, volume) in held_versions(earlier).values().filter_map(|versions| versions.first()) {
        if manifest.volumes.iter().all(|saved| saved.name != volume.name) {
            manifest.volumes.push((*volume).clone());
            manifest.copies.extend(backup.copies.get(&volume.name).map(|note| (volume.name.clone(), note.clone())));
        }
    }
    manifest.skipped.retain(|skipped| manifest.volumes.iter().all(|saved| saved.name != skipped.name));
}

/// Expires all versions of the volumes `dropped`, and all but the newest of the others. With `keeps_history`, the last
/// backups of three earlier days stay too. `backups` is sorted by time.
pub fn expired_copies(backups: &[BackupManifest], dropped: &BTreeSet<String>, keeps_history: bool) -> Expiry {
    let versions = held_versions(backups);
    let mut kept = BTreeSet::new();
    for (_, all) in versions.iter().filter(|(name, _)| !dropped.contains(**name)) {
        // A disk that was lost may come back with other data under the same name, which supersedes nothing.
        let time = |saved: &SavedVolume| Timestamp::parse(&saved.time).unwrap_or_default();
        let newest = all.first().map_or_default(|(_, saved)| time(saved));
        let (mut seen, mut superseded) = (BTreeSet::new(), newest);
        for (backup, saved) in all {
            if seen.insert(&saved.content.data) && newest.since(superseded) < KEEP_OTHER_DATA {
                kept.insert(backup.id.as_str());
            }
            superseded = time(saved);
        }
    }
    if keeps_history {
        let last_of_day: BTreeMap<_, _> = backups.iter().map(|one| (one.time.split('T').next(), &*one.id)).collect();
        kept.extend(last_of_day.into_values().rev().take(1 + KEPT_DAYS));
    }
    let mut expiry = Expiry::default();
    for backup in backups {
        let mut rest = backup.clone();
        let removed = rest.volumes.extract_if(.., |volume| dropped.contains(&volume.name));
        let reason = "its copy on this node was released";
        rest.skipped.extend(removed.map(|one| OmittedVolume {
            name: one.name,
            claim: one.claim,
            reason: reason.into(),
        }));
        rest.copies.retain(|name, _| !dropped.contains(name));
        if rest.volumes.is_empty() || !kept.contains(backup.id.as_str()) {
            expiry.deleted.insert(rest.id);
        } else if rest != *backup {
            expiry.reduced.push(rest);
        }
    }
    expiry
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One backup for each word: the day, and the volume that it copied.
    fn history(words: &str) -> Vec<BackupManifest> {
        let mut all: Vec<BackupManifest> = Vec::new();
        for (index, word) in words.split(' ').enumerate() {
            let (day, name) = word.split_at(1);
            let time = format!("2027-01-0{day}T00:00:0{index}Z");
            let volumes = vec![SavedVolume { name: name.into(), time: time.clone(), ..Default::default() }];
            let mut backup = BackupManifest { id: index.to_string(), time, volumes, ..Default::default() };
            carry_over(&mut backup, &all);
            all.push(backup);
        }
        all
    }

    fn left(all: &[BackupManifest], dropped: &[&str], keeps_history: bool) -> String {
        let expiry = expired_copies(all, &dropped.iter().map(|name| (*name).to_owned()).collect(), keeps_history);
        let kept = all.iter().filter(|backup| !expiry.deleted.contains(&backup.id)).map(|backup| {
            let backup = expiry.reduced.iter().find(|rest| rest.id == backup.id).unwrap_or(backup);
            backup.volumes.iter().fold(backup.id.clone(), |text, volume| text + &volume.name)
        });
        kept.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn held_repository_keeps_the_newest_versions_and_three_days() {
        let all = history("1b 2a 2a 3a 4a 5a 5a");
        assert_eq!(left(&all, &[], true), "2ab 3ab 4ab 6ab");
        assert_eq!(left(&all, &[], false), "6ab");
        assert_eq!(left(&all, &["a"], true), "2b 3b 4b 6b");
        assert_eq!(left(&all, &["a", "b"], true), "");
        assert_eq!(held_versions(&all).values().map(Vec::len).collect::<Vec<_>>(), [6, 1]);
    }

    #[test]
    fn other_data_under_the_same_name_does_not_displace_the_last_version() {
        let mut all = history("1a 1a 1a 1a");
        for backup in &mut all[2..] {
            backup.volumes[0].content.data = Some(shoal_procedure::copies::DataIdentity::default());
        }
        assert_eq!(left(&all, &[], false), "1a 3a");
    }

    #[test]
    fn version_that_a_concurrent_backup_did_not_carry_over_stays() {
        let mut all = history("1b 1a");
        all[1].volumes.retain(|volume| volume.name == "a");
        assert_eq!(left(&all, &[], false), "0b 1a");
    }
}
