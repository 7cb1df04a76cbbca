//! One node's part in an upgrade: it reports its state, verifies a binary, and restarts with it on trial.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::directory::{self, BinarySelection, InstalledBinary, UpgradeDirectory};
use super::protocol::{UpgradeCalls, UpgradePeers};
use super::record::StoredOperation;
use super::{transfer, verify};
use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::volume_jobs::VolumeJobs;
use crate::node::restart::{Restart, Restarts};
use crate::service::Service as Task;
use crate::settings::{LiveSettings, NodeSettings};
use crate::supervisor::Child;
use shoal_api::handlers::health::tasks;
use shoal_mesh::address::Rejection;
use shoal_mesh::router::{Handler, Protocol as _};
use shoal_model::NodeId;
use shoal_procedure::upgrade::node::{BinaryInfo, NodeActivity, NodeFailure, NodeUpgradeReport, UpgradeCommand};
use shoal_procedure::upgrade::operation::{Checksum, MAX_BINARY_BYTES, OfferedBinary, UpgradeOffer};
use shoal_procedure::upgrade::{elf, planner};
use shoal_world::World;
use shoal_world::task::spawn_blocking;

/// The time limit of the linearizable read in a report.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// A process that has run this long is not in a crash loop.
const STABLE_AFTER: Duration = Duration::from_mins(1);

/// The upgrade state of this node process.
pub struct UpgradeNode {
    pub(super) peers: UpgradePeers,
    pub(super) settings: LiveSettings,
    pub(super) directory: UpgradeDirectory,
    pub(super) world: World,
    pub(super) writer: ClusterConfig,
    volume_jobs: VolumeJobs,
    restarts: Restarts,
    state: Mutex<NodeMemory>,
    has_job: Notify,
}

/// Everything that a restart forgets.
#[derive(Default, Clone)]
struct NodeMemory {
    /// The `Prepare` or `Switch` in progress. A successful `Switch` stays until the process ends.
    job: Option<UpgradeCommand>,
    /// The operation of the latest `Prepare` or `Switch`, even if that arrived during another job.
    requested: Option<u64>,
    prepared: Option<(u64, BinaryInfo)>,
    failure: Option<NodeFailure>,
    finalizes_at: Option<Instant>,
    /// The latest upload for each architecture.
    uploads: BTreeMap<&'static str, Checksum>,
}

/// The files' account of the running binary.
struct NodeFiles {
    running: BinaryInfo,
    /// The trial or the selection under which it runs.
    selection: Option<BinarySelection>,
    /// The selected binary, if it is not the running one and no trial runs.
    next_start: Option<BinaryInfo>,
    activity: NodeActivity,
    failure: Option<NodeFailure>,
}

impl UpgradeNode {
    /// Creates the state, and exports the mesh handlers.
    pub fn serve(
        peers: UpgradePeers,
        writer: ClusterConfig,
        volume_jobs: VolumeJobs,
        settings: &NodeSettings,
        restarts: &Restarts,
        world: &World,
    ) -> Arc<Self> {
        let directory = UpgradeDirectory::new(&settings.data);
        transfer::serve(&peers.mesh, directory.clone());
        let node = Arc::new(Self {
            peers,
            settings: settings.live(),
            directory,
            world: world.clone(),
            writer,
            volume_jobs,
            restarts: restarts.clone(),
            state: Mutex::default(),
            has_job: Notify::new(),
        });
        node.peers.mesh.exports().serve::<UpgradeCalls>(UpgradeCalls::ACTOR, node.clone());
        node
    }

    /// The task that runs the commands which outlast their request.
    pub fn child(self: Arc<Self>) -> Child {
        Task::child("upgrade-node", move || {
            let node = self.clone();
            async move { match node.run().await {} }
        })
    }

    /// Publishes the end of the delay before the feature level rises.
    pub(super) fn set_finalizes_at(&self, time: Option<Instant>) {
        self.state.lock().finalizes_at = time;
    }

