//! Scheduled backups. The leader writes them and records each result in the cluster; every replica records the backup
//! files on its own disk.
//!
//! `files` names, lists and writes the files; `record` stores the results and `metrics` exposes them. `repository` is
//! the second schedule, for the backups with volume data that `volumes` takes. `automatic` needs no setting, and keeps
//! its files in `directory`.

pub mod automatic;
mod directory;
mod files;
pub mod host_paths;
mod metrics;
pub(super) mod record;
mod repository;
pub mod volumes;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use self::metrics::BackupMetrics;
pub use self::record::status;
use super::cluster_config::ClusterConfig;
use super::replica_writes::{ReplicaWrite, ReplicaWriter};
use crate::service::Service as Task;
use crate::settings::{BackupSettings, LiveSettings};
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::{Backoff, CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::cluster::backups::{BackupFailure, BackupHistory, BackupInventory, BackupRecord};
use shoal_plan::cluster::backups::{CONFIG_MAP, MAX_FILES};
use shoal_plan::cluster::restore;
use shoal_store::Store;
use shoal_store::backup::Head;
use shoal_world::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delays after failures.
const RETRY: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_mins(1));
/// An unchanged failure is logged and recorded as an event at most this often.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum length of a recorded failure message, in characters.
const MAX_MESSAGE: usize = 500;

/// The dependencies of the task.
#[derive(Clone)]
pub struct Backups {
    pub writer: ReplicaWriter,
    /// For the CA's fingerprint.
    pub live: LiveIdentity,
    pub settings: LiveSettings,
}

/// The state of the task. It is reset when the backup settings change.
struct Scheduler {
    backups: Backups,
    settings: BackupSettings,
    config: ClusterConfig,
    /// The end of the backoff after a failure, and its length.
    backoff: Option<(Instant, Duration)>,
    /// The last reported failure, and when it was reported.
    reported: Option<(String, Instant)>,
}

impl Backups {
    /// The child `backups` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("backups", move || {
            let this = self.clone();
            async move {
                // The first backup of a new cluster would otherwise be empty.
                while this.writer.store().get(&ObjectKey::new(id::NAMESPACES, "", "default")).is_none() {
                    sleep(STARTUP_POLL_INTERVAL).await;
                }
                let repository = Box::pin(repository::run(&this.writer, &this.live, &this.settings));
                futures::future::select(Box::pin(this.write_files()), repository).await;
                Ok(())
            }
        })
    }

    async fn write_files(&self) {
        let mut changes = self.settings.subscribe();
        let mut scheduler = Scheduler::new(self.clone());
        loop {
            if scheduler.settings != self.settings.current().backup {
                scheduler = Scheduler::new(self.clone());
            }
            if let Err(status) = Box::pin(scheduler.step()).await {
                tracing::debug!(error = %status.message, "failed to update the record of backups");
            }
            let _ = tick::wait_for(POLL_INTERVAL, changes.changed()).await;
        }
    }
}

impl Scheduler {
    fn new(backups: Backups) -> Self {
        let settings = backups.settings.current().backup.clone();
        if !settings.directory.as_os_str().is_empty() && settings.recipients.is_empty() && !settings.plain {
            tracing::warn!(
                directory = %settings.directory.display(),
                "scheduled backups are not encrypted and hold every Secret; set backup.recipients to encrypt them, or \
                 backup.plain to silence this warning"
            );
        }
        let config = ClusterConfig::new(backups.writer.registry.clone());
        Self { backups, settings, config, backoff: None, reported: None }
    }

    async fn step(&mut self) -> Result<(), Status> {
        // Absolute, so that the recorded paths mean the same to every reader.
        let directory = std::path::absolute(&self.settings.directory).ok();
        let writer = self.backups.writer.clone();
        if writer.store().leads() {
            let shown = directory.as_ref().map(|directory| directory.display().to_string()).unwrap_or_default();
            let (every, now) = (self.settings.every, writer.now());
            // A store that rejects writes, as on a full disk, is no reason to skip the backup.
            let scheduled = update_history(&self.config, |history| history.set_schedule(&shown, every, now)).await;
            if let Some(directory) = &directory {
                self.back_up_if_due(directory).await?;
            }
            scheduled?;
        }
        let recorded = history(writer.store());
        let inventory = scan(&writer.node(), directory.as_deref(), &recorded).await;
        let mut updated = recorded.clone();
        updated.add_inventory(&writer.node(), &inventory);
        if updated != recorded {
            writer.write(ReplicaWrite::BackupInventory(inventory)).await?;
        }
        Ok(())
    }

    async fn back_up_if_due(&mut self, directory: &Path) -> Result<(), Status> {
        if self.backoff.is_some_and(|(until, _)| Instant::now() < until) {
            return Ok(());
        }
        match self.back_up(directory).await {
            Ok(None) => Ok(()),
            Ok(Some(file)) => {
                (self.backoff, self.reported) = (None, None);
                let removed = self.prune(directory).await;
                update_history(&self.config, |history| history.add_success(file.clone(), &removed)).await
            }
            Err(error) => self.fail(format!("failed to write a backup to {}: {error}", directory.display())).await,
        }
    }

