//! What gossip says of nodes' lives: told to planners at once, and declared where this node leads and a node has been
//! silent for long enough.
//!
//! `probes` probes suspected nodes, `leader` declares them, and `protocol` has the mesh messages.

mod leader;
mod probes;
pub mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use ractor::ActorProcessingErr;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::service::Service as Task;
use super::supervisor::Child;
use leader::Leadership;
use probes::{ProbeReport, Probes};
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::{Life, SharedView, View};
use shoal_model::{CollectTree as _, NodeId, ObjectKey};
use shoal_plan::Snapshot;
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::liveness::doubts::{Doubts, GossipReport};
use shoal_plan::cluster::liveness::quorum_outage::{QuorumOutage, RECOVERY_WAIT, RecoveryCause};
use shoal_registry::Registry;
use shoal_store::Store;
use shoal_view::ObjectCache;
use shoal_world::World;
use shoal_world::tick;

/// What the log says of each declaration.
pub const DECLARING: &str = "declaring a node dead";
/// How often is looked, beside every change of the members.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The same on a worker to which nobody is silent: it cannot come to lead.
const LOOK_RARELY: Duration = Duration::from_secs(30);
/// How often while somebody is silent.
const LOOK_CLOSELY: Duration = Duration::from_millis(100);

/// The pause after a step, for every hundred nodes. A step reads all nodes, and each probe report would start another.
const PAUSE_PER_HUNDRED_NODES: Duration = Duration::from_millis(1);

/// What declaring takes.
#[derive(Clone)]
pub struct Liveness {
    /// Whether this node holds the pen is the store's to say.
    pub store: Store,
    /// Members.
    pub view: watch::Receiver<SharedView>,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// Writes.
    pub executor: Arc<Registry>,
    /// Probes the node process of a suspected node.
    pub mesh: Mesh,
    /// Time.
    pub world: World,
    /// How long a node is silent before its death is decided on.
    pub decide_after: Duration,
    /// How long a node was silent already when gossip began to doubt it.
    pub doubted_after: Duration,
    /// Probes the edge process of a node whose node process is silent.
    pub edge: Arc<dyn crate::edge_probe::EdgeProbe>,
}

/// What is remembered between looks.
struct Memory {
    began: Instant,
    /// The others that gossip does not hold for alive.
    silent: Vec<NodeId>,
    /// All suspected nodes, and the nodes whose `Ready` condition is `Unknown`.
    silence: Doubts,
    /// The suspected nodes that lose their traffic.
    doubts: Doubts,
    told: BTreeSet<String>,
    /// The last published nodes of `silence`; `None` at first, because an earlier task may have published others.
    suspected: Option<BTreeSet<String>>,
    probes: Probes,
    outage: QuorumOutage,
    leadership: Option<Leadership>,
    /// Who was decided to be dead, and may not be written down.
    marked_dead: BTreeSet<String>,
}

