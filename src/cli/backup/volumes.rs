//! The volumes in `shoal restore`: chooses their nodes, and installs their data before any object is restored.
//!
//! A pod cannot start without its volume's directory, and the directory appears in one step. So no pod ever sees empty
//! or partial data, even if a volume fails or the command is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use serde::Serialize;

use super::access::{ApiHosts, read_repository_flags};
use super::progress::describe_size;
use crate::arguments::backup::RestoreFlags;
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::VolumeInventory;
use shoal_archive::{BackupCoordinator, BackupManifest, BackupRepository, HostedVolume, MAX_PARALLEL_NODES};
use shoal_archive::{NodeSurvey, RepositoryLease, SavedContent, choose};
use shoal_model::CollectTree as _;
use shoal_plan::cluster::restore::mapping::{self, NodeMapping};
use shoal_plan::cluster::restore::placement::{SurveyedNode, UnplacedVolume, place};
use shoal_plan::storage::moves::ActiveMove;

const MAX_PARALLEL_SURVEYS: usize = 32;

/// One backup of an open repository.
pub(super) struct ChosenBackup {
    repository: Arc<BackupRepository>,
    lease: RepositoryLease,
    manifest: BackupManifest,
}

/// The restore of a backup's volume data.
pub(super) struct VolumeRestore<'a> {
    hosts: &'a ApiHosts<'a>,
    coordinator: BackupCoordinator<'a>,
    manifest: BackupManifest,
    /// The volumes whose data is written, by node.
    transfers: BTreeMap<String, Vec<(HostedVolume, SavedContent)>>,
    /// By the name of the volume.
    outcomes: BTreeMap<String, VolumeOutcome>,
}

/// The planned or actual result for one volume.
#[derive(Debug, Clone, Serialize)]
pub(super) struct VolumeOutcome {
    pub name: String,
    claim: String,
    node: String,
    pub action: VolumeAction,
    /// Set if the action is `Fail`.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum VolumeAction {
    Restore,
    Overwrite,
    Keep,
    Fail,
}

impl ChosenBackup {
    /// Opens the repository and chooses a backup. Also returns the backup's objects.
    pub(super) fn open(flags: &RestoreFlags, path: &Path) -> Result<(Self, Vec<u8>), Failure> {
        let (location, secrets) = read_repository_flags(path, flags.passphrase_file.as_deref(), &flags.s3)?;
        let repository = Arc::new(BackupRepository::open(&location, &secrets, false)?);
        let lease = repository.lease_for_reading();
        let listing = repository.list()?;
        let advice =
            |why: &str| Failure::new(format!("{why}; run `shoal backup list` on it and choose one with --backup"));
        // The unreadable backup may be the newest.
        if let Some(problem) = listing.unreadable.first().filter(|_| flags.backup.is_none()) {
            return Err(advice(&format!("the repository has an unreadable backup ({problem})")));
        }
        let manifest = choose(&listing.backups, flags.backup.as_deref()).map_err(|why| advice(&why))?.clone();
        eprintln!("using backup {} with {} of volume data", manifest.id, describe_size(manifest.size_bytes()));
        if let Some(newer) = listing.backups.last().filter(|last| flags.backup.is_none() && last.id != manifest.id) {
            eprintln!("note: backup {} is newer but partial; --backup selects it", newer.id);
        }
        let objects = repository.objects(&listing, &manifest.id)?;
        Ok((Self { repository, lease, manifest }, objects))
    }
}

/// The mapping that `--map-node` asks for, checked against the backup and the cluster.
pub(super) fn map_nodes(
    flags: &RestoreFlags,
    saved: &VolumeInventory,
    current: &VolumeInventory,
) -> Result<NodeMapping, Failure> {
    let mut mapping = NodeMapping { members: current.nodes.keys().cloned().collect_tree(), ..NodeMapping::default() };
    for (old, new) in &flags.map_node {
        let mut volumes = saved.local.values().chain(current.local.values());
        let is_known = saved.nodes.contains_key(old) || volumes.any(|(volume, _)| volume.node == *old);
        let problem = match () {
            () if !is_known => format!("the backup has no node {old}"),
            () if !mapping.members.contains(new) => format!("the cluster has no node {new}"),
            () if mapping.renamed.insert(old.clone(), new.clone()).is_some() => format!("node {old} is named twice"),
            () => continue,
        };
        return Err(Failure::usage(format!("--map-node {old}={new}: {problem}")));
    }
    Ok(mapping)
}

impl<'a> VolumeRestore<'a> {
    pub(super) fn new(hosts: &'a ApiHosts<'a>, backup: ChosenBackup) -> Self {
        let coordinator = BackupCoordinator::new(hosts, backup.repository, backup.lease);
        Self { hosts, coordinator, manifest: backup.manifest, transfers: BTreeMap::new(), outcomes: BTreeMap::new() }
    }

