//! A worker's side of the feed: follows one replica, and goes on at another from the same revision.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::directory::{PodChanges, WorkerDirectory};
use super::{FeedFrame, FeedRequest, FeedStream, HEARTBEAT, STALLED_AFTER, encode};
use shoal_fault::fault;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::{GossipRole, Life, SharedView};
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::cluster::directory::DirectoryChanges;
use shoal_plan::net::upstreams::{self, Upstream};
use shoal_store::{Record, Store};
use shoal_view::feed::FeedUpdate;
use shoal_world::World;

/// A replica that was asked and is silent for so long is left; later where this machine is slow itself.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Wait between two rounds through the replicas.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long a replica without a quorum is followed before the next is tried.
const STALE_FOR: Duration = Duration::from_secs(1);
/// How soon the copy is written where only shared objects have changed.
const PERSIST_EVERY: Duration = Duration::from_mins(1);
/// Pause after it was written, for each megabyte of it.
const PERSIST_PAUSE: Duration = Duration::from_millis(500);

/// Keeps a worker's store up to date.
pub struct Follower {
    store: Store,
    mesh: Mesh,
    world: World,
    /// Without one the copy has the Node objects of all, and of pods what policies need.
    directory: Option<WorkerDirectory>,
    following: Mutex<Option<NodeId>>,
    /// Which objects of the copy are the worker's own; not known of one that was read from the disk.
    own: Mutex<Option<BTreeSet<ObjectKey>>>,
    /// Told of every change of the copy, and of those that should be on the disk soon.
    changed: Notify,
    urgent: Notify,
}

impl Follower {
    /// One that follows nobody yet.
    pub fn new(store: Store, mesh: Mesh, world: World) -> Self {
        let (following, own, changed, urgent) = Default::default();
        Self { store, mesh, world, directory: None, following, own, changed, urgent }
    }

    /// The same, which keeps directories in place of the objects of other nodes and of their pods.
    #[must_use]
    pub fn with_directory(self, directory: WorkerDirectory) -> Self {
        Self { directory: Some(directory), ..self }
    }

    /// What it knows of other nodes.
    pub fn directory(&self) -> Option<&WorkerDirectory> {
        self.directory.as_ref()
    }

    /// The replica that it follows now.
    pub fn following(&self) -> Option<NodeId> {
        self.following.lock().clone()
    }

    /// Follows without end.
    pub async fn run(&self) {
        tokio::join!(self.follow_any(), self.persist());
    }

    async fn follow_any(&self) {
        loop {
            for replica in self.candidates() {
                let mut view = self.mesh.view();
                let doubted = |view: &SharedView| view.members.get(&replica).is_none_or(|one| one.life != Life::Alive);
                let ended = tokio::select! {
                    biased;
                    _ = view.wait_for(doubted) => Err(io::Error::other("gossip marks the replica as suspect")),
                    ended = self.follow(&replica) => ended,
                };
                match (self.following.lock().take(), ended) {
                    (Some(_), Err(error)) => {
                        tracing::info!(%replica, %error, "this worker is switching to another replica; its pods keep running");
                    }
                    (_, ended) => tracing::debug!(%replica, ?ended, "failed to subscribe to a replica"),
                }
            }
            sleep(AGAIN_AFTER).await;
        }
    }

    fn is_replica(&self, node: &NodeId) -> bool {
        self.store.members().iter().any(|replica| *replica.node == *node.0)
    }

    /// Those that a replica has named, then those that only say that they vote.
    fn candidates(&self) -> Vec<NodeId> {
        let view = self.mesh.view().borrow().clone();
        let zone = view.members.get(&view.me).map(|me| &me.meta.zone);
        let others = view.reachable().filter(|one| one.node != view.me);
        let known = others.filter_map(|one| {
            let (node, well) = (one.node.to_string(), self.is_replica(&one.node));
            (well || one.meta.role == GossipRole::Voter).then(|| Upstream {
                node,
                // Any member can forge a gossiped role, so it must not exclude a replica.
                well: well && one.meta.role != GossipRole::Worker,
                near: Some(&one.meta.zone) == zone,
            })
        });
        upstreams::order(known.collect(), &mut self.world.entropy.fork())
            .into_iter()
            .map(|node| NodeId(node.into()))
            .collect()
    }

