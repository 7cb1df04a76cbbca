//! Decides which copies are made and released next.

use std::collections::BTreeSet;
use std::time::Duration;

use super::state::{CopyState, CopyTask, CopyView, HeldCopy, LiveVolume, NodeDisk};
use shoal_model::{SharedSort as _, Timestamp};

/// A new volume first gets time to initialize its data.
const FIRST_DELAY: Duration = Duration::from_secs(20);
/// The time after which a volume without a copy, or with one that is due, is overdue.
pub(super) const GRACE: Duration = Duration::from_mins(10);
/// A holder that is down keeps its role for this long, so that a reboot does not copy everything again.
const HOLDER_PATIENCE: Duration = Duration::from_mins(10);
/// The least time for which the copy of a deleted volume stays.
const MIN_KEEP_DELETED: Duration = Duration::from_hours(1);
const MAX_RUNNING: usize = 4;
/// Pruning reads all indexes of a holder, so it waits for this many expired backups.
const PRUNE_BATCH: usize = 8;

impl CopyState {
    /// The next task to start. A node takes part in one task at a time as a holder, and in one as a source.
    pub fn next_task(&self, view: &CopyView) -> Option<CopyTask> {
        if self.running.len() >= MAX_RUNNING {
            return None;
        }
        let is_free = |holder: &str| view.is_up(holder) && self.running.keys().all(|task| task.holder() != holder);
        let mut disks = self.disks.iter().filter(|(holder, _)| is_free(holder));
        if let Some(task) = disks.find_map(|(holder, disk)| self.pruning(view, holder, disk)) {
            return Some(task);
        }
        let due = view.volumes.iter().filter_map(|(name, volume)| Some((self.due(view, name, volume)?, name, volume)));
        let mut due: Vec<_> = due.filter(|(time, ..)| *time <= view.now).collect();
        due.shared_sort_by_key(|(time, name, _)| (*time, (*name).clone()));
        // After an upgrade or a join, all existing volumes are due at once.
        let is_backlog = |name: &str| {
            let is_old = view.volumes.get(name).is_some_and(|volume| view.now.since(volume.created) > GRACE);
            is_old && self.newest(name, &|_| true).is_none()
        };
        let has_backlog =
            self.running.keys().any(|task| matches!(task, CopyTask::Copy { volume, .. } if is_backlog(volume)));
        let copy = due.into_iter().find_map(|(_, name, volume)| {
            let must_wait = self.running.values().any(|node| *node == volume.node) || (has_backlog && is_backlog(name));
            let holder = self.choose_holder(view, name, volume).filter(|holder| !must_wait && is_free(holder))?;
            Some(CopyTask::Copy { holder: holder.to_owned(), volume: name.clone() })
        });
        let is_due = |disk: &NodeDisk| !disk.copies.is_empty() && disk.check_after.is_some_and(|time| time <= view.now);
        let unchecked = self.disks.iter().find(|(holder, disk)| is_free(holder) && is_due(disk));
        copy.or_else(|| unchecked.map(|(holder, _)| CopyTask::Check { holder: holder.clone() }))
    }

