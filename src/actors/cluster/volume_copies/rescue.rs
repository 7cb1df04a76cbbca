//! Brings back volumes from their copies: installs the data, assigns each volume to its new node, and releases the pods.
//!
//! Every step can be repeated, so a rescue that a new leader starts again continues where the last one ended.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::holders::CopyHolders;
use crate::cluster::backups::volumes::blocking;
use shoal_archive::{BackupCoordinator, HostedVolume, MAX_PARALLEL_NODES, RestoreMode, RestoreOptions, SavedVolume};
use shoal_controllers::storage::moves::rescue::{self as planner, RescueFacts};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Reason;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::restore;
use shoal_plan::storage::local;
use shoal_plan::storage::rescue::{RescueReport, RescueRequest, RescueScope, RescueStep, RescuedVolume};
use shoal_plan::{Command, Snapshot};
use shoal_registry::Caller;
use shoal_registry::identity::{Identity, MASTERS};
use shoal_view::Stored as _;
use shoal_world::task::spawn_bounded;

/// The node has fenced the volume by then, so that the replacements of its pods wait.
const STOP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader waits for the nodes that may have a copy. With a survey, it is less than the API waits.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(6);
const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
/// Only an administrator can start a rescue, which then replaces pods with the same permissions.
const USER: &str = "system:volume-rescue";
const VOLUME_CONTROLLER: &str = "persistentvolume-controller";

/// The running or the last rescue of this leader.
#[derive(Default)]
pub(super) struct Rescues(Mutex<Option<Arc<Rescue>>>);

struct Rescue {
    /// Those of all clients that have asked for it.
    ids: Mutex<Vec<String>>,
    request: RescueRequest,
    report: Mutex<Result<RescueReport, String>>,
}

impl Rescues {
    pub(super) fn is_running(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|rescue| rescue.is_running())
    }

    pub(super) async fn serve(
        &self,
        holders: &Arc<CopyHolders>,
        request: RescueRequest,
    ) -> Result<RescueReport, String> {
        let done = RescueReport { volumes: Vec::new(), is_final: true };
        match (&request.step, &request.scope) {
            (RescueStep::Plan, _) => Ok(RescueReport { volumes: plan(holders, &request).await?.concat(), ..done }),
            (RescueStep::Run { id, .. }, _) => self.start(holders, id, &request)?.report.lock().clone(),
            (RescueStep::StopPods { is_first }, RescueScope::Volume(name)) => {
                stop_pods(holders, name, *is_first).await.map(|()| done)
            }
            (RescueStep::Commit { source, target }, RescueScope::Volume(name)) => {
                commit(holders, name, source, target).await?;
                release_pods(holders, source).await.map(|()| done)
            }
            (_, RescueScope::Node(_)) => Err("this step applies to one volume".into()),
        }
    }

    fn start(&self, holders: &Arc<CopyHolders>, id: &str, request: &RescueRequest) -> Result<Arc<Rescue>, String> {
        let mut current = self.0.lock();
        if let Some(rescue) = current.as_ref() {
            let is_same = (&rescue.request.scope, &rescue.request.copy) == (&request.scope, &request.copy);
            if rescue.ids.lock().iter().any(|known| known == id) {
                return Ok(rescue.clone());
            } else if rescue.is_running() && is_same {
                rescue.ids.lock().push(id.to_owned());
                return Ok(rescue.clone());
            } else if rescue.is_running() {
                return Err("another rescue is running; try again when it has ended".into());
            }
        }
        let report = Mutex::new(Ok(RescueReport::default()));
        let rescue = Arc::new(Rescue { ids: Mutex::new(vec![id.to_owned()]), request: request.clone(), report });
        let (holders, running) = (holders.clone(), rescue.clone());
        spawn_bounded(async move {
            let result = Box::pin(running.run(&holders)).await;
            let mut report = running.report.lock();
            *report = result.and(report.clone()).map(|report| RescueReport { is_final: true, ..report });
        });
        Ok(current.insert(rescue).clone())
    }
}

impl Rescue {
    fn is_running(&self) -> bool {
        self.report.lock().as_ref().is_ok_and(|report| !report.is_final)
    }