    /// Writes a backup if one is due.
    async fn back_up(&self, directory: &Path) -> io::Result<Option<BackupRecord>> {
        let writer = &self.backups.writer;
        let (store, now) = (writer.store(), writer.now());
        tokio::fs::create_dir_all(directory).await?;
        let existing = files::list(directory, files::END).await?;
        // A file from the future, after the clock was set back, must not suspend the schedule.
        let is_recent = |(at, _): &(Timestamp, PathBuf)| now.since(*at).max(at.since(now)) < self.settings.every;
        if existing.iter().any(is_recent) && history(store).consecutive_failures == 0 {
            return Ok(None);
        }
        // A deposed leader would write stale objects.
        store.barrier().await.map_err(io::Error::other)?;
        let revision = store.revision().0;
        // A backup of a partly restored cluster would displace a good one.
        if store.get(&restore::mark_key()).is_some() {
            return Ok(None);
        }
        let path = directory.join(files::name(now));
        let cluster = self.backups.live.bundle().signing().to_string();
        let head = Head { cluster, revision, time: now.rfc3339(), release: env!("CARGO_PKG_VERSION").into() };
        files::write(store, &head, &path, &self.settings.recipients, 0).await?;
        tracing::info!(file = %path.display(), revision, "wrote a scheduled backup");
        files::describe(&writer.node(), now, path).await.map(Some)
    }

    /// Removes the oldest backups beyond `backup.keep`, and incomplete files. Returns the removed paths.
    async fn prune(&self, directory: &Path) -> BTreeSet<String> {
        let now = self.backups.writer.now();
        let mut backups = files::list(directory, files::END).await.unwrap_or_default();
        // Files from the future would otherwise displace every new backup.
        backups.retain(|(at, _)| *at <= now);
        backups.truncate(backups.len().saturating_sub(self.settings.keep));
        let drafts = files::list(directory, files::DRAFT_END).await.unwrap_or_default();
        let mut removed = BTreeSet::new();
        for (_, path) in backups.into_iter().chain(drafts.into_iter().filter(|(at, _)| *at < now)) {
            match tokio::fs::remove_file(&path).await {
                Ok(()) => drop(removed.insert(path.display().to_string())),
                Err(error) => tracing::warn!(%error, file = %path.display(), "failed to remove an old backup"),
            }
        }
        removed
    }

    async fn fail(&mut self, message: String) -> Result<(), Status> {
        let message: String = message.chars().take(MAX_MESSAGE).collect();
        let delay = self.backoff.map_or(RETRY.first, |(_, delay)| RETRY.after(delay));
        self.backoff = Some((Instant::now() + delay, delay));
        let writer = &self.backups.writer;
        if self.reported.as_ref().is_none_or(|(last, at)| *last != message || at.elapsed() >= REPORT_INTERVAL) {
            tracing::error!(error = %message, "scheduled backup failed; check backup.directory and its free space");
            if writer.record_event(true, "BackupFailed", message.clone()).await {
                self.reported = Some((message.clone(), Instant::now()));
            }
        }
        let failure = BackupFailure { time: writer.now().rfc3339(), node: writer.node(), message };
        update_history(&self.config, |history| history.add_failure(failure.clone())).await
    }
}

/// Finds the files in `directory` that are not recorded, and the recorded files of `node` that are gone.
async fn scan(node: &str, directory: Option<&Path>, recorded: &BackupHistory) -> BackupInventory {
    let mut inventory = BackupInventory::default();
    let present = match directory {
        Some(directory) => files::list(directory, files::END).await.unwrap_or_default(),
        None => Vec::new(),
    };
    let listed: BTreeSet<&Path> = present.iter().map(|(_, path)| path.as_path()).collect_tree();
    for file in recorded.files.iter().filter(|file| file.node == node && !listed.contains(Path::new(&file.path))) {
        if matches!(tokio::fs::try_exists(&file.path).await, Ok(false)) {
            inventory.missing.insert(file.path.clone());
        }
    }
    let known: BTreeSet<&Path> = recorded.files.iter().map(|file| Path::new(&file.path)).collect_tree();
    for (time, path) in present.iter().rev().take(MAX_FILES).filter(|(_, path)| !known.contains(path.as_path())) {
        inventory.found.extend(files::describe(node, *time, path.clone()).await);
    }
    inventory
}

/// The record in the local replica.
fn history(store: &Store) -> BackupHistory {
    record::read(store, CONFIG_MAP)
}

/// Changes the record with compare-and-swap. A cluster without scheduled backups gets no ConfigMap.
async fn update_history(
    config: &ClusterConfig,
    change: impl Fn(&mut BackupHistory) + Send + Sync,
) -> Result<(), Status> {
    record::update(config, CONFIG_MAP, change).await
}