    /// Runs blocking work on the directory.
    pub(super) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&UpgradeDirectory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.directory.clone();
        spawn_blocking(move || work(&directory)).await?
    }

    /// Records an upload that starts with `head`, and returns the uploads to keep.
    pub(super) fn register_upload(&self, sha256: &Checksum, head: &[u8]) -> Vec<Checksum> {
        let mut state = self.state.lock();
        state.uploads.insert(elf::architecture(head, u64::MAX).unwrap_or_default(), sha256.clone());
        state.uploads.values().cloned().collect()
    }

    /// Deletes unused binaries. A failure only wastes space.
    pub(super) async fn prune(&self, wanted: Vec<Checksum>) {
        if let Err(error) = self.with_files(move |directory| directory.prune(&wanted)).await {
            tracing::warn!(%error, "failed to delete unused binaries");
        }
    }

    pub(super) fn check_enabled(&self) -> io::Result<()> {
        if self.settings.current().upgrade.enabled {
            return Ok(());
        }
        Err(io::Error::other("the node has `upgrade.enabled = false`"))
    }

    async fn run(&self) -> std::convert::Infallible {
        self.prune(Vec::new()).await;
        let stable_at = Instant::now() + STABLE_AFTER;
        while timeout_at(stable_at, self.has_job.notified()).await.is_ok() {
            self.run_job().await;
        }
        if let Err(error) = self.with_files(UpgradeDirectory::reset_starts).await {
            tracing::warn!(%error, "failed to reset the count of starts");
        }
        loop {
            self.has_job.notified().await;
            self.run_job().await;
        }
    }

    async fn run_job(&self) {
        let job = self.state.lock().job.clone();
        let (operation, result) = match job {
            Some(UpgradeCommand::Prepare { operation, offer, source, feature_level }) => {
                let result = self.prepare(&offer, source.as_deref(), feature_level).await;
                (operation, result.map(|binary| self.state.lock().prepared = Some((operation, binary))))
            }
            Some(UpgradeCommand::Switch { operation, target, timeout_seconds }) => {
                match self.begin_trial(operation, target, timeout_seconds).await {
                    Ok(true) => return self.restarts.ask(Restart::Upgrade),
                    result => (operation, result.map(drop).map_err(|error| context("failed to restart", error))),
                }
            }
            _ => return,
        };
        let mut state = self.state.lock();
        state.job = None;
        if let Err(error) = result {
            tracing::warn!(%error, "the upgrade of this node failed");
            state.failure = Some(NodeFailure { operation, message: error.to_string() });
        }
    }

    async fn prepare(&self, offer: &UpgradeOffer, source: Option<&str>, feature_level: u32) -> io::Result<BinaryInfo> {
        self.check_enabled()?;
        self.with_files(installed_binary).await?;
        self.prune(offer.checksums().cloned().collect()).await;
        let result = self.fetch_and_check(&offer.binary_for(own_architecture()), source, feature_level).await;
        if result.is_err() {
            self.prune(Vec::new()).await;
        }
        result
    }

    async fn fetch_and_check(&self, offer: &OfferedBinary, source: Option<&str>, level: u32) -> io::Result<BinaryInfo> {
        let refused = |error| context("refused the binary", error);
        if offer.size_bytes > MAX_BINARY_BYTES {
            return Err(refused(io::Error::other("it is too large")));
        }
        let sha256 = offer.sha256.clone();
        let is_stored = self.directory.has_binary(&sha256);
        match source {
            _ if is_stored => {}
            Some(source) => {
                transfer::fetch(&self.peers.mesh, source, offer, &self.directory, &|| self.is_job_current())
                    .await
                    .map_err(|error| context(&format!("failed to fetch the binary from node {source}"), error))?;
            }
            None if self.directory.partial(&sha256).exists() => {}
            None => return Err(io::Error::other("the uploaded binary is gone; run the command again")),
        }
        let offer = offer.clone();
        let public_keys = self.settings.current().upgrade.public_keys.clone();
        let checked = self.with_files(move |directory| {
            if is_stored {
                return verify::check_file(&directory.binary(&offer.sha256), &offer, &public_keys);
            }
            verify::check_file(&directory.partial(&offer.sha256), &offer, &public_keys)?;
            directory.accept(&offer.sha256)
        });
        checked.await.map_err(refused)?;
        let report = verify::trial_run(&self.directory.binary(&sha256), level).await.map_err(refused)?;
        Ok(BinaryInfo { sha256, version: report.version, feature_level: report.feature_level })
    }

    /// Returns false if another operation, such as a rollback, waits for the end of the job.
    fn is_job_current(&self) -> bool {
        let state = self.state.lock();
        matches!(&state.job, Some(UpgradeCommand::Prepare { operation, .. }) if state.requested == Some(*operation))
    }

    /// Writes the trial for the guard. Returns false if the command is obsolete.
    async fn begin_trial(&self, operation: u64, target: Checksum, timeout_seconds: u64) -> io::Result<bool> {
        self.check_enabled()?;
        let files = self.with_files(read_files).await?;
        let has_failed = files.failure.is_some_and(|failure| failure.operation == operation);
        if has_failed
            || files.activity != NodeActivity::Idle
            || files.running.sha256 == target
            || !self.is_chosen(operation).await
        {
            return Ok(false);
        }
        let baseline = files.selection.and_then(|selection| selection.previous).unwrap_or(files.running);
        let prepared = self.state.lock().prepared.clone().filter(|(id, _)| *id == operation).map(|(_, binary)| binary);
        let Some(current) = prepared.into_iter().chain([baseline.clone()]).find(|binary| binary.sha256 == target)
        else {
            return Ok(false);
        };
        tracing::info!(binary = %current, "restarting the node process with another binary");
        let previous = (baseline.sha256 != target).then_some(baseline);
        let failing_tasks = self.failing_tasks();
        self.with_files(move |directory| {
            let installed = installed_binary(directory)?;
            let format = directory::FORMAT;
            directory.begin_trial(&BinarySelection {
                format,
                installed,
                current,
                previous,
                operation,
                timeout_seconds,
                failing_tasks,
            })
        })
        .await?;
        Ok(true)
    }

    /// Whether the committed record lets this node restart, and no other voter has failed since the leader looked.
    /// A worker has no record, and no vote to lose.
    async fn is_chosen(&self, id: u64) -> bool {
        let store = &self.peers.store;
        if store.is_worker() {
            return true;
        }
        let stored = StoredOperation::read_current(store).await.and_then(|stored| stored.operation);
        if !stored.ok().flatten().is_some_and(|operation| operation.allows_restart(id, &self.peers.mesh.me().0)) {
            return false;
        }
        let survey = store.survey().await;
        let (reached, voters) = survey.majority;
        !survey.votes || reached > planner::required_others(voters)
    }

    async fn report(&self) -> io::Result<NodeUpgradeReport> {
        let has_quorum = matches!(timeout(QUORUM_TIMEOUT, self.peers.store.barrier()).await, Ok(Ok(_)));
        let files = self.with_files(read_files).await?;
        let state = self.state.lock().clone();
        let trial = files.selection.as_ref().filter(|_| files.activity == NodeActivity::OnTrial);
        Ok(NodeUpgradeReport {
            problem: self.problem(has_quorum, trial),
            running: files.running,
            previous: files.selection.and_then(|selection| selection.previous),
            enabled: self.check_enabled().is_ok(),
            activity: match state.job {
                Some(UpgradeCommand::Switch { .. }) => NodeActivity::Restarting,
                Some(_) => NodeActivity::Preparing,
                None => files.activity,
            },
            prepared: state.prepared.map(|(operation, _)| operation),
            failure: state.failure.into_iter().chain(files.failure).max_by_key(|failure| failure.operation),
            has_quorum,
            next_start: files.next_start,
            has_volume_job: self.volume_jobs.is_busy(),
            architecture: own_architecture().to_owned(),
            finalizes_in_seconds: state.finalizes_at.map(|at| at.saturating_duration_since(Instant::now()).as_secs()),
        })
    }

    /// A task that failed before the restart does not count, so that an upgrade can deliver its fix.
    fn problem(&self, has_quorum: bool, trial: Option<&BinarySelection>) -> Option<String> {
        if !has_quorum {
            return Some("has not caught up with the leader".to_owned());
        }
        if !self.peers.cache.snapshot().nodes().get(&self.peers.mesh.me().0).is_some_and(|node| node.ready) {
            return Some("is not Ready".to_owned());
        }
        let known = &trial?.failing_tasks;
        self.failing_tasks()
            .iter()
            .find(|task| !known.contains(task))
            .map(|task| format!("has the failing task {task}"))
    }

    fn failing_tasks(&self) -> Vec<String> {
        tasks::summaries(&self.world.tasks).into_iter().filter(|task| task.failing).map(|task| task.name).collect()
    }

    async fn execute(&self, command: UpgradeCommand) -> io::Result<()> {
        match command {
            UpgradeCommand::Report => {}
            UpgradeCommand::Prepare { operation, .. } | UpgradeCommand::Switch { operation, .. } => {
                let mut state = self.state.lock();
                state.requested = Some(operation);
                if state.job.is_none() {
                    state.job = Some(command);
                    self.has_job.notify_one();
                }
            }
            UpgradeCommand::Confirm(sha256) => {
                let result = self.with_files(move |directory| confirm(directory, &sha256)).await;
                result.inspect_err(|error| tracing::warn!(%error, "failed to confirm the running binary"))?;
                self.prune(Vec::new()).await;
            }
            UpgradeCommand::Finalize(sha256) => {
                let result = self.with_files(move |directory| finalize(directory, &sha256)).await;
                result.inspect_err(|error| tracing::warn!(%error, "failed to finalize the running binary"))?;
                self.prune(Vec::new()).await;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Handler<UpgradeCalls> for UpgradeNode {
    async fn handle(&self, _: &NodeId, command: UpgradeCommand) -> Result<NodeUpgradeReport, Rejection> {
        let failed = |error: io::Error| Rejection::Failed(error.to_string());
        self.execute(command).await.map_err(failed)?;
        self.report().await.map_err(failed)
    }
}

/// Reads the files in the order in which renames move a trial, so that it cannot be missed.
fn read_files(directory: &UpgradeDirectory) -> io::Result<NodeFiles> {
    let running = verify::own_binary()?;
    let is_running = |selection: &BinarySelection| selection.current.sha256 == running.sha256;
    let trial = directory.trial()?.filter(is_running);
    let mut selected = directory.selected()?;
    let other = selected.take_if(|selection| !is_running(selection));
    let failed = directory.failed();
    let is_abandoned = selected.is_none() && failed.as_ref().is_some_and(|(failed, _)| is_running(failed));
    // The installed binary also runs if the selected one cannot be executed, which a restart does not change.
    let other = other.filter(|other| trial.is_none() && (is_abandoned || other.installed.sha256 != running.sha256));
    let next_start = other.map(|selection| selection.current);
    let activity = match trial {
        Some(_) => NodeActivity::OnTrial,
        None if is_abandoned && directory::guard_pid().is_some() => NodeActivity::Restarting,
        None => NodeActivity::Idle,
    };
    let failure = failed.map(|(failed, reason)| NodeFailure {
        operation: failed.operation,
        message: format!("binary {} {reason}; the node returned to its former binary", failed.current),
    });
    Ok(NodeFiles { running, selection: trial.or(selected), next_start, activity, failure })
}

/// The launcher, which is the way back and must therefore be intact.
fn installed_binary(directory: &UpgradeDirectory) -> io::Result<InstalledBinary> {
    let installed = match directory.selected()? {
        Some(selection) => selection.installed,
        None => InstalledBinary::of_this_process()?,
    };
    if installed.is_at(&installed.path) {
        return Ok(installed);
    }
    let path = installed.path.display();
    Err(io::Error::other(format!(
        "{path} was replaced or removed after the node process started; restart the node first"
    )))
}

fn confirm(directory: &UpgradeDirectory, sha256: &Checksum) -> io::Result<()> {
    let files = read_files(directory)?;
    if files.activity == NodeActivity::OnTrial && files.running.sha256 == *sha256 {
        directory.confirm_trial()?;
        tracing::info!(binary = %files.running, "the node has passed the health gate");
    }
    Ok(())
}

fn finalize(directory: &UpgradeDirectory, sha256: &Checksum) -> io::Result<()> {
    let files = read_files(directory)?;
    let is_current = files.activity == NodeActivity::Idle && files.running.sha256 == *sha256;
    match files.selection.filter(|_| is_current) {
        Some(selection) => directory.select(&BinarySelection { previous: None, ..selection }),
        None => Ok(()),
    }
}

fn own_architecture() -> &'static str {
    elf::architecture_label(std::env::consts::ARCH)
}

fn context(action: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{action}: {error}"))
}