    async fn run(&self, holders: &CopyHolders) -> Result<(), String> {
        let groups = plan(holders, &self.request).await?;
        // A restore in place, which the user has not confirmed, would replace data that is newer than the copy.
        if let RescueStep::Run { from: Some(from), .. } = &self.request.step
            && let Some(volume) = groups
                .iter()
                .flatten()
                .find(|one| one.source != *from || (one.source == one.target && one.error.is_none()))
        {
            let live = holders.view().and_then(|mut view| view.volumes.remove(&volume.volume));
            return match live.and_then(|live| live.rescued_from) {
                // An earlier leader has assigned it.
                Some(node) if node == *from => release_pods(holders, from).await,
                _ => Err(format!("the volume is now on node {}, which has newer data", volume.source)),
            };
        }
        *self.report.lock() = Ok(RescueReport { volumes: groups.concat(), is_final: false });
        let runs: Vec<_> = groups.iter().map(|group| self.run_group(holders, group)).collect();
        futures::stream::iter(runs).buffer_unordered(MAX_PARALLEL_NODES).count().await;
        // An earlier leader may have stopped between the last volume and its pods.
        match &self.request.scope {
            RescueScope::Node(node) => release_pods(holders, node).await,
            RescueScope::Volume(_) => Ok(()),
        }
    }

    /// No volume of a pod changes its node before the data of all is installed.
    async fn run_group(&self, holders: &CopyHolders, group: &[RescuedVolume]) {
        let volumes: Vec<_> = group.iter().filter(|volume| volume.error.is_none() && volume.copy.is_some()).collect();
        let Some(first) = volumes.first() else { return };
        let steps = async {
            for volume in &volumes {
                Box::pin(restore_copy(holders, volume, self.request.accept_data_loss)).await?;
            }
            if first.source != first.target {
                for volume in &volumes {
                    commit(holders, &volume.volume, &volume.source, &volume.target).await?;
                }
                release_pods(holders, &first.source).await?;
            }
            Ok(())
        };
        let result: Result<(), String> = steps.await;
        if let Ok(report) = &mut *self.report.lock() {
            for entry in report.volumes.iter_mut().filter(|entry| volumes.iter().any(|one| one.volume == entry.volume))
            {
                (entry.is_restored, entry.error) = (result.is_ok(), result.clone().err());
            }
        }
    }
}

/// A node that is starting, as the leader itself may be, does not report its copies yet.
async fn plan(holders: &CopyHolders, request: &RescueRequest) -> Result<Vec<Vec<RescuedVolume>>, String> {
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    loop {
        let groups = plan_once(holders, request).await?;
        let may_have_copy = |volume: &RescuedVolume| volume.copy.is_none() && !holders.knows_all_except(&volume.source);
        if Instant::now() >= deadline || !groups.iter().flatten().any(may_have_copy) {
            return Ok(groups);
        }
        sleep(SURVEY_INTERVAL).await;
    }
}

async fn plan_once(holders: &CopyHolders, request: &RescueRequest) -> Result<Vec<Vec<RescuedVolume>>, String> {
    let snapshot = snapshot(holders).await?;
    if holders.writer.store().get(&restore::mark_key()).is_some() {
        return Err("a restore is in progress; finish or abandon it first".into());
    }
    let view = holders.view().ok_or("the leader is starting; try again")?;
    holders.survey_due(&view, true).await;
    if let RescueScope::Node(node) = &request.scope
        && !view.nodes.contains_key(node)
        && view.volumes.values().all(|volume| volume.node != *node && volume.rescued_from.as_ref() != Some(node))
    {
        return Err(format!("the cluster has no node {node}, and no volume on it"));
    }
    let state = holders.state.lock().clone();
    let copy_of = |name: &str| {
        let is_wanted = |id: &String| request.copy.as_ref().is_none_or(|wanted| wanted == id);
        let versions = state.versions(&view).filter(|copy| copy.volume == name && is_wanted(&copy.id));
        versions.max_by_key(|copy| copy.time).cloned()
    };
    let spare_bytes = |node: &str| state.disks.get(node).map_or(0, |disk| disk.spare_bytes);
    let has_data = |node: &str, name: &str| state.disks.get(node).map(|disk| disk.live.contains(name));
    let is_up = |node: &str| view.is_up(node);
    let facts = RescueFacts { is_up: &is_up, copy_of: &copy_of, spare_bytes: &spare_bytes, has_data: &has_data };
    planner::plan(&request.scope, &snapshot, &facts)
}

async fn restore_copy(holders: &CopyHolders, volume: &RescuedVolume, accepts_loss: bool) -> Result<(), String> {
    let found = volume.copy.as_ref().and_then(|copy| Some((&copy.holder, holders.version(copy)?)));
    let (holder, version) = found.ok_or("its copy has expired")?;
    let record = holders.writer.store().get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", &volume.volume));
    let object = record.ok_or("it was deleted")?.object().value().map_err(|error| error.to_string())?;
    let repository = holders.open(holder, false).await.map_err(|error| error.to_string())?;
    let shared = repository.clone();
    let lease = blocking(move || Ok(shared.lease_for_reading())).await.map_err(|error| error.to_string())?;
    let coordinator = BackupCoordinator::new(&holders.writer, repository, lease);
    let held_repository = holders.key().filter(|_| *holder == volume.target).map(|key| key.repository_name());
    let stop = |is_first| stop_pods(holders, &volume.volume, is_first);
    let result =
        install(&coordinator, (volume, &object), &version, InstallOptions { held_repository, accepts_loss }, stop)
            .await;
    coordinator.release().await;
    if let Some(disk) = holders.state.lock().disks.get_mut(holder).filter(|_| result.is_err()) {
        disk.check_after = Some(holders.writer.now());
    }
    result
}

