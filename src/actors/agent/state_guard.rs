//! The guard that keeps a node from acting on state older than the state it last acted on.
//!
//! A replica that is still being filled, or a worker's copy that was saved late, lacks pods that
//! run here. The agent and the object cache, which feeds all network tables, therefore start only
//! after [`StateGate::wait`] returns. The revision last acted on is kept beside the store, in `mark`.

mod mark;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::node::ANSWERS_WITHIN;
use super::orphans::{self, Inventory, OrphanServices};
use super::own_pods::OwnPods;
use mark::{Mark, MarkFile};
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Timestamp};
use shoal_plan::pod::static_pod::is_static_uid;
use shoal_store::{Change, ChangeKind, Record, Store};
use shoal_world::disk::Disk;

/// The name of the mark's file, beside the store's directory.
const FILE: &str = "agent.revision";
/// The timeout of one read barrier. It is longer than the store's own timeout for applying entries.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(6);
/// The pause between two read barriers.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a store without a mark must stand still before its pods are compared with the node's.
const IDLE_BEFORE_COMPARING: Duration = Duration::from_secs(3);
/// How long a node that has founded a cluster keeps the containers of its former store if no restore begins.
pub(super) const RESTORE_HOLD: Duration = Duration::from_hours(1);

/// The local store, as far as the guard needs it.
#[async_trait]
pub trait GuardedStore: Send + Sync + 'static {
    /// Identifies the store's directory. A rejoin, a change of role and a new cluster change it.
    fn identity(&self) -> u64;

    /// The newest applied revision.
    fn revision(&self) -> Revision;

    /// Returns true once the store has applied all that the quorum had committed before the call.
    async fn read_barrier(&self) -> bool;
}

#[async_trait]
impl GuardedStore for Store {
    fn identity(&self) -> u64 {
        self.known().identity
    }

    fn revision(&self) -> Revision {
        Store::revision(self)
    }

    async fn read_barrier(&self) -> bool {
        self.barrier().await.is_ok()
    }
}

/// Compares the local store with the revision that the node last acted on.
pub struct StateGuard {
    store: Arc<dyn GuardedStore>,
    file: MarkFile,
    mark: Mutex<Option<Mark>>,
    /// Lets one waiter at a time contact the quorum or write the file.
    turn: tokio::sync::Mutex<()>,
}

/// A [`StateGuard`] with the means to compare the store with the node.
#[derive(Clone)]
pub struct StateGate {
    pub(super) state_guard: Arc<StateGuard>,
    pub(super) own_pods: OwnPods,
    pub(super) orphans: OrphanServices,
}

impl StateGuard {
    /// Loads the mark from `path`.
    pub fn load(store: Arc<dyn GuardedStore>, disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let file = MarkFile { disk, path };
        Self { store, mark: Mutex::new(file.read()), file, turn: tokio::sync::Mutex::default() }
    }

    /// Loads the mark that lies beside the directory of `store`.
    pub fn beside(store: &Store, disk: Arc<dyn Disk>) -> Self {
        Self::load(Arc::new(store.clone()), disk, store.directory().with_file_name(FILE))
    }

    /// Whether this is the store that the node last acted on, and at least as new as it was then.
    #[fault("sweep-on-stale-state", return true)]
    pub fn is_current(&self) -> bool {
        let mark = *self.mark.lock();
        mark.is_some_and(|mark| mark.store == self.store.identity() && mark.revision <= self.store.revision())
    }

    /// Records that the node is about to act on `revision`. Writes only if the mark rises.
    pub(super) async fn advance(&self, revision: Revision) {
        self.update(|mark| mark.revision = mark.revision.max(revision)).await;
    }

    /// Whether a read barrier succeeds within its timeout.
    pub(super) async fn read_barrier(&self) -> bool {
        timeout(BARRIER_TIMEOUT, self.store.read_barrier()).await == Ok(true)
    }

    /// Whether the cluster has confirmed the store since the machine booted, possibly to an earlier process.
    pub(super) fn was_confirmed_in(&self, boot_id: &str) -> bool {
        self.mark.lock().is_some_and(|mark| mark.confirmed_boot == digest(boot_id))
    }

    pub(super) async fn record_confirmation(&self, boot_id: &str) {
        self.update(|mark| mark.confirmed_boot = digest(boot_id)).await;
    }

    /// The planned end of the restore hold. The hold lasts until this is set to `None`.
    pub(super) fn held_until(&self) -> Option<Timestamp> {
        self.mark.lock().and_then(|mark| mark.held_until)
    }

    pub(super) async fn set_held_until(&self, until: Option<Timestamp>) {
        self.update(|mark| mark.held_until = until).await;
    }

    async fn update(&self, change: impl FnOnce(&mut Mark)) {
        let _turn = self.turn.lock().await;
        let before = *self.mark.lock();
        let mut mark = before.unwrap_or_default();
        change(&mut mark);
        if before != Some(mark) {
            self.set(mark).await;
        }
    }

    async fn set(&self, mark: Mark) {
        let mark = Mark { store: self.store.identity(), ..mark };
        *self.mark.lock() = Some(mark);
        self.file.write(mark).await;
    }
}

