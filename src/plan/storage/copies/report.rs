//! What `shoal status` and `shoal leave` say about the automatic copies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::schedule::GRACE;
use super::state::{CopyState, CopyTask, CopyView, LiveVolume};
use crate::storage::coverage::BackupCoverage;
use crate::storage::rescue;
use shoal_node::volume::SET_ASIDE;

/// The most entries of each list.
const MAX_NAMED: usize = 100;
/// The most problems in a verdict.
const MAX_REASONS: usize = 5;

/// The automatic copies of the local volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CopyReport {
    /// The volumes that have a copy on another node that is up.
    pub copied: usize,
    /// The volumes that wait for such a copy.
    pub waiting: usize,
    /// The claims that have one copy, because no other node stores data or `backup.automatic` is false.
    pub single: Vec<String>,
    /// Why a volume has no recent copy, with the remedy, by volume. Each makes the status `degraded`.
    pub problems: BTreeMap<String, String>,
    /// The claims that can be rescued, by the node that is down.
    pub stranded: BTreeMap<String, Vec<String>>,
    /// One sentence for each rescued volume whose former node has returned with newer data.
    pub returned: Vec<String>,
}

impl CopyReport {
    /// The reasons why the status is `degraded`. A recent scheduled backup stands in for a volume's automatic copy.
    pub fn reasons(&self, backups: Option<&BackupCoverage>) -> Vec<String> {
        let backups = backups.filter(|all| all.scheduled && all.missing + all.stale == all.volumes.len());
        let is_unsaved = |name: &String| backups.is_none_or(|all| all.volumes.iter().any(|one| one.volume == *name));
        let problems = self.problems.iter().filter(|(name, _)| is_unsaved(name)).map(|(_, problem)| problem.clone());
        let describe = |(node, claims): (&String, &Vec<String>)| {
            let more = if claims.len() > 1 { format!(" and {} more", claims.len() - 1) } else { String::new() };
            format!(
                "volume {}{more} on node {node} cannot be used; if that machine is lost, run `{}`",
                claims.first().map_or("", String::as_str),
                rescue::command(node)
            )
        };
        self.stranded.iter().map(describe).chain(problems.take(MAX_REASONS)).collect()
    }
}

impl CopyState {
    /// Evaluates all volumes.
    pub fn report(&self, view: &CopyView) -> CopyReport {
        let mut report = CopyReport::default();
        let add = |list: &mut Vec<String>, entry: &str| list.extend((list.len() < MAX_NAMED).then(|| entry.to_owned()));
        for (name, volume) in &view.volumes {
            let label = label(name, volume);
            let has_copy = self.newest(name, &|node| node != volume.node && view.is_up(node)).is_some();
            let has_other_disk = self.disks.keys().any(|node| *node != volume.node)
                || view.nodes.iter().any(|(name, node)| *name != volume.node && !node.is_up);
            if has_copy && !view.is_up(&volume.node) {
                add(report.stranded.entry(volume.node.clone()).or_default(), label);
            }
            let has_old_data = |node: &&String| self.disks.get(*node).is_some_and(|disk| disk.live.contains(name));
            if let Some(node) = volume.rescued_from.as_ref().filter(has_old_data).filter(|node| view.is_up(node)) {
                let sentence = format!(
                    "{label} was rescued from node {node}, which has returned with newer data; that data is kept, and \
                     `shoal volume copies pv/{name}` shows its path"
                );
                add(&mut report.returned, &sentence);
            }
            let set_aside = format!("{name}{SET_ASIDE}");
            for (node, disk) in self.disks.iter().filter(|_| volume.rescued_from.is_some()) {
                for kept in disk.live.range(set_aside.clone()..).take_while(|kept| kept.starts_with(&set_aside)) {
                    add(&mut report.returned, &format!("node {node} keeps former data of {label} in volumes/{kept}"));
                }
            }
            if volume.is_excluded {
                continue;
            }
            if !view.is_enabled || !has_other_disk {
                add(&mut report.single, label);
                continue;
            }
            report.copied += usize::from(has_copy);
            report.waiting += usize::from(!has_copy);
            if let Some(cause) = self.problem(view, name, volume).filter(|_| report.problems.len() < MAX_NAMED) {
                let state = if has_copy { "no recent copy" } else { "no copy" };
                report.problems.insert(name.clone(), format!("volume {label} has {state} on another node: {cause}"));
            }
        }
        report
    }

    /// The volumes of which `holder` has a copy, and no other node that is up has the data or a copy as new.
    pub fn last_copies(&self, view: &CopyView, holder: &str) -> Vec<String> {
        let held = self.disks.get(holder).into_iter().flat_map(|disk| &disk.copies);
        let last = held.filter_map(|(name, copy)| {
            let volume = view.volumes.get(name).filter(|_| !self.has_live_data(view, name))?;
            let other = self.newest(name, &|node| node != holder && view.is_up(node));
            let is_last = other.is_none_or(|(_, other)| other.time() < copy.time());
            is_last.then(|| format!("{} (of node {})", label(name, volume), volume.node))
        });
        last.take(MAX_NAMED).collect()
    }

    fn problem(&self, view: &CopyView, name: &str, volume: &LiveVolume) -> Option<String> {
        let due = self.due(view, name, volume)?;
        if let Some(attempt) = self.attempts.get(name).filter(|attempt| attempt.failures > 0) {
            // One failure that is repeated soon, as after a restart of a node, needs no attention.
            return attempt.problem.clone().filter(|_| attempt.failures > 1 || attempt.next > view.now + GRACE);
        }
        if due > view.now + GRACE && self.current(view, name, volume).is_none() {
            let time = due.rfc3339();
            return Some(format!(
                "the last one was lost, and the next waits until {time} to limit the freezes of its pod"
            ));
        }
        let is_running =
            self.running.keys().any(|task| matches!(task, CopyTask::Copy { volume, .. } if volume == name));
        if is_running || view.now.since(due.max(self.since?)) <= GRACE {
            return None;
        }
        let mut others = self.disks.iter().filter(|(node, _)| **node != volume.node);
        Some(match others.find_map(|(_, disk)| disk.problem.clone()) {
            Some(problem) => problem,
            None if self.running.is_empty() => "no other node is up; start one".to_owned(),
            None => "it waits for the copies of other volumes".to_owned(),
        })
    }
}

fn label<'a>(name: &'a str, volume: &'a LiveVolume) -> &'a str {
    if volume.claim.is_empty() { name } else { &volume.claim }
}
