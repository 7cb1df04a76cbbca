//! Scheduled backups of objects and volume data to `backup.repository`. The leader takes them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::record;
use super::volumes::{self, MISSING_REPOSITORY};
use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::replica_writes::ReplicaWriter;
use crate::cluster::{volume_coverage, volume_jobs};
use crate::settings::{BackupSettings, LiveSettings};
use shoal_archive::{BackupManifest, BackupRepository, Error, Expiry, FORGET_ADVICE, JobStream};
use shoal_archive::{RepositoryLocation, RepositorySecrets, VolumeHosts};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::{Backoff, ObjectKey, Timestamp};
use shoal_plan::cluster::backups::{BackupFailure, BackupHistory, BackupRecord};
use shoal_plan::cluster::backups::{REPOSITORY_CONFIG_MAP, REPOSITORY_SECRET};
use shoal_plan::cluster::restore;
use shoal_world::tick;
use shoal_world::wall_timer::WallTimer;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delays after the repository could not be opened.
const OPEN_RETRY: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_mins(1));
/// The delays after a failed or partial backup, which may have frozen pods. They are at most `backup.every`.
const BACKUP_RETRY: Backoff = Backoff::new(Duration::from_mins(2), Duration::from_hours(1));
/// An unchanged failure is logged and recorded as an event at most this often.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum length of a recorded failure message, in characters.
const MAX_MESSAGE: usize = 500;

/// The state of the schedule. It is reset when the backup settings change.
struct RepositorySchedule<'a> {
    writer: &'a ReplicaWriter,
    live: &'a LiveIdentity,
    settings: BackupSettings,
    config: ClusterConfig,
    /// No attempt is made before this time.
    next_attempt: Option<WallTimer>,
    failures: u32,
    /// The last reported failure, and when it was reported.
    reported: Option<(String, Instant)>,
}

