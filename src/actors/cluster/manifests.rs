//! Applies the files of the manifests directory when the node starts and when a file changes.
//!
//! A change in the cluster never causes an apply, so two nodes with different files cannot fight. `scan` reads the
//! directory; `writes` applies objects and stores the report.

mod redact;
mod scan;
mod writes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use shoal_world::task::{TaskError, spawn_blocking};
use tokio::time::{Instant, sleep};

use self::scan::FileState;
pub(super) use self::writes::{apply_object, status, store_report};
use super::replica_writes::{ReplicaWrite, ReplicaWriter};
use crate::service::Service as Task;
use crate::settings::NodeSettings;
use crate::supervisor::Child;
use shoal_kube::json::text;
use shoal_kube::manifest::Manifest;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _};
use shoal_plan::cluster::manifests::{ApplyPhase, ManifestReport, digest, retry_delay};
use shoal_plan::cluster::restore;
use shoal_world::tick;

/// A file is read once two consecutive scans have found it unchanged.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the directory has no manifests.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum wait for new CustomResourceDefinitions to be served. After it, their objects rely on the retries.
const DEFINITION_TIMEOUT: Duration = Duration::from_secs(10);
const DEFINITION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of warnings that are logged for one file or object.
const MAX_WARNINGS: usize = 10;

/// The state of the task.
pub struct ManifestDirectory {
    path: PathBuf,
    writer: ReplicaWriter,
    /// The result of the previous scan.
    scanned: BTreeMap<String, FileState>,
    files: BTreeMap<String, TrackedFile>,
    /// The generation of the API's catalog at the last apply.
    catalog_generation: u64,
    /// Whether the user has been told that the current files wait for this standby's promotion.
    has_warned_as_standby: bool,
}

/// One version of a file.
struct TrackedFile {
    state: FileState,
    /// `None` if the file could not be parsed.
    digest: Option<u32>,
    /// The objects that are not applied yet.
    pending: Vec<Manifest>,
    attempts: u32,
    /// When to apply `pending`, or to read the file again; `None` if nothing is left to try.
    due: Option<Instant>,
    failure: Option<String>,
    /// Whether `failure` still has to be recorded as an event.
    needs_event: bool,
}

impl ManifestDirectory {
    /// The child `manifests` of a supervisor; `None` if the setting is empty.
    pub fn child(settings: &NodeSettings, writer: ReplicaWriter) -> Option<Child> {
        if settings.manifests.as_os_str().is_empty() {
            return None;
        }
        let path = settings.data.join(&settings.manifests);
        let is_in_data = settings.manifests.is_relative();
        Some(Task::child("manifests", move || {
            let (path, writer) = (path.clone(), writer.clone());
            async move {
                if writer.store().is_worker() {
                    return warn_on_worker(path).await;
                }
                if is_in_data {
                    // Only a convenience: a missing directory counts as empty.
                    let _ = tokio::fs::DirBuilder::new().mode(0o700).create(&path).await;
                }
                let mut directory = Self {
                    path,
                    writer,
                    scanned: BTreeMap::new(),
                    files: BTreeMap::new(),
                    catalog_generation: 0,
                    has_warned_as_standby: false,
                };
                loop {
                    Box::pin(directory.step()).await?;
                    let pause =
                        if directory.scanned.is_empty() { tick::sleep(IDLE_INTERVAL) } else { sleep(SCAN_INTERVAL) };
                    pause.await;
                }
            }
        }))
    }

    async fn step(&mut self) -> Result<(), TaskError> {
        let has_changes = self.read_changes().await?;
        let generation = self.writer.registry.catalog().generation();
        // Another file or a new CustomResourceDefinition may be what a failed object was missing.
        if has_changes || generation != self.catalog_generation {
            for file in self.files.values_mut().filter(|file| !file.pending.is_empty()) {
                file.due = Some(Instant::now());
            }
        }
        self.catalog_generation = generation;
        self.has_warned_as_standby &= !has_changes;
        if self.files.values().any(TrackedFile::is_ready) && self.can_write().await {
            if self.writer.is_voter() {
                self.apply_due().await;
            } else if !self.has_warned_as_standby {
                self.warn_as_standby().await;
            }
        }
        self.publish().await;
        Ok(())
    }

