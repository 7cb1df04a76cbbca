//! The leader's access to the repositories of automatic copies, and its record of what they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::objects;
use crate::cluster::backups::volumes::blocking;
use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::replica_writes::ReplicaWriter;
use crate::cluster::volume_coverage::data_id;
use crate::settings::LiveSettings;
use shoal_archive::{BackupManifest, BackupRepository, Error, GeneratedKey, JobOutcome, NodeHoldings, RemoteStore};
use shoal_archive::{SavedVolume, VolumeHosts as _, VolumeJob, expired_copies, held_versions, request_job};
use shoal_kube::resource::id;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::Timestamp;
use shoal_plan::Snapshot;
use shoal_plan::cluster::automatic_backups::{KEY_ENTRY, KEY_SECRET};
use shoal_plan::storage::copies::state::{CopyState, CopyView, HeldCopy, NodeDisk};
use shoal_plan::storage::rescue::AutomaticCopy;
use shoal_view::ObjectCache;
use shoal_world::task::spawn_blocking;

/// The interval between the surveys of a node that has volumes or copies. Each renews its permission to release copies.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
const IDLE_SURVEY_INTERVAL: Duration = Duration::from_mins(10);
const HOLDINGS_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_PARALLEL_SURVEYS: usize = 16;
const ID_CHARACTERS: usize = 8;

/// What the leader's tasks share.
pub struct CopyHolders {
    pub(super) writer: ReplicaWriter,
    pub(super) live: LiveIdentity,
    cache: Arc<ObjectCache>,
    settings: LiveSettings,
    pub(super) state: Mutex<CopyState>,
    /// By node.
    surveys: Mutex<BTreeMap<String, HolderSurvey>>,
}

#[derive(Default)]
struct HolderSurvey {
    /// The start of the last survey that has finished.
    finished: Option<Timestamp>,
    /// The copies that the node was last allowed to release.
    expendable: Vec<String>,
    /// The [`NodeHoldings::backups`] of which `backups` is the content.
    listed: BTreeSet<String>,
    backups: Vec<BackupManifest>,
}

impl CopyHolders {
    pub fn new(writer: ReplicaWriter, live: LiveIdentity, cache: Arc<ObjectCache>, settings: LiveSettings) -> Self {
        Self { writer, live, cache, settings, state: Mutex::default(), surveys: Mutex::default() }
    }

    /// Another leader may change the repositories from now on.
    pub(super) fn forget(&self) {
        *self.state.lock() = CopyState::default();
        self.surveys.lock().clear();
    }

    /// `None` until the cluster has a key for its automatic backups.
    pub(super) fn key(&self) -> Option<GeneratedKey> {
        let secret = ClusterConfig::new(self.writer.registry.clone()).read(id::SECRETS, KEY_SECRET).ok()??;
        secret.entries.get(KEY_ENTRY).map(|identity| GeneratedKey::derive(identity))
    }

    /// `None` if the objects are not known yet.
    pub(super) fn view(&self) -> Option<CopyView> {
        let settings = self.settings.current();
        let members = self.writer.mesh.view().borrow().clone();
        Some(CopyView {
            volumes: objects::volumes(self.writer.store()).filter(|_| self.cache.is_filled())?,
            nodes: objects::nodes(&self.cache.snapshot(), &members),
            is_enabled: settings.backup.automatic,
            keep_deleted: settings.undo.keep,
            now: self.writer.now(),
        })
    }

    /// The current objects, as the quorum confirms them; see [`objects::for_moves`].
    pub(super) async fn snapshot(&self, namespace: Option<&str>) -> io::Result<Snapshot> {
        let store = self.writer.store().clone();
        store.barrier().await.map_err(io::Error::other)?;
        let (cached, namespace) = (Snapshot::clone(&self.cache.snapshot()), namespace.map(str::to_owned));
        let snapshot = spawn_blocking(move || objects::for_moves(&store, cached, namespace.as_deref())).await?;
        snapshot.ok_or_else(|| io::Error::other("the store cannot be read"))
    }