    /// Ends well where the replica has no quorum.
    async fn follow(&self, replica: &NodeId) -> io::Result<()> {
        let (revision, resumes) = (self.store.revision(), self.own.lock().is_some());
        let request = FeedRequest { revision, resumes, directory: self.directory.is_some(), tunnels: true };
        let mut stream = FeedStream::open(&self.mesh, replica, request).await?;
        // Whoever is believed here decides what this node runs.
        if !self.is_replica(replica) && !self.mesh.links().votes(replica) {
            return Err(io::Error::other("its certificate is not a voter certificate"));
        }
        let (mut awaited, mut update) = (self.store.awaited(), FeedUpdate::default());
        let (mut ask_at, mut answer_by, mut leave_at) = (Instant::now(), None, None);
        let (mut sends_directory, mut pods) = (false, PodChanges::default());
        loop {
            tokio::select! {
                biased;
                _ = tokio::time::timeout_at(ask_at, awaited.changed()), if answer_by.is_none() => {
                    let revision = *awaited.borrow_and_update();
                    stream.send([encode(&revision)]).await?;
                    let within = self.mesh.links().allowing_for_load(ANSWER_WITHIN).min(STALLED_AFTER);
                    (ask_at, answer_by) = (Instant::now() + HEARTBEAT, Some(Instant::now() + within));
                }
                frame = stream.receive() => {
                    let mut frame = frame?;
                    match &mut frame {
                        FeedFrame::Source(source) => {
                            leave_at = source.stale.then(|| Instant::now() + STALE_FOR);
                            sends_directory = source.directory;
                            self.check_form(request, sends_directory)?;
                        }
                        FeedFrame::End { revision, whole } => {
                            let has_keys = affects_keys(&update.nodes);
                            let nodes = sends_directory.then(|| std::mem::take(&mut update.nodes));
                            self.update_directories(*revision, nodes, std::mem::take(&mut pods), *whole);
                            if has_keys {
                                self.note_change(true);
                            }
                        }
                        FeedFrame::Object { key, version, own } if self.directory.is_some() => {
                            let shared = version.as_ref().filter(|_| !*own).map(|(_, json)| &json[..]);
                            if pods.take(key, shared) {
                                *version = None;
                            }
                        }
                        FeedFrame::Object { .. } | FeedFrame::Nodes(_) => {}
                    }
                    answer_by = None;
                    self.take(replica, frame, &mut update)?;
                }
                () = sleep_until(answer_by.unwrap_or(ask_at)), if answer_by.is_some() => return Err(io::ErrorKind::TimedOut.into()),
                () = sleep_until(leave_at.unwrap_or(ask_at)), if leave_at.is_some() => return Ok(()),
            }
        }
    }

    /// A replica of another release than the last one tells of nodes in another form: its changes will not do.
    fn check_form(&self, request: FeedRequest, sends_directory: bool) -> io::Result<()> {
        if request.resumes && sends_directory != self.directory.as_ref().is_some_and(WorkerDirectory::is_used) {
            *self.own.lock() = None;
            return Err(io::Error::other(
                "the replica sends node data in a different format; requesting a full resync",
            ));
        }
        Ok(())
    }

    #[fault("directory-never-changes", nodes => nodes.map(|all| all.into_iter().filter(|_| whole).collect()))]
    fn update_directories(&self, at: Revision, nodes: Option<DirectoryChanges>, pods: PodChanges, whole: bool) {
        if self.directory.as_ref().is_some_and(|directory| directory.update(at, nodes, pods, whole)) {
            self.note_change(whole);
        }
    }

    #[fault("keep-former-objects", self.following.lock().replace(replica.clone()).is_none() => false)]
    fn take(&self, replica: &NodeId, frame: FeedFrame, update: &mut FeedUpdate) -> io::Result<()> {
        match frame {
            FeedFrame::Source(source) if source.replicas == self.store.members() => {}
            FeedFrame::Source(source) => {
                self.store.set_replicas(source.replicas);
                self.note_change(true);
            }
            FeedFrame::Nodes(nodes) => update.nodes.extend(nodes),
            FeedFrame::Object { key, version, own } => {
                // Of many pods that the directory has, none need wait here for the end.
                if version.is_none() && self.store.get(&key).is_none() {
                    return Ok(());
                }
                update.own.extend(own.then(|| key.clone()));
                let record = version.map(|(modified, value)| Record::copied(key.clone(), modified, value));
                update.copy.objects.insert(key, record);
            }
            FeedFrame::End { revision, whole } => {
                (update.copy.revision, update.copy.whole) = (revision, whole);
                let first = self.following.lock().replace(replica.clone()).is_none();
                let mut own = self.own.lock();
                let own = own.get_or_insert_default();
                let (before, has_own) = (own.len(), !update.own.is_empty());
                let copy = std::mem::take(update).into_copy(own, first);
                let changes = !copy.objects.is_empty() && revision > self.store.revision();
                self.store.update_copy(copy).map_err(io::Error::other)?;
                if changes {
                    self.note_change(whole || has_own || own.len() != before);
                }
            }
        }
        Ok(())
    }

    fn note_change(&self, urgent: bool) {
        self.changed.notify_one();
        if urgent {
            self.urgent.notify_one();
        }
    }

    /// The directories first: a copy without other nodes' objects says alone that there are none.
    async fn write(&self) -> io::Result<u64> {
        if let Some(directory) = &self.directory {
            directory.persist().await?;
        }
        self.store.persist_copy().await.map_err(io::Error::other)
    }

    async fn persist(&self) {
        loop {
            self.changed.notified().await;
            let _ = timeout(PERSIST_EVERY, self.urgent.notified()).await;
            match self.write().await {
                Ok(bytes) => sleep(PERSIST_PAUSE * u32::try_from(1 + (bytes >> 20)).unwrap_or(1)).await,
                Err(error) => {
                    tracing::warn!(%error, "failed to persist this worker's object cache");
                    self.note_change(false);
                }
            }
        }
    }
}

/// Whether `nodes` may replace or revoke a WireGuard key, which a restart must not bring back from the disk.
fn affects_keys(nodes: &DirectoryChanges) -> bool {
    nodes.values().any(|entry| entry.as_ref().is_none_or(|entry| entry.tunnel.is_some()))
}
