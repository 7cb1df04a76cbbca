//! The volumes in `shoal restore`: chooses their nodes, and installs their data before any object is restored.
//!
//! A pod cannot start without its volume's directory, and the directory appears in one step. So no pod ever sees empty
//! or partial data, even if a volume fails or the command is killed.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use serde::Serialize;

use super::access::ApiHosts;
use super::host_paths::{HostPathPlanner, PlannedPath};
use super::progress::describe_size;
use super::survey::{HeldData, MAX_PARALLEL_SURVEYS, candidates, describe_trashed, trash_problem, trashed_after};
use super::versions::ChosenBackup;
pub(super) use super::volume_action::VolumeAction;
use crate::arguments::backup::RestoreFlags;
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::VolumeInventory;
use shoal_archive::{BackupCoordinator, HostedVolume, MAX_PARALLEL_NODES, NodeSurvey, RestoreOptions, SavedVolume};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_plan::cluster::restore::mapping::{self, NodeMapping};
use shoal_plan::cluster::restore::placement::{UnplacedVolume, place};
use shoal_plan::storage::moves::ActiveMove;

/// The restore of a backup's volume data.
pub(super) struct VolumeRestore<'a> {
    hosts: &'a ApiHosts<'a>,
    coordinator: BackupCoordinator<'a>,
    /// By the name of the volume.
    versions: BTreeMap<String, SavedVolume>,
    /// By node, from before the transfers.
    surveys: BTreeMap<String, NodeSurvey>,
    /// The volumes whose data is written, by node.
    transfers: BTreeMap<String, Vec<(HostedVolume, SavedVolume)>>,
    /// By the name of the volume.
    outcomes: BTreeMap<String, VolumeOutcome>,
    /// Whether the restore would destroy data without `--accept-data-loss`.
    is_refused: bool,
    /// The host paths whose failure stops the restore, because their pods would start without data.
    required: BTreeSet<String>,
    notes: Vec<String>,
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
    /// What became of overwritten data.
    #[serde(skip)]
    pub note: Option<String>,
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
        Self {
            hosts,
            coordinator,
            versions: backup.manifest.volumes.into_iter().map(|volume| (volume.name.clone(), volume)).collect_tree(),
            surveys: BTreeMap::new(),
            transfers: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            is_refused: false,
            required: BTreeSet::new(),
            notes: backup.notes,
        }
    }

    /// Decides about each volume, and adds its node to `mapping`. Nothing is changed yet. Returns notes for the user.
    pub(super) async fn plan(
        &mut self,
        flags: &RestoreFlags,
        saved: &VolumeInventory,
        current: &VolumeInventory,
        mapping: &mut NodeMapping,
    ) -> Result<Vec<String>, Failure> {
        let volumes = saved.local.values().map(|(volume, _)| volume);
        let volumes: Vec<_> = volumes.filter(|volume| flags.includes(&volume.claim)).cloned().collect();
        let unplaced = volumes.iter().map(|volume| UnplacedVolume {
            name: volume.name.clone(),
            saved_node: volume.node.clone(),
            current_node: current.local.get(&volume.name).map(|(volume, _)| volume.node.clone()),
            disk_bytes: self.versions.get(&volume.name).map_or(0, |version| version.content.disk_bytes),
        });
        let unplaced: Vec<_> = unplaced.collect();
        let paths = saved.host_paths.paths.iter().map(|found| found.claim.as_str());
        let claims: Vec<_> = volumes.iter().map(|volume| volume.claim.as_str()).chain(paths).collect();
        flags.check_claims("--overwrite-volumes", flags.overwrite_volumes.as_deref(), &claims)?;
        self.surveys = self.survey(&volumes, current).await;
        let nodes = candidates(&self.surveys, &self.versions, current);
        mapping.placed = place(&unplaced, mapping, &nodes).map_err(Failure::new)?;
        for volume in volumes {
            // A volume that was not provisioned yet has no data to restore.
            let had_data = saved.local.get(&volume.name).is_some_and(|(_, object)| mapping::has_data(object));
            let Some(node) = mapping.placed.get(&volume.name).filter(|_| had_data).cloned() else { continue };
            self.plan_volume(flags, HostedVolume { node, ..volume }, saved, current).await;
        }
        if !flags.accept_data_loss {
            self.refuse_losses().await;
        }
        let (coordinator, versions) = (&self.coordinator, &self.versions);
        let planner = HostPathPlanner { coordinator, flags, versions, current: &current.host_paths, mapping };
        for PlannedPath { volume, action, lets_pods_start } in planner.plan(&saved.host_paths, &mut self.notes).await {
            self.required.extend((lets_pods_start && !flags.accept_data_loss).then(|| volume.name.clone()));
            self.add(volume, action);
        }
        Ok(std::mem::take(&mut self.notes))
    }

    async fn plan_volume(
        &mut self,
        flags: &RestoreFlags,
        volume: HostedVolume,
        saved: &VolumeInventory,
        current: &VolumeInventory,
    ) {
        let HostedVolume { name, claim, node, .. } = &volume;
        let version = self.versions.get(name);
        let survey = self.surveys.get(node);
        let holding = survey.map(|survey| HeldData::of(survey, name, version));
        let is_excluded = version.is_none() && saved.excludes(&volume);
        let selection = flags.overwrite_volumes.as_deref().filter(|names| !(is_excluded && names.is_empty()));
        let mut decision = decide(flags.selects(selection, claim), &volume, survey, version.is_some(), current);
        if decision == Ok(VolumeAction::Keep) && matches!(holding, Some(HeldData::Blank | HeldData::Unrelated)) {
            if holding == Some(HeldData::Blank)
                && decide(true, &volume, survey, true, current).is_ok()
                && trash_problem(self.hosts, node, std::slice::from_ref(&volume)).await.is_none()
            {
                decision = Ok(VolumeAction::Overwrite);
            } else {
                self.notes.push(format!(
                    "volume {name} ({claim}) was recreated on node {node}, and may have none of the backup's data"
                ));
            }
        }
        for (holder, survey) in &self.surveys {
            let newer = trashed_after(survey, name, self.saved_time(name));
            self.notes.extend(newer.into_iter().map(|copy| describe_trashed(holder, &volume, "newer", copy)));
        }
        if is_excluded && matches!(holding, Some(HeldData::Nothing | HeldData::Staged)) {
            self.notes.push(format!(
                "volume {name} ({claim}) was left out of the backup and has no data; its pods wait until `shoal volume \
                 restore` brings it from another repository, or the claim is recreated"
            ));
            return;
        }
        self.add(volume, decision);
    }

    fn add(&mut self, volume: HostedVolume, decision: Result<VolumeAction, String>) {
        let is_written = matches!(decision, Ok(VolumeAction::Restore | VolumeAction::Overwrite));
        self.outcomes.insert(volume.name.clone(), VolumeOutcome::new(&volume, decision));
        if let Some(version) = self.versions.get(&volume.name).filter(|_| is_written) {
            self.transfers.entry(volume.node.clone()).or_default().push((volume, version.clone()));
        }
    }

    fn saved_time(&self, name: &str) -> &str {
        self.versions.get(name).map_or("", |version| version.time.as_str())
    }

    /// Fails the volumes of each node whose trash would not keep the overwritten data, or would lose newer data.
    async fn refuse_losses(&mut self) {
        for (node, transfers) in &self.transfers {
            let Some(survey) = self.surveys.get(node) else { continue };
            let needed =
                transfers.iter().fold(survey.trash_bytes, |sum, (_, one)| sum.saturating_add(one.content.disk_bytes));
            let has_newer =
                survey.copies.keys().any(|name| !trashed_after(survey, name, self.saved_time(name)).is_empty());
            let mut volumes: Vec<_> = transfers.iter().map(|(volume, _)| volume.clone()).collect();
            let problem = if has_newer && survey.trash_bytes > 0 && needed >= survey.spare_bytes {
                Some("the node has no space for it beside the newer data in its trash")
            } else {
                volumes.retain(|volume| survey.present.contains(&volume.name));
                trash_problem(self.hosts, node, &volumes).await
            };
            let Some(problem) = problem else { continue };
            self.is_refused = true;
            for volume in volumes {
                let error = format!("{problem}; with --accept-data-loss that data is lost");
                self.outcomes.insert(volume.name.clone(), VolumeOutcome::new(&volume, Err(error)));
            }
        }
    }

    pub(super) fn outcomes(&self) -> Vec<VolumeOutcome> {
        self.outcomes.values().cloned().collect()
    }

    /// Transfers the data. A volume that fails does not stop the others.
    ///
    /// With `--overwrite-volumes`, any failure is an error. The objects must then not be restored: a volume that kept its
    /// data does not hold its pod back, so the pod would start on volumes of different times.
    pub(super) async fn run(mut self, flags: &RestoreFlags) -> Result<Vec<VolumeOutcome>, Failure> {
        let needs_all = self.is_refused || flags.overwrite_volumes.is_some();
        let verb = if flags.overwrite_volumes.is_some() { "overwritten" } else { "restored" };
        let required = std::mem::take(&mut self.required);
        let way_out = if needs_all { "" } else { ". With --accept-data-loss, pods start without their host paths" };
        let check = |outcomes: Vec<VolumeOutcome>, is_done: bool, consequence: &str| {
            let mut failed = outcomes.iter().filter(|outcome| outcome.action == VolumeAction::Fail);
            if !failed.any(|outcome| needs_all || required.contains(&outcome.name)) {
                return Ok(outcomes);
            }
            let shown = outcomes.iter().filter(|outcome| is_done || outcome.action == VolumeAction::Fail);
            shown.for_each(|outcome| eprintln!("{}", outcome.describe(true)));
            Err(Failure::new(format!("not all volumes can be {verb}; {consequence}{way_out}")))
        };
        check(self.outcomes(), false, "nothing was changed")?;
        let consequence = "no object was restored. Keep the pods stopped, fix the cause and run the command again";
        check(self.transfer(flags.accept_data_loss).await, true, consequence)
    }

    async fn transfer(mut self, accepts_loss: bool) -> Vec<VolumeOutcome> {
        let nodes: Vec<_> =
            self.transfers.values().map(|volumes| self.restore_on_node(volumes, accepts_loss)).collect();
        let finished: Vec<_> = stream::iter(nodes).buffer_unordered(MAX_PARALLEL_NODES).concat().await;
        self.outcomes.extend(finished.into_iter().map(|outcome| (outcome.name.clone(), outcome)));
        self.hosts.erase_progress();
        self.coordinator.release().await;
        self.outcomes.into_values().collect()
    }

    async fn restore_on_node(&self, volumes: &[(HostedVolume, SavedVolume)], accepts_loss: bool) -> Vec<VolumeOutcome> {
        let mut outcomes = Vec::new();
        for (volume, SavedVolume { content, time, .. }) in volumes {
            let planned = self.outcomes.get(&volume.name).map_or(VolumeAction::Restore, |outcome| outcome.action);
            self.hosts.erase_progress();
            eprintln!("restoring {} of {} on node {}", describe_size(content.size_bytes), volume.claim, volume.node);
            let options = RestoreOptions {
                claim: volume.claim.clone(),
                saved_at: Timestamp::parse(time),
                accepts_loss,
                ..RestoreOptions::default()
            };
            let result = self.coordinator.restore(volume, content, planned == VolumeAction::Overwrite, options).await;
            let action = result.map(|is_written| if is_written { planned } else { VolumeAction::Keep });
            let note = if action == Ok(VolumeAction::Overwrite) { self.find_overwritten(volume).await } else { None };
            outcomes.push(VolumeOutcome { note, ..VolumeOutcome::new(volume, action) });
        }
        outcomes
    }

    async fn find_overwritten(&self, volume: &HostedVolume) -> Option<String> {
        let HostedVolume { name, claim, node, .. } = volume;
        let before = trashed_after(self.surveys.get(node).filter(|_| !shoal_archive::holds_host_path(name))?, name, "");
        let survey = self.coordinator.survey(node, std::slice::from_ref(volume)).await.ok()?;
        let added =
            trashed_after(&survey, name, "").into_iter().find(|copy| before.iter().all(|old| old.id != copy.id));
        Some(match added {
            Some(copy) => describe_trashed(node, volume, "the overwritten", copy),
            None => format!("the overwritten data of volume {name} ({claim}) was not kept"),
        })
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

/// `survey` is that of the volume's node; `None` if the node did not respond.
fn decide(
    may_overwrite: bool,
    volume: &HostedVolume,
    survey: Option<&NodeSurvey>,
    is_in_backup: bool,
    current: &VolumeInventory,
) -> Result<VolumeAction, String> {
    let live = current.local.get(&volume.name);
    let stays = live.is_some_and(|(live, _)| live.node == volume.node);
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
        Self {
            name,
            claim,
            node,
            action: result.clone().unwrap_or(VolumeAction::Fail),
            error: result.err(),
            note: None,
        }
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
        let error = self.error.as_ref().map_or_default(|error| format!(": {error}"));
        format!("{verb} volume {} ({}) on node {}{error}", self.name, self.claim, self.node)
    }
}
