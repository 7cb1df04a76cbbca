//! Who supervises what: one supervisor for each pod of this node, started again when it fails. `permissions` is about pods
//! that must not run twice.

mod admission;
mod allocation;
mod deferred_list;
mod loops;
mod permissions;
mod resizes;
mod starts;
mod static_pods;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::fence::NodeFence;
use super::message::{Message, Supervised};
use super::orphans::{self, Inventory};
use super::own_pods::OwnPods;
use super::pod::context::PodServices;
use super::pod::{self, PodSupervisor};
use super::services::AgentServices;
use super::unreadable::Unreadable;
use loops::Loops;
use resizes::WaitingResize;
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};
use shoal_plan::cluster::fencing::{self, PodPermission};
use shoal_plan::cluster::pressure::Scarcity;
use shoal_plan::cluster::restore;
use shoal_plan::pod::start_permission::StartWait;
use shoal_plan::pod::static_pod::is_static_uid;
use shoal_runtime::volume::VolumeRecord;
use shoal_store::watch::Batch;
use shoal_store::{Change, ChangeKind};
use shoal_world::task::RestartBackoff;

/// The agent's memory.
pub struct Roster {
    myself: ActorRef<Message>,
    parts: AgentServices,
    pod_services: Arc<PodServices>,
    own_pods: OwnPods,
    // By pod uid; bounded by the pods that are bound to the node.
    pods: BTreeMap<String, Entry>,
    by_actor: BTreeMap<ActorId, String>,
    // By pod uid; bounded like `pods`.
    resizes: BTreeMap<String, WaitingResize>,
    // Pods that are torn down and whose objects still are there (finalizers).
    over: BTreeSet<String>,
    unreadable: Unreadable,
    inventory: Option<Inventory>,
    swept: bool,
    /// Whether the local store has passed a read barrier since this agent started.
    is_confirmed: bool,
    /// Whether a pod was running that the first list lacked. Static pods do not count.
    found_running_orphan: bool,
    /// The UIDs of those pods, until they are adopted or stopped.
    running_orphans: BTreeSet<String>,
    /// The volumes that were mounted when this agent started. `None` if they are unknown.
    found_volumes: Option<Vec<VolumeRecord>>,
    /// The removal of these pod uids is postponed. A restore, or a store that catches up, may bring the pods back.
    spared: BTreeSet<String>,
    tasks: JoinSet<()>,
    _loops: Loops,
    fence: NodeFence,
    /// Each sending has the node object compared with the node.
    scarce: watch::Sender<Scarcity>,
}

struct Entry {
    object: Arc<Object>,
    gone: bool,
    // Why it does not fit on the node.
    rejected: Option<(String, String)>,
    // How long its node may be declared dead before it is replaced; `None` where it may run twice.
    tolerated: Option<Duration>,
    fenced: PodPermission,
    /// `None` once the pod may start.
    start_wait: Option<StartWait>,
    /// Whether the pod was terminating and had no running container when its supervisor started.
    has_stopped: bool,
    // When its end was last put off.
    held: Option<Instant>,
    actor: Option<ActorRef<pod::PodMessage>>,
    history: RestartBackoff,
    since: Instant,
    cause: u64,
}

impl Roster {
    /// Takes stock of the node and begins to follow.
    pub async fn start(myself: ActorRef<Message>, parts: AgentServices) -> Result<Self, ActorProcessingErr> {
        let inventory = Inventory::take(&*parts.runtime).await.inspect_err(|error| {
            tracing::warn!(%error, "failed to list this node's containers; waiting for the container runtime");
        });
        let found_volumes = parts.volumes.records().await.ok();
        let fence = NodeFence::new(parts.lease_services());
        let scarce = watch::Sender::default();
        let loops = Loops::start(&parts, &myself, scarce.subscribe());
        Ok(Self {
            myself,
            pod_services: Arc::new(parts.pod_services()),
            own_pods: parts.own_pods(),
            parts,
            pods: BTreeMap::new(),
            by_actor: BTreeMap::new(),
            resizes: BTreeMap::new(),
            over: BTreeSet::new(),
            unreadable: Unreadable::default(),
            inventory: inventory.ok(),
            swept: false,
            is_confirmed: false,
            found_running_orphan: false,
            running_orphans: BTreeSet::new(),
            found_volumes,
            spared: BTreeSet::new(),
            tasks: JoinSet::new(),
            _loops: loops,
            fence,
            scarce,
        })
    }