impl StateGate {
    /// Waits until the node may act on its store. Cancel-safe.
    ///
    /// A store that passes a read barrier is current by definition, whatever the mark says. That ends
    /// the wait after a rejoin, a recovery, or the founding of a new cluster in the same directory.
    pub async fn wait(&self) {
        let guard = &self.state_guard;
        if guard.is_current() {
            return;
        }
        let _turn = guard.turn.lock().await;
        let (mut idle_at, mut idle_since, mut is_logged) = (guard.store.revision(), Instant::now(), false);
        while !guard.is_current() {
            let is_confirmed = guard.read_barrier().await;
            if idle_at != guard.store.revision() {
                (idle_at, idle_since) = (guard.store.revision(), Instant::now());
            }
            let may_compare = guard.mark.lock().is_none() && idle_since.elapsed() >= IDLE_BEFORE_COMPARING;
            if is_confirmed || (may_compare && matches_node(&self.own_pods, &self.orphans).await) {
                return self.accept_store().await;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    revision = %guard.store.revision(),
                    "the local store may be older than this node's pods; pods and network rules stay unchanged until it has caught up"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether the node keeps the containers of a lost store for a restore. Valid after [`Self::wait`].
    pub fn is_held(&self) -> bool {
        self.state_guard.held_until().is_some()
    }

    /// Waits until [`Self::is_held`] is false.
    pub async fn wait_for_release(&self) {
        while self.is_held() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The uids of the sandboxes that no stored or static pod accounts for; `None` if either cannot be listed.
    pub(super) async fn unclaimed_pods(&self) -> Option<Vec<String>> {
        let mut uids = timeout(ANSWERS_WITHIN, self.orphans.runtime.sandboxes()).await.ok()?.ok()?;
        let records = self.own_pods.objects.pods_near(&self.own_pods.node.name).ok()?;
        let pods: Vec<_> = records.iter().filter_map(|record| self.own_pods.decode(record)).collect();
        uids.retain(|uid| !is_static_uid(uid) && pods.iter().all(|pod| pod.uid() != uid.as_str()));
        Some(uids)
    }

    /// Whether an agent has been confirmed since the machine booted.
    pub(super) fn is_same_boot(&self) -> bool {
        self.state_guard.was_confirmed_in(&self.own_pods.node.machine.boot_id)
    }

    /// Whether an unclaimed pod is worth a restore hold; `None` if that is unknown. After a boot it must have a running
    /// container, because the sandboxes of containerd are records that survive a boot.
    pub(super) async fn has_pods_to_keep(&self, is_same_boot: bool) -> Option<bool> {
        let uids = self.unclaimed_pods().await?;
        if is_same_boot || uids.is_empty() {
            return Some(!uids.is_empty());
        }
        let found = timeout(ANSWERS_WITHIN, Inventory::take(&*self.orphans.runtime)).await.ok()?.ok()?;
        Some(uids.iter().any(|uid| found.is_running(uid)))
    }

    /// Moves the mark to the present store, and begins the restore hold if that is a new cluster's.
    async fn accept_store(&self) {
        let (before, services) = (*self.state_guard.mark.lock(), &self.orphans.storage);
        let mut mark = Mark { revision: newest_own_revision(&self.own_pods), ..before.unwrap_or_default() };
        let is_founding = services.quorum.is_sole_voter() && services.objects.get(&node_key(&self.own_pods)).is_none();
        // A runtime that does not respond may have containers if the node has run before.
        if is_founding && self.has_pods_to_keep(self.is_same_boot()).await.unwrap_or(before.is_some()) {
            mark.held_until = Some(services.clock.now() + RESTORE_HOLD);
        }
        self.state_guard.set(mark).await;
    }
}

/// Reduces a boot ID, which is random, to one word of the mark.
fn digest(boot_id: &str) -> u64 {
    boot_id.bytes().fold(1_u64, |digest, byte| digest.wrapping_mul(257).wrapping_add(u64::from(byte)))
}

/// The last change of the Node or of one of its pods. The store's revision would be too high: a
/// worker does not save its copy for revisions that do not concern it.
fn newest_own_revision(parts: &OwnPods) -> Revision {
    let node = parts.objects.get(&node_key(parts)).map(|record| record.modified);
    own_pods(parts).iter().map(|pod| pod.revision).chain(node).max().unwrap_or(Revision(1))
}

/// Whether `change` makes the agent start, stop or remove something. A status update does not.
pub(super) fn is_acted_on(parts: &OwnPods, change: &Change) -> bool {
    // Most pods run elsewhere and are not worth decoding.
    let names_node = |record: &Arc<Record>| memchr::memmem::find(&record.value, parts.node.name.as_bytes()).is_some();
    if !change.record.key.is(id::PODS) || !change.previous.iter().chain([&change.record]).any(names_node) {
        return false;
    }
    let intent =
        |pod: Arc<Object>| (pod.uid().to_owned(), pod.meta.generation, pod.is_terminating(), pod.is_ended_pod());
    let after = parts.decode(&change.record).map(intent);
    let before = change.previous.as_ref().and_then(|record| parts.decode(record)).map(intent);
    before != after || (after.is_some() && change.kind == ChangeKind::Deleted)
}

/// Whether the store has this Node and exactly the pods that are on the node. A data directory of
/// an earlier release has no mark, and this lets it start without a quorum.
async fn matches_node(parts: &OwnPods, host: &OrphanServices) -> bool {
    let Ok(Ok(present)) = timeout(ANSWERS_WITHIN, orphans::present(host)).await else { return false };
    let pods = own_pods(parts);
    let stored: BTreeSet<&str> = pods.iter().map(|pod| pod.uid()).collect_tree();
    parts.objects.get(&node_key(parts)).is_some()
        && present.iter().all(|uid| stored.contains(uid.as_str()) || is_static_uid(uid))
        && pods.iter().all(|pod| pod.is_ended_pod() || present.contains(pod.uid()))
}

/// The pods of this node in the local store.
fn own_pods(parts: &OwnPods) -> Vec<Arc<Object>> {
    let records = parts.objects.pods_near(&parts.node.name);
    records.iter().flatten().filter_map(|record| parts.decode(record)).collect()
}

fn node_key(parts: &OwnPods) -> ObjectKey {
    ObjectKey::new(id::NODES, "", &parts.node.name)
}