/// Runs until the node stops. While the schedule is off, it starts no timer.
pub(super) async fn run(writer: &ReplicaWriter, live: &LiveIdentity, settings: &LiveSettings) {
    let mut changes = settings.subscribe();
    let start = || RepositorySchedule {
        writer,
        live,
        settings: settings.current().backup.clone(),
        config: ClusterConfig::new(writer.registry.clone()),
        next_attempt: None,
        failures: 0,
        reported: None,
    };
    let mut schedule = start();
    loop {
        if schedule.settings != settings.current().backup {
            schedule = start();
        }
        if schedule.settings.repository.is_empty() && schedule.history().schedule.is_none() {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        if writer.store().leads()
            && let Err(status) = Box::pin(schedule.step()).await
        {
            tracing::debug!(error = %status.message, "failed to update the record of backups");
        }
        let _ = tick::wait_for(POLL_INTERVAL, changes.changed()).await;
    }
}

impl RepositorySchedule<'_> {
    async fn step(&mut self) -> Result<(), Status> {
        let now = self.writer.now();
        // A store that rejects writes, as on a full disk, is no reason to skip the backup.
        let scheduled =
            self.record(|history| history.set_schedule(&self.settings.repository, self.settings.every, now)).await;
        if self.settings.repository.is_empty() || !self.is_due(now) {
            return scheduled;
        }
        let repository = match self.open().await {
            Ok(repository) => Arc::new(repository),
            Err(error) if may_still_have_backups(&error, self.failures) => {
                return self.fail(OPEN_RETRY, &error.to_string()).await;
            }
            Err(error) => {
                let forgotten = volume_coverage::forget(&self.config, &self.settings.repository).await;
                return self.fail(OPEN_RETRY, &error.to_string()).await.and(forgotten);
            }
        };
        // The earlier backups count again at once, because the new one may take hours or fail.
        if self.has_failed() {
            volume_coverage::record(&self.config, repository.clone(), &self.settings.repository).await;
        }
        let manifest = match self.back_up(&repository, now).await {
            Ok(manifest) => manifest,
            Err(error) => return self.fail(BACKUP_RETRY, &error.to_string()).await,
        };
        let began = Timestamp::parse(manifest.began()).unwrap_or(now);
        let recorded = match manifest.missing.first() {
            None => self.succeed(&manifest, began).await,
            Some(first) => {
                let count = manifest.missing.len();
                self.fail(
                    BACKUP_RETRY,
                    &format!("it lacks {count} of the volumes, such as {}: {}", first.claim, first.reason),
                )
                .await
            }
        };
        // Retries must not postpone the next backup of the volumes that were saved.
        let now = self.writer.now();
        let until_due = self.settings.every.saturating_sub(now.since(began));
        self.next_attempt = self.next_attempt.map(|timer| WallTimer::after(timer.time_left(now).min(until_due), now));
        let pruned = self.prune(repository.clone(), manifest).await;
        volume_coverage::record(&self.config, repository, &self.settings.repository).await;
        pruned.and(recorded)
    }

    fn is_due(&self, now: Timestamp) -> bool {
        let last = self.history().last_success.filter(|last| last.path.starts_with(&self.path_of("")));
        // A time in the future, after the clock was set back, must not suspend the schedule.
        let is_recent = |at: Timestamp| now.since(at).max(at.since(now)) < self.settings.every;
        !last.and_then(|last| Timestamp::parse(&last.time)).is_some_and(is_recent)
            && self.next_attempt.is_none_or(|timer| timer.time_left(now).is_zero())
            && self.writer.store().get(&restore::mark_key()).is_none()
            && self.writer.store().get(&ObjectKey::new(id::NAMESPACES, "", "default")).is_some()
    }

    async fn open(&self) -> Result<BackupRepository, Error> {
        let unusable = |why: &str| Error::Invalid(format!("the Secret kube-system/{REPOSITORY_SECRET} {why}"));
        let secret = self.config.read(id::SECRETS, REPOSITORY_SECRET).map_err(|_| unusable("is not UTF-8 text"))?;
        let mut entries = secret.ok_or_else(|| unusable("does not exist"))?.entries;
        let secrets = RepositorySecrets {
            passphrase: entries.remove("passphrase").ok_or_else(|| unusable("has no key `passphrase`"))?,
            s3_credentials: entries.remove("s3-credentials"),
            s3_ca: entries.remove("ca.crt"),
        };
        let location = RepositoryLocation::parse(&self.settings.repository)?;
        let history = self.history();
        let known: Vec<String> = history.backup_ids(&self.settings.repository).map(str::to_owned).collect();
        let last_success = history.newest().and_then(|last| Timestamp::parse(&last.time));
        volumes::blocking(move || open_known(&location, &secrets, &known, last_success)).await
    }

    async fn back_up(&self, repository: &Arc<BackupRepository>, now: Timestamp) -> Result<BackupManifest, Error> {
        let store = self.writer.store();
        // A deposed leader would write stale objects.
        store.barrier().await.map_err(std::io::Error::other)?;
        let objects = volumes::read_objects(store, self.live, now).await?;
        let every_micros = i64::try_from(self.settings.every.as_micros()).unwrap_or(i64::MAX);
        let retry_since = self.has_failed().then_some(Timestamp(now.0.saturating_sub(every_micros)));
        volumes::back_up(self.writer, repository, &self.settings.repository, objects, now, true, retry_since).await
    }

    async fn succeed(&mut self, manifest: &BackupManifest, began: Timestamp) -> Result<(), Status> {
        tracing::info!(id = %manifest.id, volumes = manifest.volumes.len(), "wrote a scheduled backup to the repository");
        self.failures = 0;
        self.reported = None;
        // The backup is not repeated even if it cannot be recorded.
        let now = self.writer.now();
        self.next_attempt = Some(WallTimer::after(self.settings.every.saturating_sub(now.since(began)), now));
        let backup = BackupRecord {
            time: began.rfc3339(),
            node: self.writer.node(),
            path: self.path_of(&manifest.id),
            size_bytes: manifest.size_bytes(),
            encrypted: true,
        };
        self.record(|history| history.add_success(backup.clone(), &Default::default())).await
    }

    async fn prune(&self, repository: Arc<BackupRepository>, current: BackupManifest) -> Result<(), Status> {
        match volumes::prune(repository, current.clone(), self.settings.keep).await {
            Ok(expiry) => {
                self.report_last_versions(&expiry, &current).await;
                let expired = expiry.deleted.iter().chain(expiry.reduced.iter().map(|backup| &backup.id));
                let paths: Vec<String> = expired.map(|id| self.path_of(id)).collect();
                self.record(|history| history.files.retain(|backup| !paths.contains(&backup.path))).await
            }
            Err(error) => {
                let message = format!("failed to delete old backups from {}: {error}", self.settings.repository);
                tracing::warn!(error = %message, "pruning is repeated after the next backup");
                self.writer.record_event(true, "BackupPruneFailed", message).await;
                Ok(())
            }
        }
    }

    async fn report_last_versions(&self, expiry: &Expiry, current: &BackupManifest) {
        let expected = current.expected_volumes();
        let kept: Vec<_> = expiry.reduced.iter().flat_map(|backup| &backup.volumes).collect();
        let Some(gone) = kept.into_iter().find(|volume| !expected.contains(volume.name.as_str())) else { return };
        let message = format!("expired backups keep volumes such as {} ({}): {FORGET_ADVICE}", gone.name, gone.claim);
        self.writer.record_event(false, "BackupVolumesKept", message).await;
    }

    async fn fail(&mut self, retry: Backoff, cause: &str) -> Result<(), Status> {
        let message = format!("failed to write a backup to {}: {cause}", self.settings.repository);
        let message: String = message.chars().take(MAX_MESSAGE).collect();
        self.next_attempt =
            Some(WallTimer::after(retry.delay(self.failures).min(self.settings.every), self.writer.now()));
        self.failures = self.failures.saturating_add(1);
        if self.reported.as_ref().is_none_or(|(last, at)| *last != message || at.elapsed() >= REPORT_INTERVAL) {
            tracing::error!(error = %message, "scheduled backup failed");
            if self.writer.record_event(true, "BackupFailed", message.clone()).await {
                self.reported = Some((message.clone(), Instant::now()));
            }
        }
        let failure = BackupFailure { time: self.writer.now().rfc3339(), node: self.writer.node(), message };
        self.record(|history| history.add_failure(failure.clone())).await
    }

    /// Whether the last attempt failed, here or on an earlier leader.
    fn has_failed(&self) -> bool {
        self.failures > 0 || self.history().consecutive_failures > 0
    }

    fn history(&self) -> BackupHistory {
        record::read(self.writer.store(), REPOSITORY_CONFIG_MAP)
    }

    async fn record(&self, change: impl Fn(&mut BackupHistory) + Send + Sync) -> Result<(), Status> {
        record::update(&self.config, REPOSITORY_CONFIG_MAP, change).await
    }

    /// How the record names the backup `id`.
    fn path_of(&self, id: &str) -> String {
        format!("{}#{id}", self.settings.repository)
    }
}

