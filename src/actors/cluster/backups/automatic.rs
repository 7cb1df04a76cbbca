//! Takes the automatic backups of objects on one replica, and serves them to the others.
//!
//! Nothing is written or sent before feature level 13: the previous release knows neither the files nor the protocol.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::directory::BackupDirectory;
use super::files;
use crate::cluster::cluster_config::{ClusterConfig, Entries};
use crate::cluster::replica_writes::ReplicaWriter;
use crate::cluster::senders;
use crate::service::Service;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::automatic_backups::{self, AutomaticBackup, BackupOccasion, KEY_SECRET, ReplicaBackups};
use shoal_plan::cluster::backups::BackupRecord;
use shoal_plan::cluster::restore;
use shoal_store::backup::Head;
use shoal_store::backup::encryption::recipient_of;
use shoal_store::{Store, level};
use shoal_world::task::{spawn_blocking, spawn_bounded};
use shoal_world::tick;

const POLL_INTERVAL: Duration = Duration::from_mins(1);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(200);
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// A replica whose backup takes longer finishes it while the restore or the upgrade proceeds.
const TAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, a replica saves the state that it has.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);
/// As many characters as `shoal backup list` shows of a cluster's UID.
const CLUSTER_CHARACTERS: usize = 8;

/// The task, and the handler of its mesh protocol.
#[derive(Clone)]
pub struct AutomaticBackups {
    writer: ReplicaWriter,
    live: LiveIdentity,
    settings: LiveSettings,
    data: PathBuf,
    /// Held while files are written or deleted.
    turn: Arc<Mutex<()>>,
    problem: Arc<parking_lot::Mutex<Option<String>>>,
}

/// A request to a replica.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum AutomaticBackupRequest {
    List,
    /// Takes a backup of this revision, or else of the newest. The response lists only that backup.
    Take(BackupOccasion, Option<u64>),
}

impl Protocol for AutomaticBackups {
    const ACTOR: &'static str = "automatic-backups";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = AutomaticBackupRequest;
    type Answer = ReplicaBackups;

    fn senders(request: &AutomaticBackupRequest) -> Senders {
        match request {
            AutomaticBackupRequest::List => senders::REPORTS,
            AutomaticBackupRequest::Take(..) => Senders::Voters,
        }
    }
}

/// The backups of the replicas that respond.
pub async fn list(mesh: &Mesh, store: &Store) -> Vec<ReplicaBackups> {
    call_replicas(mesh, store, AutomaticBackupRequest::List, LIST_TIMEOUT).await
}

/// Makes every replica take a backup. A failure is only reported, because it must block no restore or upgrade.
pub async fn take(mesh: &Mesh, store: &Store, occasion: BackupOccasion) -> Vec<ReplicaBackups> {
    call_replicas(mesh, store, AutomaticBackupRequest::Take(occasion, None), TAKE_TIMEOUT).await
}

/// Runs `finalize`, and makes every replica save the objects as they were before it.
pub async fn around_finalization<T>(mesh: &Mesh, store: &Store, finalize: impl Future<Output = T>) -> T {
    if store.level() >= level::CLOSED_DEFAULTS {
        take(mesh, store, BackupOccasion::Finalization).await;
        return finalize.await;
    }
    // The files may be written only once no rollback is possible, so the replicas read the store's history.
    let request = AutomaticBackupRequest::Take(BackupOccasion::Finalization, Some(store.revision().0));
    let result = finalize.await;
    call_replicas(mesh, store, request, TAKE_TIMEOUT).await;
    result
}

async fn call_replicas(
    mesh: &Mesh,
    store: &Store,
    request: AutomaticBackupRequest,
    limit: Duration,
) -> Vec<ReplicaBackups> {
    if store.level() < level::CLOSED_DEFAULTS {
        return Vec::new();
    }
    let view = mesh.view().borrow().clone();
    let nodes = store.members().into_iter().map(|replica| NodeId(replica.node.as_str().into()));
    let calls = nodes.filter(|node| node == mesh.me() || view.reaches(node)).map(|node| async move {
        mesh.call::<AutomaticBackups>(&Address::new(&node, AutomaticBackups::ACTOR), request, limit).await.ok()
    });
    futures::future::join_all(calls.collect::<Vec<_>>()).await.into_iter().flatten().collect()
}