/// Where [`install`] reads the data, and what it may do with other data.
#[derive(Default)]
pub struct InstallOptions {
    /// See [`RestoreOptions::held_repository`].
    pub held_repository: Option<String>,
    pub accepts_loss: bool,
}

/// Puts `version` on the target of `volume`, whose PersistentVolume is `object`.
///
/// If the volume stays on its node, its data goes to the trash. Once the new data is staged, `stop_pods` is then called
/// each second, with `true` at first.
pub async fn install<F: Future<Output = Result<(), String>>>(
    coordinator: &BackupCoordinator<'_>,
    (volume, object): (&RescuedVolume, &Value),
    version: &SavedVolume,
    InstallOptions { held_repository, accepts_loss }: InstallOptions,
    stop_pods: impl Fn(bool) -> F,
) -> Result<(), String> {
    let RescuedVolume { claim, source, target, .. } = volume;
    let (name, node) = (version.name.clone(), target.clone());
    let hosted = HostedVolume { name, claim: claim.clone(), node, object: object.to_string().into() };
    let on_target = |why: String| format!("node {target}: {why}");
    let saved_at = Timestamp::parse(&version.time);
    let options = RestoreOptions { claim: claim.clone(), saved_at, accepts_loss, mode: None, held_repository };
    let (hosted, options) = (&hosted, &options);
    let restore = move |overwrite, mode| async move {
        let options = RestoreOptions { mode: Some(mode), ..options.clone() };
        let is_written = coordinator.restore(hosted, &version.content, overwrite, options).await.map_err(on_target)?;
        is_written.then_some(()).ok_or_else(|| on_target("other data has appeared".into()))
    };
    if source != target {
        return restore(false, RestoreMode::Rescue(text(object, "/metadata/resourceVersion").to_owned())).await;
    }
    let survey = coordinator.survey(target, std::slice::from_ref(hosted)).await.map_err(on_target)?;
    let has_data = !survey.present.is_empty();
    restore(has_data, RestoreMode::Stage).await?;
    let stopping = async {
        for round in 0_u64.. {
            sleep(STOP_INTERVAL).await;
            stop_pods(round == 0).await?;
        }
        std::future::pending::<Result<Infallible, String>>().await
    };
    tokio::select! {
        biased;
        restored = restore(has_data, RestoreMode::ReplaceInUse) => restored,
        Err(why) = stopping => Err(why),
    }
}

async fn commit(holders: &CopyHolders, name: &str, source: &str, target: &str) -> Result<(), String> {
    let snapshot = snapshot(holders).await?;
    let volume = snapshot.get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", name)).ok_or("it was deleted")?;
    if local::is_on(volume, target) {
        return Ok(());
    }
    if holders.view().is_none_or(|view| view.is_up(source)) {
        return Err(format!("node {source} has returned with newer data, so the volume stays there"));
    }
    let commands =
        planner::commit(volume, target, &snapshot, holders.writer.now()).filter(|_| local::is_on(volume, source));
    let [assign, announce] = commands.ok_or("it was moved in the meantime")?;
    let caller = Caller::new(Identity::controller(VOLUME_CONTROLLER), 0);
    holders.writer.registry.execute(&caller, assign).await.map_err(|status| status.message)?;
    tracing::warn!(volume = name, source, target, "rescued a volume from a copy");
    let _ = holders.writer.registry.execute(&caller, announce).await;
    Ok(())
}

async fn release_pods(holders: &CopyHolders, node: &str) -> Result<(), String> {
    execute(holders, planner::release_pods(node, &snapshot(holders).await?)).await
}

async fn stop_pods(holders: &CopyHolders, name: &str, is_first: bool) -> Result<(), String> {
    execute(holders, planner::stop_pods(name, is_first, &snapshot(holders).await?)).await
}

async fn execute(holders: &CopyHolders, commands: Vec<Command>) -> Result<(), String> {
    let caller = Caller::new(Identity::new(USER, &[MASTERS]), 0);
    for command in commands {
        match holders.writer.registry.execute(&caller, command).await {
            // The pod is already gone, or replaced.
            Err(status) if !matches!(status.reason, Reason::NotFound | Reason::Conflict) => {
                return Err(format!("failed to replace its pods: {}", status.message));
            }
            _ => {}
        }
    }
    Ok(())
}

async fn snapshot(holders: &CopyHolders) -> Result<Snapshot, String> {
    holders.snapshot(None).await.map_err(|error| error.to_string())
}