/// Whether the backups keep counting after a failure to open their repository. One timeout proves nothing about them.
fn may_still_have_backups(error: &Error, earlier_failures: u32) -> bool {
    matches!(error, Error::Io(_) | Error::Locked(_)) && earlier_failures == 0
}

/// Opens the repository that has the backups `known`. Only the first backup may create one: the directory of a disk that
/// is not mounted is empty, or has another repository.
fn open_known(
    location: &RepositoryLocation,
    secrets: &RepositorySecrets,
    known: &[String],
    last_success: Option<Timestamp>,
) -> Result<BackupRepository, Error> {
    let repository = match BackupRepository::open(location, secrets, known.is_empty()) {
        Err(Error::Absent(_)) => return Err(Error::Invalid(MISSING_REPOSITORY.into())),
        opened => opened?,
    };
    // With a later manual backup, the owner has chosen this repository.
    let is_own = |backup: &BackupManifest| {
        known.contains(&backup.id) || (!backup.scheduled && Timestamp::parse(&backup.time) > last_success)
    };
    let is_known = known.is_empty() || repository.list()?.backups.iter().any(is_own);
    if is_known { Ok(repository) } else { Err(Error::Invalid(MISSING_REPOSITORY.into())) }
}

#[async_trait]
impl VolumeHosts for ReplicaWriter {
    async fn connect(&self, node: &str) -> Result<Box<dyn JobStream>, String> {
        let stream =
            volume_jobs::open(&self.mesh, node, self.store().level()).await.map_err(|status| status.message)?;
        Ok(Box::new(tokio::io::join(stream.receive, stream.send)))
    }

    async fn image_node(&self) -> Result<String, String> {
        Ok(self.node())
    }

    async fn locate(&self, volume: &str) -> Result<Option<String>, String> {
        let Some(record) = self.store().get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", volume)) else {
            return Ok(None);
        };
        Ok(volumes::live_node(&serde_json::from_slice(&record.value).map_err(|error| error.to_string())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_outlast_one_timeout_but_not_a_missing_repository() {
        let timeout = Error::Io(std::io::ErrorKind::TimedOut.into());
        assert!(may_still_have_backups(&timeout, 0));
        assert!(!may_still_have_backups(&timeout, 1));
        assert!(!may_still_have_backups(&Error::Invalid(MISSING_REPOSITORY.into()), 0));
    }

    #[test]
    fn schedule_with_a_success_neither_creates_nor_adopts_another_repository() {
        let directory = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Directory(directory.path().into());
        let secrets = RepositorySecrets { passphrase: "secret".into(), s3_credentials: None, s3_ca: None };
        let refusal = || open_known(&location, &secrets, &["3f9a1c20".into()], Some(Timestamp(1))).err().unwrap();
        assert_eq!(refusal().to_string(), MISSING_REPOSITORY);
        assert!(!directory.path().join("cluster/config").exists());
        open_known(&location, &secrets, &[], None).unwrap();
        assert!(directory.path().join("cluster/config").exists());
        assert_eq!(refusal().to_string(), MISSING_REPOSITORY);
    }
}