    /// Connects to the repository on `holder`. Its session ends when the result is dropped.
    pub(super) async fn open(&self, holder: &str, is_pruning: bool) -> Result<Arc<BackupRepository>, Error> {
        let key =
            self.key().ok_or_else(|| Error::Invalid(format!("the Secret kube-system/{KEY_SECRET} is missing")))?;
        let stream =
            self.writer.connect(holder).await.map_err(|why| io::Error::other(format!("node {holder}: {why}")))?;
        let job = VolumeJob::Hold { repository: key.repository_name(), is_pruning };
        BackupRepository::held(Arc::new(RemoteStore::open(holder, stream, &job).await?), &key).map(Arc::new)
    }

    /// The saved version that `copy` describes.
    pub(super) fn version(&self, copy: &AutomaticCopy) -> Option<SavedVolume> {
        let surveys = self.surveys.lock();
        let versions = held_versions(&surveys.get(&copy.holder)?.backups).remove(copy.volume.as_str())?;
        versions.into_iter().map(|(_, saved)| saved).find(|saved| saved.content.tree.starts_with(&copy.id)).cloned()
    }

    /// Whether this leader has read the repositories of all other nodes.
    pub(super) fn knows_all_except(&self, source: &str) -> bool {
        self.cache.snapshot().nodes().all().all(|(node, _)| **node == *source || self.knows(node))
    }

    fn knows(&self, node: &str) -> bool {
        let is_surveyed = self.surveys.lock().get(node).is_some_and(|survey| survey.finished.is_some());
        is_surveyed && self.state.lock().disks.get(node).is_none_or(|disk| disk.problem.is_none())
    }

    /// See [`CopyState::last_copies`]. A node that has not reported may have that of any volume whose node is down.
    pub(super) fn last_copies(&self, view: &CopyView, holder: &str) -> Vec<String> {
        let is_unknown = view.is_up(holder) && self.key().is_some() && !self.knows(holder);
        let mut last = self.state.lock().last_copies(view, holder);
        let stranded = view.volumes.values().find(|volume| is_unknown && !view.is_up(&volume.node));
        last.extend(stranded.map(|volume| format!("possibly those of node {}", volume.node)));
        last
    }

    /// Surveys the nodes that are due. With `is_urgent`, all that have volumes or copies are.
    pub(super) async fn survey_due(&self, view: &CopyView, is_urgent: bool) {
        let homes: BTreeSet<&String> =
            view.volumes.values().flat_map(|volume| [&volume.node].into_iter().chain(&volume.rescued_from)).collect();
        let is_due = |node: &String| {
            let Some(last) = self.surveys.lock().get(node).and_then(|survey| survey.finished) else { return true };
            let age = view.now.since(last).max(last.since(view.now));
            let may_hold = |disk: &NodeDisk| !disk.copies.is_empty() || disk.problem.is_some();
            let is_holder = self.state.lock().disks.get(node).is_some_and(may_hold);
            if is_holder || homes.contains(node) {
                let expendable = self.state.lock().expendable(view, node);
                let is_outdated = self.surveys.lock().get(node).is_some_and(|survey| survey.expendable != expendable);
                return is_urgent || is_outdated || age >= SURVEY_INTERVAL;
            }
            !homes.is_empty() && age >= IDLE_SURVEY_INTERVAL
        };
        self.surveys.lock().retain(|node, _| view.nodes.contains_key(node));
        let due: Vec<_> = view.nodes.keys().filter(|node| view.is_up(node) && is_due(node)).collect();
        let surveys: Vec<_> = due.into_iter().map(|node| self.survey(node, view, false)).collect();
        futures::stream::iter(surveys).buffer_unordered(MAX_PARALLEL_SURVEYS).count().await;
    }

    /// Updates the record of `node`. The backups of a holder with a running task are listed only by that task.
    pub(super) async fn survey(&self, node: &str, view: &CopyView, is_own_task: bool) {
        let Some(key) = self.key() else { return };
        let expendable = self.state.lock().expendable(view, node);
        let job = VolumeJob::Holdings { repository: key.repository_name(), expendable: expendable.clone() };
        let request = async { request_job(&mut *self.writer.connect(node).await?, &job).await };
        let holdings = match timeout(HOLDINGS_TIMEOUT, request).await {
            Ok(Ok(JobOutcome::Holdings(holdings))) => holdings,
            outcome => return tracing::debug!(node, ?outcome, "failed to survey the volume data of a node"),
        };
        match holdings {
            Some(holdings) => self.record(node, holdings, view, is_own_task).await,
            None => drop(self.state.lock().disks.remove(node)),
        }
        // Until here, an urgent survey must not take the node for one without copies.
        let mut surveys = self.surveys.lock();
        let survey = surveys.entry(node.to_owned()).or_default();
        (survey.finished, survey.expendable) = (Some(view.now), expendable);
    }