    /// A standby may not write objects. Its files stay due, so that they are applied if it becomes a voter.
    async fn warn_as_standby(&mut self) {
        let message = "manifests are applied only while this node is a voter; `shoal members` lists the voters";
        tracing::warn!(directory = %self.path.display(), "{message}");
        self.writer.record_event(true, "ManifestsNotApplied", message.to_owned()).await;
        self.has_warned_as_standby = true;
    }

    /// Reads the files that have changed and settled. Returns whether any has changed.
    async fn read_changes(&mut self) -> Result<bool, TaskError> {
        let path = self.path.clone();
        let scanned = spawn_blocking(move || scan::list(&path)).await?;
        let previous = std::mem::replace(&mut self.scanned, scanned.clone());
        self.files.retain(|name, _| scanned.contains_key(name));
        let mut has_changes = false;
        for (name, state) in scanned.into_iter().filter(|(name, state)| previous.get(name) == Some(state)) {
            let known = self.files.get(&name).filter(|file| file.state == state);
            if known.is_some_and(|file| file.digest.is_some() || !file.is_due()) {
                continue;
            }
            let is_retry = known.is_some();
            let parsed = match state.clone() {
                Ok(version) => {
                    let (path, name) = (self.path.clone(), name.clone());
                    spawn_blocking(move || scan::read(&path, &name, version)).await?
                }
                Err(message) => Some(Err(message)),
            };
            let Some(parsed) = parsed else { continue };
            let mut file = self.files.remove(&name).filter(|_| is_retry).unwrap_or_else(|| TrackedFile::new(state));
            match parsed {
                Ok(parsed) => {
                    log_warnings(&name, &parsed.warnings);
                    if parsed.manifests.is_empty() {
                        tracing::warn!(file = name, "manifest contains no objects");
                    }
                    file.digest = Some(digest(&parsed.manifests));
                    file.pending = parsed.manifests;
                    has_changes = true;
                }
                Err(message) => file.fail(&name, &message),
            }
            self.files.insert(name, file);
        }
        Ok(has_changes)
    }

    /// Whether the cluster can take the objects. Waiting for that uses up no attempts.
    async fn can_write(&self) -> bool {
        let store = self.writer.store();
        let exists = |namespace: &&str| store.get(&ObjectKey::new(id::NAMESPACES, "", namespace)).is_some();
        store.barrier().await.is_ok()
            && ["default", "kube-system"].iter().all(exists)
            && store.get(&restore::mark_key()).is_none()
    }

    /// Applies the pending objects of all due files, by phase and then in the order of the files.
    async fn apply_due(&mut self) {
        let mut errors: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut objects = Vec::new();
        for (name, file) in self.files.iter_mut().filter(|(_, file)| file.is_ready()) {
            errors.insert(name.clone(), Vec::new());
            objects.extend(file.pending.drain(..).map(|manifest| (ApplyPhase::of(&manifest), name.clone(), manifest)));
        }
        objects.shared_sort_by_key(|(phase, ..)| *phase);
        let mut definitions = Vec::new();
        for (phase, name, manifest) in objects {
            if phase > ApplyPhase::Definitions {
                self.wait_until_served(std::mem::take(&mut definitions)).await;
            }
            match self.writer.apply(manifest.object.to_string().as_bytes()).await {
                Ok(warnings) => {
                    log_warnings(&manifest.place, &warnings);
                    let defined = text(&manifest.object, "/metadata/name").to_owned();
                    definitions.extend((phase == ApplyPhase::Definitions).then_some(defined));
                }
                Err(status) => {
                    let [kind, object] = ["/kind", "/metadata/name"].map(|field| text(&manifest.object, field));
                    let message = format!("{}: failed to apply {kind} {object}: {}", manifest.place, status.message);
                    errors.entry(name.clone()).or_default().push(message);
                    self.files.entry(name).and_modify(|file| file.pending.push(manifest));
                }
            }
        }
        for (name, errors) in errors {
            let Some(file) = self.files.get_mut(&name) else { continue };
            match errors.as_slice() {
                [] => file.succeed(&name),
                [only] => file.fail(&name, only),
                [first, rest @ ..] => file.fail(&name, &format!("{first} (and {} more objects)", rest.len())),
            }
        }
    }

