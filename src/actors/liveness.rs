//! What gossip says of nodes' lives: told to planners at once, and declared where this node leads and a node has been
//! silent for long enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::executor::Executor;
use super::service::Service as Task;
use super::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::member::{Life, SharedView, View};
use shoal_model::NodeId;
use shoal_plan::Command;
use shoal_plan::cluster::liveness::doubts::{Doubts, GossipReport};
use shoal_plan::cluster::liveness::{self, GossipState};
use shoal_store::Store;
use shoal_view::ObjectCache;
use shoal_world::World;

/// What the log says of each declaration.
pub const DECLARING: &str = "declaring a node dead";
/// Name that the writes are made under.
const IDENTITY: &str = "system:controller:node-lifecycle";
/// How often is looked, beside every change of the members.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The same on a worker to which nobody is silent: it cannot come to lead.
const LOOK_RARELY: Duration = Duration::from_secs(30);
/// How often while somebody is silent.
const LOOK_CLOSELY: Duration = Duration::from_millis(100);
/// Bound on one declaration; one that has not ended by then is made again.
const DECLARE_WITHIN: Duration = Duration::from_secs(1);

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
    pub executor: Arc<dyn Executor>,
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
    doubts: Doubts,
    told: BTreeSet<String>,
    /// Since when this node leads: what others answered before is not known here.
    leads_since: Option<Instant>,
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
        let mut memory = Memory {
            began: Instant::now(),
            silent: Vec::new(),
            doubts: Doubts::default(),
            told: BTreeSet::new(),
            leads_since: None,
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
                self.look(&mut memory);
                if let Err(status) = self.judge(&view, &mut memory).await {
                    tracing::warn!(error = status.message, "a dead node could not be declared; trying again");
                }
            }
            let calm = memory.doubts.is_calm() && memory.marked_dead.is_empty();
            let wait = match calm {
                true if self.store.is_worker() && memory.silent.is_empty() => LOOK_RARELY,
                true => LOOK_EVERY,
                false => LOOK_CLOSELY,
            };
            if let Ok(Err(_)) = timeout(wait, self.view.changed()).await {
                return Err("the mesh has ended".into());
            }
        }
    }

    /// Takes in what gossip says, and tells planners what of it they should know.
    fn look(&self, memory: &mut Memory) {
        let nodes = Arc::clone(self.cache.snapshot().nodes());
        let silent = memory.silent.iter().map(|node| &node.0).filter(|name| nodes.get(name).is_some());
        let mut reports: BTreeMap<String, GossipReport> =
            silent.map(|name| (name.to_string(), GossipReport { doubted: true, declared: false })).collect();
        for name in nodes.declared() {
            reports.entry(name.to_string()).or_insert(GossipReport { doubted: false, declared: true }).declared = true;
        }
        let now = memory.began.elapsed();
        memory.doubts.look_among(nodes.count(), &reports, now);
        self.cache.declared_for(memory.doubts.declared_for(now));
        let shown = memory.doubts.shown();
        if shown != memory.told {
            tracing::info!(suspected = ?shown, "pods of suspected nodes get no new connections");
            self.cache.doubt(shown.clone());
            memory.told = shown;
        }
    }

    async fn judge(&self, view: &View, memory: &mut Memory) -> Result<(), Status> {
        if !self.store.leads() {
            memory.leads_since = None;
            if !std::mem::take(&mut memory.marked_dead).is_empty() {
                self.store.contacts().clear_all_dead();
            }
            return Ok(());
        }
        let mut nodes: BTreeSet<String> = self.store.members().into_iter().map(|member| member.node).collect();
        nodes.extend(self.cache.snapshot().list(id::NODES, None).map(|node| node.key.name.to_string()));
        // A worker may ask before its Node is in the cache.
        nodes.extend(view.reachable().map(|member| member.node.to_string()));
        self.store.contacts().retain(&nodes);
        let led = memory.leads_since.get_or_insert_with(Instant::now).elapsed();
        let seen = |name: &str| self.seen(name, view, memory, led);
        let now = self.world.clock.now();
        let (commands, at) = {
            let snapshot = self.cache.snapshot();
            (liveness::declare(&snapshot, seen, self.decide_after, now), snapshot.revision())
        };
        // The next look goes on without it.
        let commands = commands.inspect_err(|fault| _ = self.cache.quarantine(fault, at));
        let commands = commands.map_err(|fault| Status::internal(fault.to_string()))?;
        self.clear_declared(&commands, memory);
        for command in commands {
            self.declare(command, memory).await?;
        }
        Ok(())
    }

    /// What this node knows of `name` after it has led for `led`. Whoever it answered lately is not silent, whatever
    /// gossip says.
    fn seen(&self, name: &str, view: &View, memory: &Memory, led: Duration) -> GossipState {
        let unanswered = self.store.contacts().asked(name).map_or(Duration::MAX, |at| at.elapsed()).min(led);
        match memory.doubts.silent_since(name) {
            _ if memory.marked_dead.contains(name) => GossipState::MarkedDead,
            Some(since) => {
                let silent = memory.began.elapsed().saturating_sub(since) + self.before_doubt(name, view);
                GossipState::Silent(silent.min(unanswered))
            }
            None if *view.me.0 == *name || view.members.contains_key(&NodeId(name.into())) => GossipState::Alive,
            None => GossipState::Unknown(unanswered),
        }
    }

    /// How long it was silent before the first doubt, where gossip does not expect an answer any more.
    fn before_doubt(&self, name: &str, view: &View) -> Duration {
        let life = view.members.get(&NodeId(name.into())).map(|member| member.life);
        if life == Some(Life::Dead) { self.doubted_after } else { Duration::ZERO }
    }

    /// Whoever is marked dead and needs no declaration any more is declared already, or removed.
    fn clear_declared(&self, commands: &[Command], memory: &mut Memory) {
        let open =
            |name: &String| commands.iter().any(|one| matches!(one, Command::Apply { key, .. } if *key.name == **name));
        let (open, done) = std::mem::take(&mut memory.marked_dead).into_iter().partition(open);
        memory.marked_dead = open;
        done.iter().for_each(|name| self.store.contacts().clear_dead(name));
    }

    /// Writes a declaration down. From the decision to its end the node gets no answer from the leader: so whichever it
    /// gets comes before the one and was counted, or after the other and shows it.
    async fn declare(&self, command: Command, memory: &mut Memory) -> Result<(), Status> {
        let Command::Apply { key, .. } = &command else { return Ok(()) };
        let name = key.name.to_string();
        let patience = {
            let snapshot = self.cache.snapshot();
            snapshot.get(key).map_or(self.decide_after, |node| liveness::patience(node, self.decide_after))
        };
        if !self.store.contacts().mark_dead(&name, patience, Instant::now()) {
            return Ok(());
        }
        memory.marked_dead.insert(name.clone());
        tracing::warn!(node = name, "{DECLARING}");
        let written = timeout(DECLARE_WITHIN, self.executor.execute(IDENTITY, 0, command)).await;
        match written {
            Ok(Ok(_)) => {}
            Ok(Err(status)) if status.code == 404 => {}
            Ok(Err(status)) => return Err(status),
            Err(_) => return Err(Status::internal("no end of the write within a second")),
        }
        memory.doubts.declared(&name, memory.began.elapsed());
        memory.marked_dead.remove(&name);
        self.store.contacts().clear_dead(&name);
        Ok(())
    }
}