    async fn record(&self, node: &str, holdings: NodeHoldings, view: &CopyView, is_own_task: bool) {
        let is_listed = self.surveys.lock().entry(node.to_owned()).or_default().listed == holdings.backups;
        let is_busy = !is_own_task && self.state.lock().running.keys().any(|task| task.holder() == node);
        let problem = if is_listed || is_busy { None } else { Box::pin(self.list(node, &holdings)).await.err() };
        let surveys = self.surveys.lock();
        let backups = surveys.get(node).map_or(&[][..], |survey| &survey.backups);
        let mut state = self.state.lock();
        let disk = state.disks.entry(node.to_owned()).or_default();
        if !is_busy {
            let mut copies = describe(node, &holdings, backups, &disk.copies);
            disk.released =
                copies.extract_if(.., |name, _| !holdings.held.contains(name)).map(|(name, _)| name).collect();
            disk.copies = copies;
            disk.expired = expired_copies(backups, &BTreeSet::new(), true).deleted.len();
            disk.history = expired_copies(backups, &BTreeSet::new(), false).deleted.len();
            disk.problem = problem.map(|error| format!("{} on node {node} cannot be read: {error}", holdings.path));
        }
        (disk.surveyed, disk.live) = (view.now, holdings.live);
        (disk.room_bytes, disk.spare_bytes) = (holdings.room_bytes, holdings.spare_bytes);
    }

    /// Reads the manifests. The readable ones count even if others are damaged.
    async fn list(&self, node: &str, holdings: &NodeHoldings) -> Result<(), Error> {
        let read = async {
            let repository = self.open(node, false).await?;
            blocking(move || repository.list()).await
        };
        let listed = if holdings.backups.is_empty() {
            Ok(shoal_archive::BackupListing::default())
        } else {
            timeout(LIST_TIMEOUT, read).await.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()))
        };
        let mut surveys = self.surveys.lock();
        let survey = surveys.entry(node.to_owned()).or_default();
        // The next survey lists them again, unless this one succeeds.
        (survey.listed, survey.backups) = (BTreeSet::from([String::new()]), Vec::new());
        let mut listing = listed?;
        survey.backups = listing.backups;
        listing.unreadable.pop().map_or(Ok(()), |problem| Err(Error::Damaged(problem)))?;
        survey.listed.clone_from(&holdings.backups);
        Ok(())
    }
}

/// `known` has the times that scans have advanced.
fn describe(
    holder: &str,
    holdings: &NodeHoldings,
    backups: &[BackupManifest],
    known: &BTreeMap<String, HeldCopy>,
) -> BTreeMap<String, HeldCopy> {
    let version = |saved: &SavedVolume| AutomaticCopy {
        id: saved.content.tree.chars().take(ID_CHARACTERS).collect(),
        volume: saved.name.clone(),
        claim: saved.claim.clone(),
        holder: holder.to_owned(),
        path: holdings.path.clone(),
        time: Timestamp::parse(&saved.time).unwrap_or_default(),
        disk_bytes: saved.content.disk_bytes,
        data_id: saved.content.data.as_ref().map_or_default(data_id),
    };
    let copies = held_versions(backups).into_iter().filter_map(|(name, all)| {
        let (backup, newest) = all.first()?;
        let note = backup.copies.get(name).cloned().unwrap_or_default();
        let mut versions: Vec<_> = all.iter().map(|(_, saved)| version(saved)).collect();
        if let Some((first, last)) = versions.first_mut().zip(known.get(name).and_then(|copy| copy.versions.first()))
            && first.id == last.id
        {
            first.time = first.time.max(last.time);
        }
        let interval = Duration::from_secs(note.interval_seconds);
        Some((name.to_owned(), HeldCopy { versions, source: newest.node.clone(), interval, stamp: note.stamp }))
    });
    copies.collect()
}
