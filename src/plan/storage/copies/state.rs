//! What the leader knows about the copies, and how the result of a task changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::storage::rescue::AutomaticCopy;
use shoal_model::{Backoff, Timestamp};

/// The shortest interval between the copies of a volume.
pub const MIN_INTERVAL: Duration = Duration::from_mins(15);
const MAX_INTERVAL: Duration = Duration::from_hours(24);
/// A pod is frozen for at most 0.01 % of the time.
const FREEZE_FACTOR: u32 = 10_000;
/// Copying takes at most 2 % of the time.
const WORK_FACTOR: u32 = 50;
/// From the first survey of a holder. Later checks are daily.
const FIRST_CHECK_DELAY: Duration = Duration::from_hours(1);
const RETRY: Backoff = Backoff::new(Duration::from_mins(1), Duration::from_hours(1));

/// The objects that the decisions depend on.
#[derive(Debug, Clone, Default)]
pub struct CopyView {
    /// The local volumes that have data, by name.
    pub volumes: BTreeMap<String, LiveVolume>,
    pub nodes: BTreeMap<String, CopyNode>,
    /// The setting `backup.automatic`.
    pub is_enabled: bool,
    /// The setting `undo.keep`.
    pub keep_deleted: Duration,
    pub now: Timestamp,
}

/// A PersistentVolume of the `local` provisioner.
#[derive(Debug, Clone, Default)]
pub struct LiveVolume {
    /// `NAMESPACE/NAME`; empty if it has none.
    pub claim: String,
    pub node: String,
    pub created: Timestamp,
    pub is_excluded: bool,
    pub is_moving: bool,
    /// The node from which it was rescued, unless it has moved since.
    pub rescued_from: Option<String>,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default)]
pub struct CopyNode {
    pub is_up: bool,
    pub is_cordoned: bool,
    pub zone: String,
}

/// The leader's memory. It is empty after an election.
#[derive(Debug, Clone, Default)]
pub struct CopyState {
    /// The last survey of each node that stores volume data.
    pub disks: BTreeMap<String, NodeDisk>,
    /// By volume.
    pub attempts: BTreeMap<String, CopyAttempt>,
    /// When each volume that has a copy was first found deleted.
    pub deleted: BTreeMap<String, Timestamp>,
    /// The tasks that run, each with the node whose volume it copies.
    pub running: BTreeMap<CopyTask, String>,
    /// Since when the cluster has had two disks.
    pub since: Option<Timestamp>,
}

/// The volume data on one node.
#[derive(Debug, Clone, Default)]
pub struct NodeDisk {
    pub surveyed: Timestamp,
    /// The volumes whose own data is there.
    pub live: BTreeSet<String>,
    /// The bytes that it can still take for copies.
    pub room_bytes: u64,
    /// The bytes that it can take for a volume.
    pub spare_bytes: u64,
    /// The copies that it holds, by volume.
    pub copies: BTreeMap<String, HeldCopy>,
    /// The volumes whose copies it has released, and that its backups still list.
    pub released: BTreeSet<String>,
    /// The number of its backups that pruning would delete.
    pub expired: usize,
    /// The same without the history of earlier days.
    pub history: usize,
    /// The volumes whose newest version there cannot be restored.
    pub damaged: BTreeSet<String>,
    /// The volumes that have found no room since the last pruning.
    pub refused: BTreeSet<String>,
    pub prune_after: Timestamp,
    pub check_after: Option<Timestamp>,
    /// Why its repository cannot be read.
    pub problem: Option<String>,
}

/// The versions of one volume on one node.
#[derive(Debug, Clone, Default)]
pub struct HeldCopy {
    /// Newest first; never empty.
    pub versions: Vec<AutomaticCopy>,
    /// The node of the volume at the last copy.
    pub source: String,
    /// The time after the newest version at which the next is due.
    pub interval: Duration,
    /// Equal to the volume's stamp for as long as it is unchanged.
    pub stamp: Option<String>,
}

/// The last attempt to copy a volume.
#[derive(Debug, Clone, Default)]
pub struct CopyAttempt {
    pub next: Timestamp,
    /// After a success: when it may be repeated if its copy is not known to exist.
    pub earliest: Timestamp,
    pub failures: u32,
    pub problem: Option<String>,
    /// The holders that had no room for it since its last copy.
    pub full: BTreeSet<String>,
    /// The volume's node. On another one, it starts without a history.
    node: Option<String>,
}

/// One piece of work on a holder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyTask {
    /// Copies the volume and the others of its pod, if any of them has changed.
    Copy { holder: String, volume: String },
    /// Looks for damaged copies.
    Check { holder: String },
    /// Deletes the copies of the volumes `dropped`, and expired versions of the others.
    Prune { holder: String, dropped: BTreeSet<String>, keeps_history: bool },
}

/// What an attempt to copy has cost.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyCost {
    pub took: Duration,
    pub frozen_for: Duration,
}

/// Why a task has failed.
#[derive(Debug, Clone, Default)]
pub struct CopyFailure {
    pub message: String,
    pub is_full: bool,
}

impl CopyCost {
    /// The time to the next copy.
    pub fn interval(self) -> Duration {
        self.least_pause(true).max(MIN_INTERVAL)
    }

