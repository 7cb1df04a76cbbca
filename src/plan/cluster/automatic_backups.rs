//! The backups of objects that each replica writes to its own disk without any setting: names, times and retention.
//!
//! The files are the only record, so an idle cluster writes nothing to its store for them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backups::BackupRecord;
use shoal_model::Timestamp;

/// The directory in the data directory. It has one subdirectory for each cluster that the node was a replica of.
pub const DIRECTORY: &str = "automatic-backups";
/// The file in the data directory with the age identities that decrypt them.
pub const KEY_FILE: &str = "backup.key";
/// The Secret of `kube-system` with the identity that all replicas share.
pub const KEY_SECRET: &str = "shoal-backup-key";
/// The entry of that Secret.
pub const KEY_ENTRY: &str = "identity";
/// The cluster setting that turns them off.
pub const SETTING: &str = "backup.automatic";
/// The path at which a POST makes all replicas take one before a restore.
pub const BEFORE_RESTORE_PATH: &str = "/shoal/v1/backup/before-restore";

const MAX_INTERVAL: Duration = Duration::from_hours(12);
/// The first backup has none of the user's objects, so a young cluster starts with this interval and doubles it.
const MIN_INTERVAL: Duration = Duration::from_mins(10);
/// The number of scheduled backups that stay, and of the others. k3s keeps as many.
const KEEP: usize = 5;

/// Why a backup is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupOccasion {
    Schedule,
    Restore,
    Upgrade,
    Finalization,
}

/// What the name of a file says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AutomaticBackup {
    pub time: Timestamp,
    pub revision: u64,
    pub occasion: BackupOccasion,
}

/// The automatic backups on one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReplicaBackups {
    pub node: String,
    /// Those of this cluster, oldest first.
    pub files: Vec<BackupRecord>,
    /// The last backup of the cluster that the node had before this one, such as one whose store was lost.
    pub former: Option<BackupRecord>,
    /// Why the last attempt failed.
    pub problem: Option<String>,
}

impl ReplicaBackups {
    /// The problem, with the node's name.
    pub fn failure(&self) -> Option<String> {
        Some(format!("node {}: {}", self.node, self.problem.as_ref()?))
    }
}

impl BackupOccasion {
    const ALL: [Self; 4] = [Self::Schedule, Self::Restore, Self::Upgrade, Self::Finalization];

    fn name(self) -> &'static str {
        match self {
            Self::Schedule => "scheduled",
            Self::Restore => "before-restore",
            Self::Upgrade => "before-upgrade",
            Self::Finalization => "before-finalization",
        }
    }
}

impl AutomaticBackup {
    /// Such as `2027-01-08T12-00-00Z_412_scheduled.backup`.
    pub fn file_name(self) -> String {
        format!("{}_{}_{}.backup", self.time.rfc3339().replace(':', "-"), self.revision, self.occasion.name())
    }

    /// `None` for the name of any other file.
    pub fn parse(file_name: &str) -> Option<Self> {
        let (time, rest) = file_name.strip_suffix(".backup")?.split_once('_')?;
        let ((date, clock), (revision, occasion)) = (time.split_once('T')?, rest.split_once('_')?);
        Some(Self {
            time: Timestamp::parse(&format!("{date}T{}", clock.replace('-', ":")))?,
            revision: revision.parse().ok()?,
            occasion: BackupOccasion::ALL.into_iter().find(|one| one.name() == occasion)?,
        })
    }
}

/// Whether a scheduled backup of the store at `revision` is due. `existing` is sorted.
pub fn is_due(existing: &[AutomaticBackup], revision: u64, now: Timestamp) -> bool {
    let scheduled = of_kind(existing, true, now);
    let (Some(oldest), Some(newest)) = (scheduled.first(), scheduled.last()) else { return true };
    let interval = newest.time.since(oldest.time).clamp(MIN_INTERVAL, MAX_INTERVAL);
    newest.revision != revision && now.since(newest.time) >= interval
}

/// The backups to delete. Restores and upgrades do not displace the scheduled ones. `existing` is sorted.
pub fn expired(existing: &[AutomaticBackup], now: Timestamp) -> Vec<AutomaticBackup> {
    [true, false].into_iter().flat_map(|kind| of_kind(existing, kind, now).into_iter().rev().skip(KEEP)).collect()
}

/// Files from the future, after the clock was set back, neither delay nor displace a new backup.
fn of_kind(existing: &[AutomaticBackup], is_scheduled: bool, now: Timestamp) -> Vec<AutomaticBackup> {
    let is_selected = |one: &&AutomaticBackup| (one.occasion == BackupOccasion::Schedule) == is_scheduled;
    existing.iter().filter(is_selected).filter(|one| one.time <= now).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: u64) -> Timestamp {
        Timestamp(0) + Duration::from_mins(minute)
    }

    fn backup(minute: u64, occasion: BackupOccasion) -> AutomaticBackup {
        AutomaticBackup { time: at(minute), revision: minute, occasion }
    }

    #[test]
    fn automatic_backup_names_round_trip() {
        for occasion in BackupOccasion::ALL {
            assert_eq!(AutomaticBackup::parse(&backup(61, occasion).file_name()), Some(backup(61, occasion)));
        }
        let name = backup(61, BackupOccasion::Restore).file_name();
        assert_eq!(name, "1970-01-01T01-01-00Z_61_before-restore.backup");
        assert_eq!(AutomaticBackup::parse(&format!("{name}.part")), None);
    }

    #[test]
    fn automatic_backups_of_a_changing_store_slow_down_to_twelve_hours() {
        let (mut existing, mut minutes) = (Vec::new(), Vec::new());
        for minute in 0..3000 {
            if is_due(&existing, minute, at(minute)) {
                minutes.push(minute);
                existing.push(backup(minute, BackupOccasion::Schedule));
            }
            let expired = expired(&existing, at(minute));
            existing.retain(|one| !expired.contains(one));
        }
        assert_eq!(minutes, [0, 10, 20, 40, 80, 160, 310, 600, 1160, 1880, 2600]);
        assert_eq!(existing.len(), KEEP);
        assert!(!is_due(&existing, 2600, at(100_000)), "the store has not changed");
        assert!(is_due(&existing, 2600, at(5)), "the clock was set back");
    }

    #[test]
    fn restores_displace_no_scheduled_backup() {
        let mut existing = vec![backup(0, BackupOccasion::Schedule)];
        existing.extend((1..=6).map(|minute| backup(minute, BackupOccasion::Restore)));
        assert_eq!(expired(&existing, at(7)), [backup(1, BackupOccasion::Restore)]);
    }
}