impl AutomaticBackups {
    pub fn new(writer: ReplicaWriter, live: LiveIdentity, settings: LiveSettings) -> Self {
        let data = settings.current().data.clone();
        let data = std::path::absolute(&data).unwrap_or(data);
        Self { writer, live, settings, data, turn: Arc::default(), problem: Arc::default() }
    }

    /// The task of a replica.
    pub fn child(self) -> Child {
        self.writer.mesh.exports().serve::<Self>(Self::ACTOR, Arc::new(self.clone()));
        Service::child("automatic-backups", move || {
            let this = self.clone();
            async move {
                let store = this.writer.store();
                while this.directory().is_none() || store.level() == 0 || store.leader().is_none() {
                    sleep(STARTUP_POLL_INTERVAL).await;
                }
                loop {
                    let result = Box::pin(this.step()).await;
                    this.report(result.err()).await;
                    tick::sleep(POLL_INTERVAL).await;
                }
            }
        })
    }

    /// The task of a worker. If the node was a replica, its backups hold Secrets that it may no longer read.
    pub fn cleanup_child(self) -> Option<Child> {
        self.data.join(automatic_backups::KEY_FILE).exists().then(|| {
            Service::child("automatic-backups", move || {
                let this = self.clone();
                async move {
                    loop {
                        if let Some(directory) = this.directory() {
                            spawn_blocking(move || directory.remove()).await??;
                            return std::future::pending().await;
                        }
                        tick::sleep(Duration::from_secs(1)).await;
                    }
                }
            })
        })
    }

    /// `None` until the store has the namespace `kube-system`.
    fn directory(&self) -> Option<BackupDirectory> {
        let uid = self.config().cluster_uid();
        let cluster: String = uid.chars().filter(char::is_ascii_alphanumeric).take(CLUSTER_CHARACTERS).collect();
        (!cluster.is_empty()).then(|| BackupDirectory { data: self.data.clone(), cluster })
    }

    fn config(&self) -> ClusterConfig {
        ClusterConfig::new(self.writer.registry.clone())
    }

    fn is_restoring(&self) -> bool {
        self.writer.store().get(&restore::mark_key()).is_some()
    }

    fn is_enabled(&self) -> bool {
        self.settings.current().backup.automatic && self.writer.store().level() >= level::CLOSED_DEFAULTS
    }

    async fn step(&self) -> io::Result<()> {
        // A partly restored cluster must displace no backup, least of all the one that is being restored.
        let is_wanted = self.is_enabled() && !self.is_restoring();
        let Some(directory) = self.directory().filter(|_| is_wanted) else { return Ok(()) };
        self.share_key(&directory).await?;
        let _turn = self.turn.lock().await;
        let existing = blocking(&directory, BackupDirectory::list).await?;
        let revision = self.writer.store().revision().0;
        let result = if automatic_backups::is_due(&existing, revision, self.writer.now()) {
            self.write(&directory, BackupOccasion::Schedule, revision).await.map(drop)
        } else {
            Ok(())
        };
        let now = self.writer.now();
        result.and(blocking(&directory, move |directory| directory.prune(now)).await)
    }

    /// Stores the leader's key, so that each replica can decrypt the files of the others.
    async fn share_key(&self, directory: &BackupDirectory) -> io::Result<()> {
        if !self.writer.store().leads() || self.shared_identity().is_some() {
            return Ok(());
        }
        let identity = blocking(directory, |directory| directory.identity(None)).await?;
        let entries = Entries::from([(automatic_backups::KEY_ENTRY.to_owned(), identity)]);
        // The backup does not depend on it, and the next step tries again.
        if let Err(status) = self.config().create_secret(KEY_SECRET, "Opaque", &entries).await {
            tracing::debug!(error = %status.message, "failed to store the key of automatic backups");
        }
        Ok(())
    }

    fn shared_identity(&self) -> Option<String> {
        self.config().read(id::SECRETS, KEY_SECRET).ok()??.entries.remove(automatic_backups::KEY_ENTRY)
    }

    /// The caller has the turn.
    async fn write(
        &self,
        directory: &BackupDirectory,
        occasion: BackupOccasion,
        revision: u64,
    ) -> io::Result<AutomaticBackup> {
        let (store, settings) = (self.writer.store(), self.settings.current());
        let backup = AutomaticBackup { time: self.writer.now(), revision, occasion };
        let shared = self.shared_identity();
        let prepare = move |directory: &BackupDirectory| directory.create().and(directory.identity(shared));
        let identity = blocking(directory, prepare).await?;
        let mut recipients = settings.backup.recipients.clone();
        recipients.push(recipient_of(&identity).ok_or_else(|| io::Error::other("the key is invalid"))?);
        let head = Head {
            cluster: self.live.bundle().signing().to_string(),
            revision: backup.revision,
            time: backup.time.rfc3339(),
            release: env!("CARGO_PKG_VERSION").into(),
        };
        let path = directory.path(backup);
        files::write(store, &head, &path, &recipients, settings.agent.reserves.least_free_disk).await?;
        tracing::info!(file = %path.display(), "wrote an automatic backup");
        Ok(backup)
    }