    /// Decides about each volume, and adds its node to `mapping`. Nothing is changed yet.
    pub(super) async fn plan(
        &mut self,
        flags: &RestoreFlags,
        saved: &VolumeInventory,
        current: &VolumeInventory,
        mapping: &mut NodeMapping,
    ) -> Result<(), Failure> {
        let prefix = flags.client.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let volumes: Vec<HostedVolume> = saved.local.values().map(|(volume, _)| volume.clone()).collect();
        let volumes: Vec<_> = volumes.into_iter().filter(|volume| volume.claim.starts_with(&prefix)).collect();
        let contents: BTreeMap<String, SavedContent> =
            self.manifest.volumes.iter().map(|volume| (volume.name.clone(), volume.content.clone())).collect_tree();
        let unplaced = volumes.iter().map(|volume| UnplacedVolume {
            name: volume.name.clone(),
            saved_node: volume.node.clone(),
            current_node: current.local.get(&volume.name).map(|(volume, _)| volume.node.clone()),
            disk_bytes: contents.get(&volume.name).map_or(0, |content| content.disk_bytes),
        });
        let unplaced: Vec<_> = unplaced.collect();
        let is_unknown = |name: &&String| !volumes.iter().any(|volume| is_named(flags, name, volume));
        if let Some(name) = flags.overwrite_volumes.iter().flatten().find(is_unknown) {
            return Err(Failure::usage(format!(
                "--overwrite-volumes: the restore includes no local volume of the claim {name:?}; without --namespace, \
                 write NAMESPACE/NAME"
            )));
        }
        let surveys = self.survey(&volumes, current).await;
        let nodes = surveys.iter().map(|(name, NodeSurvey { spare_bytes, present, .. })| {
            let is_schedulable = current.nodes.get(name) == Some(&true);
            (name.clone(), SurveyedNode { spare_bytes: *spare_bytes, present: present.clone(), is_schedulable })
        });
        let nodes: BTreeMap<_, _> = nodes.collect_tree();
        mapping.placed = place(&unplaced, mapping, &nodes).map_err(Failure::new)?;
        for volume in volumes {
            // A volume that was not provisioned yet has no data to restore.
            let had_data = saved.local.get(&volume.name).is_some_and(|(_, object)| mapping::has_data(object));
            let Some(node) = mapping.placed.get(&volume.name).filter(|_| had_data).cloned() else { continue };
            let content = contents.get(&volume.name);
            let volume = HostedVolume { node, ..volume };
            let decision = decide(flags, &volume, surveys.get(&volume.node), content.is_some(), current);
            let is_written = matches!(decision, Ok(VolumeAction::Restore | VolumeAction::Overwrite));
            self.outcomes.insert(volume.name.clone(), VolumeOutcome::new(&volume, decision));
            if let Some(content) = content.filter(|_| is_written) {
                self.transfers.entry(volume.node.clone()).or_default().push((volume, content.clone()));
            }
        }
        Ok(())
    }

    pub(super) fn outcomes(&self) -> Vec<VolumeOutcome> {
        self.outcomes.values().cloned().collect()
    }

    /// Transfers the data. A volume that fails does not stop the others.
    ///
    /// With `--overwrite-volumes`, any failure is an error. The objects must then not be restored: a volume that kept its
    /// data does not hold its pod back, so the pod would start on volumes of different times.
    pub(super) async fn run(self, flags: &RestoreFlags) -> Result<Vec<VolumeOutcome>, Failure> {
        let check = |outcomes: Vec<VolumeOutcome>, is_done: bool, consequence: &str| {
            if flags.overwrite_volumes.is_none() || outcomes.iter().all(|outcome| outcome.action != VolumeAction::Fail)
            {
                return Ok(outcomes);
            }
            let shown = outcomes.iter().filter(|outcome| is_done || outcome.action == VolumeAction::Fail);
            shown.for_each(|outcome| eprintln!("{}", outcome.describe(true)));
            Err(Failure::new(format!("not all volumes can be overwritten; {consequence}")))
        };
        check(self.outcomes(), false, "nothing was changed")?;
        let consequence = "no object was restored. Keep the pods stopped, fix the cause and run the command again";
        check(self.transfer().await, true, consequence)
    }

    async fn transfer(mut self) -> Vec<VolumeOutcome> {
        let nodes: Vec<_> = self.transfers.values().map(|volumes| self.restore_on_node(volumes)).collect();
        let finished: Vec<_> = stream::iter(nodes).buffer_unordered(MAX_PARALLEL_NODES).concat().await;
        self.outcomes.extend(finished.into_iter().map(|outcome| (outcome.name.clone(), outcome)));
        self.hosts.erase_progress();
        self.coordinator.release().await;
        self.outcomes.into_values().collect()
    }