    /// Collects finished tasks. A panic among them fails the agent, which is restarted and adopts its containers.
    pub fn reap(&mut self) -> Result<(), ActorProcessingErr> {
        while let Some(result) = self.tasks.try_join_next() {
            if let Some(error) = result.err().filter(tokio::task::JoinError::is_panic) {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Every pod of this node: new ones are started, those that are missing are gone.
    pub async fn listed(&mut self, mut pods: Vec<Arc<Object>>) -> Result<(), ActorProcessingErr> {
        self.unreadable = Unreadable::default();
        pods.retain(|pod| !self.unreadable.note(pod));
        let present: BTreeSet<String> = pods.iter().map(|pod| pod.uid().to_owned()).collect_tree();
        let is_missing = |uid: &str, entry: &Entry| !present.contains(uid) && !self.unreadable.holds(&entry.object.key);
        let missing = self.pods.iter().filter(|(uid, entry)| !is_static_uid(uid) && is_missing(uid, entry));
        let missing: Vec<String> = missing.map(|(uid, _)| uid.clone()).collect();
        for uid in missing {
            self.gone(&uid);
        }
        self.over.retain(|uid| present.contains(uid));
        if let Some(found) = &self.inventory {
            let is_orphan = |uid: &str| !present.contains(uid) && !is_static_uid(uid) && !self.unreadable.may_be(uid);
            let running = found.sandboxes.iter().filter(|uid| is_orphan(uid) && found.is_running(uid));
            self.running_orphans = running.cloned().collect_tree();
            self.found_running_orphan = !self.running_orphans.is_empty();
        }
        // A terminating pod precedes the pods that may have to wait for it.
        pods.shared_sort_by_key(|pod| (shoal_controllers::scheduler::admission::is_new(pod), !pod.is_terminating()));
        for pod in pods {
            self.seen(pod, 0).await?;
        }
        // Changes of what pods are made from may have been missed, too.
        if self.swept {
            self.refresh(None);
        }
        // A restore may bring these pods back before the first sweep.
        let found = self.inventory.take().unwrap_or_default().sandboxes;
        self.spared.extend(found.into_iter().filter(|uid| !present.contains(uid)));
        self.allocate();
        if !std::mem::replace(&mut self.swept, true) {
            self.sweep();
        }
        Ok(())
    }

    /// Changes, in order.
    pub async fn changed(&mut self, batch: &Batch) -> Result<(), ActorProcessingErr> {
        for change in &batch.changes {
            self.change(change).await?;
        }
        Ok(())
    }

    async fn change(&mut self, change: &Change) -> Result<(), ActorProcessingErr> {
        let key = &change.record.key;
        if key.is(id::PODS) {
            self.unreadable.forget(key);
            let pod = self.own_pods.decode(&change.record);
            self.replaced(key, pod.as_deref());
            let Some(pod) = pod else { return Ok(()) };
            if change.kind == ChangeKind::Deleted {
                self.deleted(&pod);
                return Ok(());
            }
            return if self.unreadable.note(&pod) { Ok(()) } else { self.seen(pod, change.cause).await };
        }
        if key.is(id::NODES) {
            // Deleted, or declared dead while it lives: the node says what is true.
            if *key.name == *self.parts.node.name {
                self.sync_node();
                self.review_starts();
                self.allocate();
            }
            return Ok(());
        }
        if restore::is_mark(key) && change.kind == ChangeKind::Deleted {
            self.sweep();
        }
        // A batch brings whatever was committed together.
        if !shoal_plan::pod::files::is_source(key) {
            return Ok(());
        }
        self.refresh(Some(key));
        Ok(())
    }

    /// An object that pods of its namespace may be made from has changed; `None`: any may have.
    fn refresh(&self, key: Option<&ObjectKey>) {
        let concerned = |entry: &&Entry| {
            key.is_none_or(|key| key.namespace.is_empty() || entry.object.key.namespace == key.namespace)
        };
        for actor in self.pods.values().filter(concerned).filter_map(|entry| entry.actor.as_ref()) {
            let _ = actor.cast(pod::PodMessage::Refresh(key.cloned()));
        }
    }

    async fn seen(&mut self, object: Arc<Object>, cause: u64) -> Result<(), ActorProcessingErr> {
        let uid = object.uid().to_owned();
        if self.over.contains(&uid) {
            return Ok(());
        }
        self.note_resize(&object);
        if let Some(entry) = self.pods.get_mut(&uid) {
            entry.object = Arc::clone(&object);
            entry.tolerated = tolerated(&object);
            let (actor, has_ended) = (entry.actor.clone(), object.is_ended_pod());
            // First, so that the supervisor never takes the new spec for the allocation.
            self.allocate();
            if let Some(actor) = actor {
                let _ = actor.cast(pod::PodMessage::Changed(object));
            }
            self.judge();
            if has_ended {
                self.review_starts();
            } else {
                self.review_start(&uid);
            }
            return Ok(());
        }
        let entry = Entry {
            tolerated: tolerated(&object),
            rejected: self.rejection(&object),
            object,
            gone: false,
            fenced: PodPermission::Run,
            start_wait: Some(StartWait::Confirmation),
            has_stopped: false,
            held: None,
            actor: None,
            history: RestartBackoff::default(),
            since: Instant::now(),
            cause,
        };
        self.pods.insert(uid.clone(), entry);
        self.allocate();
        self.judge();
        self.supervise(&uid).await?;
        self.forget_orphan(&uid);
        Ok(())
    }

    /// A restore may put another pod in the place of one that runs here, or bind it to another node: the former is gone.
    fn replaced(&mut self, key: &ObjectKey, by: Option<&Object>) {
        let same = |uid: &str| is_static_uid(uid) || by.is_some_and(|by| !by.is_readable() || by.uid() == uid);
        let former = self.pods.iter().find(|(uid, entry)| entry.object.key == *key && !entry.gone && !same(uid));
        if let Some(uid) = former.map(|(uid, _)| uid.clone()) {
            self.gone(&uid);
        }
    }

    /// A pod that could not be read at last is known by its key.
    fn deleted(&mut self, pod: &Object) {
        let is_it =
            |entry: &&Entry| entry.object.key == pod.key && (pod.uid().is_empty() || pod.uid() == entry.object.uid());
        let uid = match self.pods.values().find(is_it) {
            Some(entry) if !pod.is_readable() => entry.object.uid().to_owned(),
            _ => pod.uid().to_owned(),
        };
        self.gone(&uid);
    }

    fn gone(&mut self, uid: &str) {
        self.over.remove(uid);
        // No stored object stands for a static pod, even if it has the same name.
        let Some(entry) = self.pods.get_mut(uid).filter(|_| !is_static_uid(uid)) else { return };
        entry.gone = true;
        if let Some(actor) = &entry.actor {
            let _ = actor.cast(pod::PodMessage::Gone);
        }
    }

    /// Starts a pod's supervisor again after it failed.
    pub async fn revive(&mut self, uid: &str) -> Result<(), ActorProcessingErr> {
        if self.pods.get(uid).is_none_or(|entry| entry.actor.is_some()) {
            return Ok(());
        }
        self.supervise(uid).await
    }

    async fn supervise(&mut self, uid: &str) -> Result<(), ActorProcessingErr> {
        // A static pod can be adopted at any time, so the runtime is always asked about it.
        let fresh = !is_static_uid(uid) && self.pods.get(uid).is_some_and(|entry| entry.history.failures() == 0);
        let parts = self.services_of(uid);
        let taken;
        // A pod that the node has never seen has nothing here: only the first list and a revival take stock.
        let inventory = match &self.inventory {
            Some(inventory) if fresh => inventory,
            None if fresh && !self.spared.contains(uid) => &Inventory::default(),
            _ => {
                // A runtime that is away is this pod's failure only.
                taken = match Inventory::of_pod(&*self.parts.runtime, uid).await {
                    Ok(taken) => taken,
                    Err(error) => {
                        self.again(uid, &error.to_string());
                        return Ok(());
                    }
                };
                &taken
            }
        };
        let start_wait = self.initial_start_wait(uid, inventory);
        let Some(entry) = self.pods.get_mut(uid) else { return Ok(()) };
        entry.start_wait = start_wait;
        entry.has_stopped = entry.object.is_terminating() && !inventory.is_running(uid);
        let start = pod::Start {
            start_wait,
            parts,
            pod: Arc::clone(&entry.object),
            found: inventory.of(uid),
            sandbox: inventory.sandboxes.contains(uid),
            cause: entry.cause,
            fence: entry.fenced,
            rejected: entry.rejected.clone(),
            allocation: self.resizes.get(uid).map(|waiting| Arc::clone(&waiting.allocation)),
        };
        entry.since = Instant::now();
        match Actor::spawn_linked(None, PodSupervisor, start, self.myself.get_cell()).await {
            Ok((actor, _)) => {
                if entry.gone {
                    let _ = actor.cast(pod::PodMessage::Gone);
                }
                self.by_actor.insert(actor.get_id(), uid.to_owned());
                entry.actor = Some(actor);
            }
            Err(error) => self.again(uid, &error.to_string()),
        }
        Ok(())
    }

    /// A supervisor has ended: nothing is left of its pod here.
    pub fn ended(&mut self, actor: ActorId) {
        let Some(uid) = self.by_actor.remove(&actor) else { return };
        let entry = self.pods.remove(&uid);
        if is_static_uid(&uid) {
            self.static_pod_ended(&uid);
        } else if entry.is_some_and(|entry| !entry.gone) {
            self.over.insert(uid);
        }
        self.allocate();
        self.review_starts();
    }

    /// A supervisor has failed.
    pub fn failed(&mut self, actor: ActorId, reason: &str) {
        let Some(uid) = self.by_actor.remove(&actor) else { return };
        self.again(&uid, reason);
    }

    fn again(&mut self, uid: &str, reason: &str) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.actor = None;
        let wait = entry.history.next_delay(entry.since.elapsed());
        tracing::error!(pod = %entry.object.key, reason, wait_ms = wait.as_millis(), "a pod's supervisor failed");
        let (myself, uid) = (self.myself.clone(), uid.to_owned());
        self.tasks.spawn(async move {
            tokio::time::sleep(wait).await;
            let _ = myself.cast(Message::Revive(uid));
        });
    }

    /// The pods that are supervised now.
    pub fn supervised(&self) -> Vec<Supervised> {
        self.pods.values().filter_map(|entry| Some((Arc::clone(&entry.object), entry.actor.clone()?))).collect()
    }

    /// The node runs out of something, or no more.
    pub fn scarce(&mut self, scarce: Scarcity) {
        self.scarce.send_if_modified(|known| std::mem::replace(known, scarce) != *known);
    }

    /// Compares the node object with the node.
    pub fn sync_node(&mut self) {
        self.scarce.send_modify(|_| ());
    }

    /// Lists what is on the node, once every pod is known.
    pub fn sweep(&mut self) {
        // The restore hold ends with a sweep.
        self.review_starts();
        if !self.swept {
            return;
        }
        let (parts, myself) = (self.parts.orphan_services(), self.myself.clone());
        self.tasks.spawn(async move {
            match orphans::present(&parts).await {
                Ok(here) => drop(myself.cast(Message::Present(here))),
                Err(error) => tracing::warn!(%error, "failed to list the pods and containers on this node"),
            }
        });
    }

    /// Removes what is on the node and belongs to no pod. Listed before it is compared: a pod that has come since is
    /// not taken for a stray.
    pub fn present(&mut self, mut here: BTreeSet<String>) {
        here.retain(|uid| !self.pods.contains_key(uid) && !self.unreadable.may_be(uid));
        here.retain(|uid| !self.parts.static_pods.may_own(uid));
        // The end of the restore hold, or another program, may have removed an orphan.
        for uid in &self.running_orphans - &here {
            self.forget_orphan(&uid);
        }
        if self.parts.objects.get(&restore::mark_key()).is_some() || self.parts.state_guard.held_until().is_some() {
            self.spared.extend(here);
            return;
        }
        if !self.may_remove_orphans() {
            // Static pods do not depend on the store.
            self.spared.extend(here.extract_if(.., |uid| !is_static_uid(uid)));
        } else if !here.is_empty() {
            // The watch may not have delivered all of the store's pods yet. If the store fails, the next sweep retries.
            let Ok(records) = self.parts.objects.pods_near(&self.parts.node.name) else { return };
            let stored = records.iter().filter_map(|record| self.own_pods.decode(record));
            for pod in stored.filter(|pod| !self.over.contains(pod.uid())) {
                here.remove(pod.uid());
            }
        }
        self.tasks.spawn(orphans::remove(self.parts.orphan_services(), here, self.myself.clone()));
    }

    /// The state guard alone is not enough: a disk that refused all changes for a while keeps an old store together
    /// with the mark that matches it.
    #[fault("sweep-on-stale-state", return true)]
    fn may_remove_orphans(&self) -> bool {
        self.is_confirmed
    }
}

/// A pod that cannot be decoded is stopped only if its metadata says that it is fenced.
#[fault("fence-every-pod", return Some(Duration::from_secs(5)))]
fn tolerated(pod: &Object) -> Option<Duration> {
    fencing::tolerated(pod).unwrap_or(Some(Duration::ZERO))
}