    /// The copies on `holder` that may yield to its pods: those of volumes whose data is in place, or was deleted there.
    pub fn expendable(&self, view: &CopyView, holder: &str) -> Vec<String> {
        let held = self.disks.get(holder).into_iter().flat_map(|disk| &disk.copies);
        let has_other_data =
            |copy: &HeldCopy| copy.versions.array_windows().any(|[one, other]| one.data_id != other.data_id);
        let mut held: Vec<_> =
            held.filter(|(name, copy)| !self.may_be_last(view, name, copy) && !has_other_data(copy)).collect();
        // The holder releases the last one first.
        held.shared_sort_by_key(|(_, copy)| copy.versions.first().map(|newest| newest.disk_bytes));
        held.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// When the volume's next copy is due; `None` if it gets none now.
    pub(super) fn due(&self, view: &CopyView, name: &str, volume: &LiveVolume) -> Option<Timestamp> {
        if !view.is_enabled || volume.is_excluded || volume.is_moving || !view.is_up(&volume.node) {
            return None;
        }
        let attempt = self.attempts.get(name);
        // An attempt finds out whether the data is really missing.
        let copy = self.current(view, name, volume).filter(|_| self.has_live_data(view, name));
        Some(match (attempt, copy) {
            (Some(attempt), _) if attempt.failures > 0 => attempt.next,
            (Some(attempt), Some(_)) => attempt.next,
            // A holder that loses its copies, or a survey that keeps failing, must not keep the pod frozen.
            (Some(attempt), None) => attempt.earliest,
            // A time in the future, after the clock was set back, must not suspend the copies.
            (None, Some((_, copy))) if copy.time() <= view.now => copy.time() + copy.interval,
            _ => (volume.created + FIRST_DELAY).min(view.now + FIRST_DELAY),
        })
    }

    /// The copy that protects the volume.
    pub(super) fn current(&self, view: &CopyView, name: &str, volume: &LiveVolume) -> Option<(&str, &HeldCopy)> {
        let is_recent =
            |node: &str| self.disks.get(node).is_some_and(|disk| view.now.since(disk.surveyed) < HOLDER_PATIENCE);
        self.newest(name, &|node| node != volume.node && (view.is_up(node) || is_recent(node)))
    }

    /// Keeps the current holder if it has room. Otherwise it prefers another zone, and then the most room.
    fn choose_holder(&self, view: &CopyView, name: &str, volume: &LiveVolume) -> Option<&str> {
        let current = self.current(view, name, volume).map(|(holder, _)| holder);
        let zone = &view.nodes.get(&volume.node)?.zone;
        let candidates = self.disks.iter().filter_map(|(holder, disk)| {
            let node = view.nodes.get(holder)?;
            let is_current = current == Some(holder);
            let is_usable = (node.is_up || is_current)
                && disk.problem.is_none()
                && !disk.released.contains(name)
                && !disk.damaged.contains(name);
            let was_full = self.attempts.get(name).is_some_and(|attempt| attempt.full.contains(holder));
            let rank =
                (!was_full, is_current, disk.room_bytes > 0, !node.is_cordoned, node.zone != *zone, disk.room_bytes);
            (is_usable && *holder != volume.node).then_some((rank, holder.as_str()))
        });
        candidates.max().map(|(_, holder)| holder)
    }

    fn pruning(&self, view: &CopyView, holder: &str, disk: &NodeDisk) -> Option<CopyTask> {
        let unneeded = disk.copies.iter().filter(|(name, copy)| self.is_unneeded(view, holder, name, copy));
        let dropped: BTreeSet<String> = unneeded.map(|(name, _)| name).chain(&disk.released).cloned().collect();
        let has_history = disk.history > 0;
        // The history may have the only good version of a volume that is about to be rescued.
        let all_are_live = disk.copies.iter().all(|(name, copy)| !self.may_be_last(view, name, copy));
        // A volume that has never fitted may not fit without the history of the others either.
        let has_outgrown = disk.refused.iter().any(|name| disk.copies.contains_key(name));
        let is_pressed = all_are_live && (has_outgrown || (disk.spare_bytes == 0 && has_history));
        let is_due = !dropped.is_empty() || !disk.refused.is_empty() || is_pressed || disk.expired >= PRUNE_BATCH;
        (is_due && disk.problem.is_none() && disk.prune_after <= view.now).then(|| CopyTask::Prune {
            holder: holder.to_owned(),
            dropped,
            keeps_history: !is_pressed,
        })
    }

    fn is_unneeded(&self, view: &CopyView, holder: &str, name: &str, copy: &HeldCopy) -> bool {
        if self.may_be_last(view, name, copy) {
            return false;
        }
        if let Some(since) = self.deleted.get(name) {
            return view.now.since(*since) >= view.keep_deleted.max(MIN_KEEP_DELETED);
        }
        let Some(volume) = view.volumes.get(name) else { return false };
        let other = self.newest(name, &|node| node != holder && node != volume.node && view.is_up(node));
        let is_damaged = self.disks.get(holder).is_some_and(|disk| disk.damaged.contains(name));
        volume.is_excluded || is_damaged || other.is_some_and(|(_, other)| other.time() > copy.time())
    }

    /// Whether the volume's node is down or lacks the data. Only the removal of both the node and the volume ends that.
    fn may_be_last(&self, view: &CopyView, name: &str, copy: &HeldCopy) -> bool {
        if view.volumes.contains_key(name) {
            return !self.has_live_data(view, name);
        }
        view.nodes.get(&copy.source).is_some_and(|source| !source.is_up)
    }
}