    async fn restore_on_node(&self, volumes: &[(HostedVolume, SavedContent)]) -> Vec<VolumeOutcome> {
        let mut outcomes = Vec::new();
        for (volume, content) in volumes {
            let planned = self.outcomes.get(&volume.name).map_or(VolumeAction::Restore, |outcome| outcome.action);
            self.hosts.erase_progress();
            eprintln!("restoring {} of {} on node {}", describe_size(content.size_bytes), volume.claim, volume.node);
            let result = self.coordinator.restore(volume, content, planned == VolumeAction::Overwrite).await;
            let action = result.map(|is_written| if is_written { planned } else { VolumeAction::Keep });
            outcomes.push(VolumeOutcome::new(volume, action));
        }
        outcomes
    }

    /// Surveys all nodes, or only those of the volumes if none of them needs a node.
    async fn survey(&self, volumes: &[HostedVolume], current: &VolumeInventory) -> BTreeMap<String, NodeSurvey> {
        let home = |volume: &HostedVolume| current.local.get(&volume.name).map(|(volume, _)| &volume.node);
        let homes: Option<BTreeSet<_>> =
            volumes.iter().map(|volume| home(volume).filter(|node| current.nodes.contains_key(*node))).collect();
        let nodes = current.nodes.iter().filter(|(node, _)| homes.as_ref().is_none_or(|homes| homes.contains(node)));
        let surveys = nodes.map(|(node, _)| async move {
            let report = self.coordinator.survey(node, volumes).await;
            let report = report.inspect_err(|error| eprintln!("warning: node {node} cannot receive volumes: {error}"));
            Some((node.clone(), report.ok()?))
        });
        let reports: Vec<_> = stream::iter(surveys).buffer_unordered(MAX_PARALLEL_SURVEYS).collect().await;
        reports.into_iter().flatten().collect_tree()
    }
}

/// Whether `name`, a value of `--overwrite-volumes`, is the claim of `volume`.
fn is_named(flags: &RestoreFlags, name: &str, volume: &HostedVolume) -> bool {
    let in_namespace = flags.client.namespace.as_ref().map(|namespace| format!("{namespace}/{name}"));
    !name.is_empty() && (volume.claim == name || in_namespace.as_ref() == Some(&volume.claim))
}

/// `survey` is that of the volume's node; `None` if the node did not respond.
fn decide(
    flags: &RestoreFlags,
    volume: &HostedVolume,
    survey: Option<&NodeSurvey>,
    is_in_backup: bool,
    current: &VolumeInventory,
) -> Result<VolumeAction, String> {
    let live = current.local.get(&volume.name);
    let stays = live.is_some_and(|(live, _)| live.node == volume.node);
    let is_selected = |names: &Vec<String>| names.is_empty() || names.iter().any(|name| is_named(flags, name, volume));
    let may_overwrite = flags.overwrite_volumes.as_ref().is_some_and(is_selected);
    let problem = match survey.map(|survey| survey.present.contains(&volume.name)) {
        None => "the node did not respond",
        Some(_) if stays && live.is_some_and(|(_, object)| mapping::is_reclaimed(object)) => {
            "the volume is being deleted"
        }
        Some(true) if !may_overwrite => return Ok(VolumeAction::Keep),
        Some(_) if stays && live.is_some_and(|(_, object)| ActiveMove::of_json(object).is_some()) => {
            "the volume is moving"
        }
        Some(_) if !is_in_backup => "the backup has no data for it",
        Some(false) => return Ok(VolumeAction::Restore),
        Some(true) if live.is_some_and(|(live, _)| !live.claim.is_empty() && live.claim != volume.claim) => {
            "the volume now belongs to another PersistentVolumeClaim"
        }
        Some(true) if survey.is_some_and(|survey| survey.in_use.contains(&volume.name)) => "a pod uses the volume",
        Some(true) => return Ok(VolumeAction::Overwrite),
    };
    Err(problem.to_owned())
}

impl VolumeOutcome {
    fn new(volume: &HostedVolume, result: Result<VolumeAction, String>) -> Self {
        let HostedVolume { name, claim, node, .. } = volume.clone();
        Self { name, claim, node, action: result.clone().unwrap_or(VolumeAction::Fail), error: result.err() }
    }

    /// One line for the user, about a plan or, with `is_done`, a result.
    pub(super) fn describe(&self, is_done: bool) -> String {
        let verb = match (self.action, is_done) {
            (VolumeAction::Restore, false) => "restore the data of",
            (VolumeAction::Restore, true) => "restored the data of",
            (VolumeAction::Overwrite, false) => "overwrite the data of",
            (VolumeAction::Overwrite, true) => "overwrote the data of",
            (VolumeAction::Keep, false) => "keep the existing data of",
            (VolumeAction::Keep, true) => "kept the existing data of",
            (VolumeAction::Fail, false) => "fail to restore the data of",
            (VolumeAction::Fail, true) => "failed to restore the data of",
        };
        let error = self.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        format!("{verb} volume {} ({}) on node {}{error}", self.name, self.claim, self.node)
    }
}