    async fn wait_until_served(&self, definitions: Vec<String>) {
        let deadline = Instant::now() + DEFINITION_TIMEOUT;
        let is_served = |name: &String| {
            let (plural, group) = name.split_once('.').unwrap_or_default();
            self.writer.registry.catalog().by_names(group, plural).is_some()
        };
        while !definitions.iter().all(is_served) && Instant::now() < deadline {
            sleep(DEFINITION_POLL_INTERVAL).await;
        }
    }

    /// Records new failures as events, and stores the report if it has changed. Both are repeated until they succeed.
    async fn publish(&mut self) {
        // At the start, the stored report stays until every file has been tried.
        let is_tried = |name: &String| self.files.get(name).is_some_and(|file| file.attempts > 0);
        let is_complete = self.scanned.keys().all(is_tried);
        let mut report = ManifestReport { directory: self.path.display().to_string(), ..ManifestReport::default() };
        let mut can_record = true;
        for (name, file) in self.files.iter_mut().filter(|(_, file)| file.attempts > 0) {
            report.add(name, file.digest, file.failure.as_deref());
            if let Some(message) = file.failure.clone().filter(|_| file.needs_event && can_record) {
                can_record = self.writer.record_event(true, "ApplyManifestFailed", message).await;
                file.needs_event = !can_record;
            }
        }
        let report = report.bounded();
        let stored = writes::stored_report(self.writer.store(), &self.writer.node());
        let is_current = stored.map_or(report.is_empty(), |stored| stored == report);
        if !is_current
            && (is_complete || report.failed > 0)
            && let Err(status) = self.writer.write(ReplicaWrite::ManifestReport(report)).await
        {
            tracing::debug!(error = %status.message, "failed to store the report of the manifests directory");
        }
    }
}

impl TrackedFile {
    fn new(state: FileState) -> Self {
        let due = Some(Instant::now());
        Self { state, digest: None, pending: Vec::new(), attempts: 0, due, failure: None, needs_event: false }
    }

    fn is_due(&self) -> bool {
        self.due.is_some_and(|due| due <= Instant::now())
    }

    fn is_ready(&self) -> bool {
        self.digest.is_some() && self.is_due()
    }

    fn succeed(&mut self, name: &str) {
        tracing::info!(file = name, "applied manifest");
        self.attempts += 1;
        self.due = None;
        self.failure = None;
    }

    fn fail(&mut self, name: &str, message: &str) {
        let mut message = redact::redact(message);
        self.attempts = self.attempts.saturating_add(1);
        self.due = retry_delay(self.attempts).map(|delay| Instant::now() + delay);
        if self.due.is_none() {
            message.push_str("; no more retries until the file is changed or touched");
        }
        if self.failure.as_ref() != Some(&message) {
            tracing::warn!(file = name, error = %message, "failed to apply manifest");
            self.failure = Some(message);
            self.needs_event = true;
        }
    }
}

/// A worker may write only as its node. It logs once that its manifests have no effect.
async fn warn_on_worker(path: PathBuf) -> Result<(), TaskError> {
    loop {
        let root = path.clone();
        if !spawn_blocking(move || scan::list(&root)).await?.is_empty() {
            let directory = path.display();
            tracing::warn!(%directory, "manifests are not applied on a worker; put them on a voter");
            return std::future::pending().await;
        }
        sleep(IDLE_INTERVAL * 5).await;
    }
}

fn log_warnings(place: &str, warnings: &[String]) {
    for warning in warnings.iter().take(MAX_WARNINGS) {
        tracing::warn!(file = place, %warning, "manifest warning");
    }
}