    fn least_pause(self, counts_work: bool) -> Duration {
        let work = if counts_work { self.took.saturating_mul(WORK_FACTOR) } else { Duration::ZERO };
        self.frozen_for.saturating_mul(FREEZE_FACTOR).max(work).min(MAX_INTERVAL)
    }
}

impl CopyTask {
    pub fn holder(&self) -> &str {
        let (Self::Copy { holder, .. } | Self::Check { holder } | Self::Prune { holder, .. }) = self;
        holder
    }
}

impl HeldCopy {
    pub fn time(&self) -> Timestamp {
        self.versions.first().map_or_default(|newest| newest.time)
    }
}

impl CopyView {
    pub fn is_up(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.is_up)
    }
}

impl CopyState {
    /// Forgets what no longer exists, and notes the deleted volumes.
    pub fn observe(&mut self, view: &CopyView) {
        self.disks.retain(|node, _| view.nodes.contains_key(node));
        for disk in self.disks.values_mut() {
            disk.check_after.get_or_insert(view.now + FIRST_CHECK_DELAY);
            disk.damaged.retain(|name| disk.copies.contains_key(name));
        }
        self.attempts.retain(|name, attempt| {
            view.volumes.get(name).is_some_and(|volume| *attempt.node.get_or_insert(volume.node.clone()) == volume.node)
        });
        let held = self.disks.values().flat_map(|disk| disk.copies.keys());
        let deleted = held.filter(|volume| !view.is_enabled || !view.volumes.contains_key(*volume));
        let since = |volume: &String| (volume.clone(), self.deleted.get(volume).copied().unwrap_or(view.now));
        self.deleted = deleted.map(since).collect();
        self.since = (self.disks.len() > 1).then(|| self.since.unwrap_or(view.now));
    }

    /// Records an attempt that began at `began` to copy `volumes` to `holder`.
    pub fn record_copy(
        &mut self,
        (volumes, holder): (&[String], &str),
        (began, cost): (Timestamp, CopyCost),
        failure: Option<&CopyFailure>,
    ) {
        for volume in volumes {
            let attempt = self.attempts.entry(volume.clone()).or_default();
            let Some(failure) = failure else {
                let earliest = began + cost.took + RETRY.first.max(cost.least_pause(false));
                *attempt = CopyAttempt { next: began + cost.interval(), earliest, ..CopyAttempt::default() };
                continue;
            };
            // The attempt after a single interruption continues where that one ended.
            attempt.next =
                began + cost.took + RETRY.delay(attempt.failures).max(cost.least_pause(attempt.failures > 0));
            attempt.failures = attempt.failures.saturating_add(1);
            attempt.problem = Some(failure.message.clone());
            attempt.full.extend(failure.is_full.then(|| holder.to_owned()));
        }
        if let Some(disk) = self.disks.get_mut(holder) {
            disk.refused.extend(volumes.iter().filter(|_| failure.is_some_and(|failure| failure.is_full)).cloned());
        }
    }

    /// Records the end of pruning on `holder`.
    pub fn record_pruning(&mut self, holder: &str, has_failed: bool, now: Timestamp) {
        if let Some(disk) = self.disks.get_mut(holder) {
            if has_failed {
                (disk.prune_after, disk.check_after) = (now + MIN_INTERVAL, Some(now));
            } else {
                disk.refused.clear();
                // If the survey after it fails, the same pruning would seem due at once.
                disk.prune_after = now + RETRY.first;
            }
        }
    }

    /// Records the end of a check of `holder`; `None` if it has failed.
    pub fn record_check(&mut self, holder: &str, damaged: Option<BTreeSet<String>>, now: Timestamp) {
        let Some(disk) = self.disks.get_mut(holder) else { return };
        disk.check_after = Some(now + if damaged.is_some() { MAX_INTERVAL } else { MIN_INTERVAL });
        if let Some(damaged) = damaged {
            disk.prune_after = if damaged.is_subset(&disk.damaged) { disk.prune_after } else { now };
            disk.damaged = damaged;
        }
    }

    /// Whether the volume's node is up, and had its data at the last survey.
    pub fn has_live_data(&self, view: &CopyView, name: &str) -> bool {
        let Some(volume) = view.volumes.get(name) else { return false };
        view.is_up(&volume.node) && self.disks.get(&volume.node).is_some_and(|disk| disk.live.contains(name))
    }

    /// The newest intact copy of the volume on a node that `accepts` selects.
    pub fn newest(&self, volume: &str, accepts: &dyn Fn(&str) -> bool) -> Option<(&str, &HeldCopy)> {
        let intact = self.disks.iter().filter(|(_, disk)| !disk.damaged.contains(volume));
        let copies = intact.filter_map(|(node, disk)| Some((node.as_str(), disk.copies.get(volume)?)));
        copies.filter(|(node, _)| accepts(node)).max_by_key(|(_, copy)| copy.time())
    }

    /// All versions on the nodes that are up.
    pub fn versions<'a>(&'a self, view: &'a CopyView) -> impl Iterator<Item = &'a AutomaticCopy> {
        let disks = self.disks.iter().filter(|(node, _)| view.is_up(node));
        disks.flat_map(|(_, disk)| disk.copies.values()).flat_map(|copy| &copy.versions)
    }
}
