//! The host paths in `shoal restore`: chooses their nodes, and decides which of them are written.

use std::collections::BTreeMap;

use super::volume_action::VolumeAction;
use crate::arguments::backup::RestoreFlags;
use shoal_actors::cluster::backups::host_paths::{HostPath, HostPaths};
use shoal_archive::{BackupCoordinator, HostPathState, HostedVolume, SavedVolume};
use shoal_plan::cluster::restore::mapping::NodeMapping;

/// The inputs of the decisions.
pub(super) struct HostPathPlanner<'a> {
    pub coordinator: &'a BackupCoordinator<'a>,
    pub flags: &'a RestoreFlags,
    /// By the name of the volume.
    pub versions: &'a BTreeMap<String, SavedVolume>,
    pub current: &'a HostPaths,
    /// With the nodes of the local volumes.
    pub mapping: &'a NodeMapping,
}

/// The decision about one host path.
pub(super) struct PlannedPath {
    pub volume: HostedVolume,
    pub action: Result<VolumeAction, String>,
    /// Whether its pods could start if it is not restored. Unlike a local volume, a missing host path is created empty.
    pub lets_pods_start: bool,
}

impl HostPathPlanner<'_> {
    /// Nothing is changed yet.
    pub(super) async fn plan(&self, saved: &HostPaths, notes: &mut Vec<String>) -> Vec<PlannedPath> {
        let mut planned = Vec::new();
        for found in saved.paths.iter().filter(|found| self.flags.includes(&found.claim)) {
            match self.versions.get(&found.name) {
                Some(version) => planned.push(self.plan_path(found, version, notes).await),
                None => notes.push(format!("the backup has no data for {} ({})", found.path, found.volume_claim)),
            }
        }
        planned
    }

    async fn plan_path(&self, found: &HostPath, version: &SavedVolume, notes: &mut Vec<String>) -> PlannedPath {
        let Some(node) = choose_node(found, &version.node, self.current, self.mapping) else {
            let action = Err(format!("the cluster has no such node; pass --map-node {}=NODE", version.node));
            return PlannedPath { volume: found.on(&version.node), action, lets_pods_start: true };
        };
        let volume = found.on(node);
        let (state, is_used) = match self.coordinator.survey(node, std::slice::from_ref(&volume)).await {
            Ok(survey) => (survey.host_path(&volume.name), survey.in_use.contains(&volume.name)),
            Err(error) => return PlannedPath { volume, action: Err(error), lets_pods_start: false },
        };
        let path = &found.path;
        let action = decide(&state, is_used, self.flags.selects(self.flags.overwrite_volumes.as_deref(), &found.claim));
        match (&action, state) {
            (Ok(VolumeAction::Keep), HostPathState::Empty) if version.content.size_bytes > 0 => notes.push(format!(
                "{path} on node {node} is empty, but a pod uses it; stop the pod and repeat the restore to fill it"
            )),
            (Ok(VolumeAction::Restore), _) if is_used => {
                notes.push(format!("restart the pods that use {path} on node {node}, so that they see its data"));
            }
            (Ok(VolumeAction::Overwrite), _) => {
                notes.push(format!("the overwritten data stays on node {node}, as {path}.before-restore-TIME"));
            }
            _ => {}
        }
        PlannedPath { volume, action, lets_pods_start: true }
    }
}

/// A Compose project follows the volume that pins it.
fn choose_node<'a>(
    saved: &HostPath,
    saved_node: &str,
    current: &'a HostPaths,
    mapping: &'a NodeMapping,
) -> Option<&'a String> {
    let live = current.paths.iter().filter(|live| live.name == saved.name);
    (mapping.placed.get(&saved.volume))
        .or_else(|| live.map(|live| &live.node).find(|node| mapping.members.contains(*node)))
        .or_else(|| mapping.renamed.get(saved_node))
        .or_else(|| mapping.members.get(saved_node))
        .or_else(|| mapping.members.first().filter(|_| mapping.members.len() == 1))
}

fn decide(state: &HostPathState, is_used: bool, may_overwrite: bool) -> Result<VolumeAction, String> {
    match state {
        HostPathState::Refused(reason) | HostPathState::Unreadable(reason) => Err(reason.clone()),
        HostPathState::Unfinished => Err("it has the files of an interrupted restore; move them away".into()),
        HostPathState::Missing => Ok(VolumeAction::Restore),
        HostPathState::Empty if !is_used => Ok(VolumeAction::Restore),
        HostPathState::Empty | HostPathState::Present if !may_overwrite => Ok(VolumeAction::Keep),
        HostPathState::Empty | HostPathState::Present if is_used => Err("a pod uses the volume".into()),
        HostPathState::Empty | HostPathState::Present => Ok(VolumeAction::Overwrite),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_path_with_data_is_overwritten_only_on_request_and_without_pods() {
        for (state, is_used, may_overwrite, expected) in [
            (HostPathState::Missing, true, false, Some(VolumeAction::Restore)),
            (HostPathState::Empty, false, false, Some(VolumeAction::Restore)),
            (HostPathState::Empty, true, false, Some(VolumeAction::Keep)),
            (HostPathState::Present, false, false, Some(VolumeAction::Keep)),
            (HostPathState::Present, true, true, None),
            (HostPathState::Present, false, true, Some(VolumeAction::Overwrite)),
            (HostPathState::Unfinished, false, true, None),
            (HostPathState::Refused(String::new()), false, true, None),
        ] {
            assert_eq!(decide(&state, is_used, may_overwrite).ok(), expected, "{state:?} {is_used} {may_overwrite}");
        }
    }

    #[test]
    fn host_path_goes_to_no_arbitrary_node() {
        let saved = HostPath { volume: "v".into(), ..HostPath::default() };
        let pairs = |text: &str| text.split_once('=').map(|(from, to)| (from.into(), to.into())).into_iter().collect();
        for (members, renamed, placed, expected) in [
            ("a old", "", "", Some("old")),
            ("a old", "", "v=a", Some("a")),
            ("a old", "old=a", "", Some("a")),
            ("a", "", "", Some("a")),
            ("a b", "", "", None),
        ] {
            let members = members.split(' ').map(str::to_owned).collect();
            let mapping =
                NodeMapping { members, renamed: pairs(renamed), placed: pairs(placed), ..NodeMapping::default() };
            assert_eq!(choose_node(&saved, "old", &HostPaths::default(), &mapping).map(String::as_str), expected);
        }
    }
}