    async fn take(&self, occasion: BackupOccasion, revision: Option<u64>) -> io::Result<Option<BackupRecord>> {
        let _ = timeout(BARRIER_TIMEOUT, self.writer.store().barrier()).await;
        // No file says which restore it preceded, so the repetition of an interrupted restore is offered none.
        let is_wanted = self.is_enabled() && !self.is_restoring();
        let Some(directory) = self.directory().filter(|_| is_wanted) else { return Ok(None) };
        let _turn = self.turn.lock().await;
        // A finalization is repeated until it succeeds.
        let revision = revision.unwrap_or_else(|| self.writer.store().revision().0);
        let existing = blocking(&directory, BackupDirectory::list).await?;
        let backup = match existing.last().filter(|last| (last.occasion, last.revision) == (occasion, revision)) {
            Some(saved) => *saved,
            None => self.write(&directory, occasion, revision).await?,
        };
        Ok(Some(record(&self.writer.node(), backup, directory.path(backup))))
    }

    async fn describe(&self) -> io::Result<ReplicaBackups> {
        let (node, problem) = (self.writer.node(), self.problem.lock().clone());
        let Some(directory) = self.directory() else { return Ok(ReplicaBackups { node, ..ReplicaBackups::default() }) };
        let describe = move |directory: &BackupDirectory| {
            let all = directory.list_all()?;
            let is_own = |backup: AutomaticBackup, path: &PathBuf| *path == directory.path(backup);
            let former = all.iter().take_while(|(backup, path)| !is_own(**backup, path)).last();
            let former = former.map(|(backup, path)| record(&node, *backup, path.clone()));
            let own = all.into_iter().filter(|(backup, path)| is_own(*backup, path));
            let files = own.map(|(backup, path)| record(&node, backup, path)).collect();
            Ok(ReplicaBackups { node, files, former, problem })
        };
        blocking(&directory, describe).await
    }

    /// Logs a new failure, and records it as an event.
    async fn report(&self, error: Option<io::Error>) {
        let problem = error.map(|error| format!("failed to write an automatic backup: {error}"));
        let previous = std::mem::replace(&mut *self.problem.lock(), problem.clone());
        if let Some(message) = problem.filter(|problem| previous.as_ref() != Some(problem)) {
            tracing::error!("{message}");
            self.writer.record_event(true, "BackupFailed", message).await;
        }
    }
}

#[async_trait]
impl Handler<Self> for AutomaticBackups {
    async fn handle(&self, _: &NodeId, request: AutomaticBackupRequest) -> Result<ReplicaBackups, Rejection> {
        let result = match request {
            AutomaticBackupRequest::List => self.describe().await,
            AutomaticBackupRequest::Take(occasion, revision) => {
                // The backup must outlive a call that times out.
                let this = self.clone();
                let taken = spawn_bounded(async move { Box::pin(this.take(occasion, revision)).await }).await;
                let files = taken.unwrap_or_else(|error| Err(error.into())).map(Vec::from_iter);
                files.map(|files| ReplicaBackups { files, ..ReplicaBackups::default() })
            }
        };
        let failed =
            |error: io::Error| ReplicaBackups { problem: Some(error.to_string()), ..ReplicaBackups::default() };
        Ok(ReplicaBackups { node: self.writer.node(), ..result.unwrap_or_else(failed) })
    }
}

fn record(node: &str, backup: AutomaticBackup, path: PathBuf) -> BackupRecord {
    BackupRecord {
        time: backup.time.rfc3339(),
        node: node.to_owned(),
        size_bytes: path.metadata().map_or(0, |found| found.len()),
        path: path.display().to_string(),
        encrypted: true,
    }
}

async fn blocking<T: Send + 'static>(
    directory: &BackupDirectory,
    work: impl FnOnce(&BackupDirectory) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let directory = directory.clone();
    spawn_blocking(move || work(&directory)).await?
}