impl Liveness {
    /// The child `liveness` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("liveness", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(mut self) -> Result<(), ActorProcessingErr> {
        let began = Instant::now();
        let mut memory = Memory {
            began,
            silent: Vec::new(),
            silence: Doubts::default(),
            doubts: Doubts::default(),
            told: (**self.cache.snapshot().doubted_nodes()).clone(),
            suspected: None,
            probes: Probes::new(began),
            outage: self.outage_at_start(),
            leadership: None,
            // Where this child was started anew, the declaration of one may still be under way.
            marked_dead: self.store.contacts().marked_dead(),
        };
        let mut seen = Weak::new();
        loop {
            let view = self.view.borrow_and_update().clone();
            if !std::ptr::eq(std::mem::replace(&mut seen, Arc::downgrade(&view)).as_ptr(), &raw const *view) {
                let silent = view.members.values().filter(|one| one.node != view.me && one.life != Life::Alive);
                memory.silent = silent.map(|one| one.node.clone()).collect();
            }
            if self.cache.is_filled() {
                self.step(&view, &mut memory).await;
            }
            let hundreds = u32::try_from(self.cache.snapshot().nodes().count() / 100).unwrap_or(0);
            if hundreds > 0 && !self.store.is_worker() {
                sleep(PAUSE_PER_HUNDRED_NODES * hundreds).await;
            }
            let calm = memory.silence.is_calm() && memory.doubts.is_calm() && memory.probes.is_idle();
            let wait = match calm && memory.marked_dead.is_empty() {
                true if self.store.is_worker() && memory.silent.is_empty() => LOOK_RARELY,
                true => LOOK_EVERY,
                false => LOOK_CLOSELY,
            };
            tokio::select! {
                biased;
                changed = self.view.changed() => changed.map_err(|_| "the mesh has stopped")?,
                report = memory.probes.next() => memory.record(report?),
                () = tick::sleep(wait) => {}
            }
            while let Some(report) = memory.probes.try_next() {
                memory.record(report?);
            }
        }
    }

    async fn step(&self, view: &View, memory: &mut Memory) {
        self.cache.observe_level(self.store.level());
        self.observe_leadership(memory);
        let mut suspects = self.look(memory);
        let overdue = self.overdue_nodes(view, memory);
        // An overdue node is not among the suspects if gossip has never heard of it.
        suspects.extend(overdue.iter().map(|node| node.key.name.to_string()));
        memory.probes.run(self, &suspects, memory.leadership.map(|leadership| leadership.term));
        if let Err(status) = self.declare_all(&overdue, memory).await {
            tracing::warn!(error = status.message, "failed to declare a node dead; retrying");
        }
    }

    /// Publishes the state of gossip and of the probes to planners. Returns the suspected nodes that are not dead.
    fn look(&self, memory: &mut Memory) -> BTreeSet<String> {
        let snapshot = self.cache.snapshot();
        let (nodes, now) = (snapshot.nodes(), memory.began.elapsed());
        let silent = memory.silent.iter().map(|node| &node.0).filter(|name| nodes.get(name).is_some());
        let silent: BTreeSet<String> = silent.map(ToString::to_string).collect_tree();
        let dead: BTreeSet<String> = nodes.declared().map(ToString::to_string).collect_tree();
        let unknown = dead.iter().cloned().chain(self.nodes_in_grace(&snapshot)).collect_tree();
        memory.silence.look_among(nodes.count(), &reports(&silent, &unknown), now);
        self.cache.declared_for(memory.silence.declared_for(now));
        let suspected = memory.silence.shown();
        if memory.suspected.as_ref() != Some(&suspected) {
            self.cache.suspect(suspected.clone());
            memory.suspected = Some(suspected);
        }

        let has_grace = !self.cache.failure_policy().restart_grace.is_zero();
        let keeps_traffic = |name: &String| {
            has_grace && !dead.contains(name) && memory.probes.edge(name, Duration::MAX).keeps_traffic()
        };
        let withdrawn = silent.iter().filter(|name| !keeps_traffic(name)).cloned().collect_tree();
        memory.doubts.look_among(nodes.count(), &reports(&withdrawn, &dead), now);
        let shown = memory.doubts.shown();
        if shown != memory.told {
            tracing::info!(suspected = ?shown, "the set of suspect nodes changed; their pods receive no new Service connections");
            self.cache.doubt(shown.clone());
            memory.told = shown;
        }
        let suspects = &silent - &dead;
        self.cache.set_silent_nodes(silent);
        suspects
    }

    /// A worker has no Node objects of other nodes, and runs no controller that needs them.
    fn nodes_in_grace(&self, snapshot: &Snapshot) -> Vec<String> {
        if self.store.is_worker() {
            return Vec::new();
        }
        let unready = snapshot.nodes().all().filter(|(_, entry)| !entry.ready && !entry.declared);
        let objects = unready.filter_map(|(name, _)| snapshot.get(&ObjectKey::new(id::NODES, "", name)));
        let in_grace = objects.filter(|node| node.view::<Node>().is_ok_and(|node| fencing::is_in_restart_grace(&node)));
        in_grace.map(|node| node.key.name.to_string()).collect()
    }

    /// Raising `control.declare_after` applies at once. Lowering it waits for a restart, because the fences of
    /// running nodes count from the value that they were started with.
    fn silence_limit(&self) -> Duration {
        self.cache.snapshot().live_values().map_or(self.decide_after, |live| live.decide_after.max(self.decide_after))
    }

    /// Shorter than `decide_after`, so that the probes do not delay a declaration.
    fn probe_timeout(&self) -> Duration {
        (self.silence_limit() * 2 / 3).min(probes::MAX_TIMEOUT)
    }
}

impl Memory {
    fn record(&mut self, report: ProbeReport) {
        if let Some(quorum_at) = self.probes.record(report) {
            self.record_leading(quorum_at);
        }
    }

    /// Records that this replica was the leader of a quorum at `at`, and logs the start of a wait.
    fn record_leading(&mut self, at: Instant) {
        let cause = match self.outage.record_leading(at.duration_since(self.began)) {
            Some(RecoveryCause::Start) => "first quorum since this node started",
            Some(RecoveryCause::Gap) => "the quorum was unconfirmed for a while",
            None => return,
        };
        tracing::info!(
            "{cause}; no node is declared dead for {} s, so that nodes can reconnect",
            RECOVERY_WAIT.as_secs()
        );
    }
}

fn reports(doubted: &BTreeSet<String>, declared: &BTreeSet<String>) -> BTreeMap<String, GossipReport> {
    let report = |name: &String| GossipReport { doubted: doubted.contains(name), declared: declared.contains(name) };
    doubted.union(declared).map(|name| (name.clone(), report(name))).collect_tree()
}
