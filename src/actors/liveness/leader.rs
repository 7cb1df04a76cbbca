//! The leader's part of liveness: which nodes are overdue, and the writes that declare them.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::time::{Instant, timeout};

use super::{DECLARING, Liveness, Memory};
use crate::executor::{Executor, Fenced};
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::member::{Life, View};
use shoal_model::{NodeId, Scope};
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::liveness::quorum_outage::QuorumOutage;
use shoal_plan::cluster::liveness::{self, Declaration, GossipState};
use shoal_store::Fence;

/// The identity of the writes.
const IDENTITY: &str = "system:controller:node-lifecycle";
/// The timeout of one declaration. A declaration that times out is written again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of the leader's confirmation of its quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// The term that this node leads.
#[derive(Clone, Copy)]
pub(super) struct Leadership {
    pub term: u64,
    /// Contacts before this time are unknown, because another leader received them.
    pub since: Instant,
}

impl Liveness {
    /// The only node of a cluster has no other to wait for. This reads the store, because another node can join
    /// before the first step that finds the cache filled.
    pub(super) fn outage_at_start(&self) -> QuorumOutage {
        let mut outage = QuorumOutage::default();
        let nodes = self.store.count(&Scope::resource(id::NODES, None));
        if self.store.is_sole_voter() && nodes.is_some_and(|count| count <= 1) {
            outage.record_stable(Duration::ZERO);
        }
        outage
    }

    /// Tracks the term that this node leads. Decisions of an earlier term are void.
    pub(super) fn observe_leadership(&self, memory: &mut Memory) {
        let term = self.store.leading_term();
        let previous = memory.leadership.map(|leadership| leadership.term);
        if term != previous {
            memory.leadership = term.map(|term| Leadership { term, since: Instant::now() });
        }
        let has_ended = term.is_none() || previous.is_some_and(|previous| Some(previous) != term);
        if has_ended && !std::mem::take(&mut memory.marked_dead).is_empty() {
            self.store.contacts().clear_all_dead();
        }
        if let Some(heard) = self.store.leader_heard_at() {
            memory.outage.record_stable(heard.duration_since(memory.began));
        }
        let now = memory.began.elapsed();
        // While a node is suspected, its probes confirm the quorum instead.
        let has_quorum = self.store.is_sole_voter() || (memory.probes.is_idle() && self.store.lost().is_none());
        match term {
            Some(_) if self.cache.snapshot().nodes().count() <= 1 => memory.outage.record_stable(now),
            Some(_) if has_quorum => memory.record_leading(Instant::now()),
            _ => {}
        }
    }

    /// The nodes that have been silent for long enough, and are not declared dead yet.
    pub(super) fn overdue_nodes(&self, view: &View, memory: &Memory) -> Vec<Arc<Object>> {
        let Some(leadership) = memory.leadership else { return Vec::new() };
        let (snapshot, now) = (self.cache.snapshot(), self.world.clock.now());
        let replicas = self.store.members();
        self.store.contacts().retain(&|name| {
            // A worker may ask before its Node is in the cache.
            snapshot.nodes().get(name).is_some()
                || replicas.iter().any(|replica| replica.node == name)
                || view.reaches(&NodeId(name.into()))
        });
        let is_overdue = |node: &&Arc<Object>| {
            let seen = self.gossip_state(&node.key.name, view, memory, leadership.since);
            liveness::is_overdue(node, seen, self.silence_limit(), now)
        };
        let is_undeclared = |node: &&Arc<Object>| match node.view::<Node>() {
            Ok(node) => liveness::ready_status(&node) != Some("Unknown") || fencing::is_in_restart_grace(&node),
            Err(fault) => {
                self.cache.quarantine(&fault, snapshot.revision());
                false
            }
        };
        snapshot.list(id::NODES, None).filter(is_overdue).filter(is_undeclared).cloned().collect()
    }

    /// Declares those of the `overdue` nodes that the probes have confirmed.
    pub(super) async fn declare_all(&self, overdue: &[Arc<Object>], memory: &mut Memory) -> Result<(), Status> {
        let Some(Leadership { term, .. }) = memory.leadership else { return Ok(()) };
        self.unmark_declared(overdue, memory);
        let chosen = overdue.iter().filter_map(|node| Some((node, self.choose(node, term, memory)?)));
        let chosen: Vec<_> = chosen.collect();
        if chosen.is_empty() || !self.confirm_quorum(term).await {
            return Ok(());
        }
        memory.record_leading(Instant::now());
        for (node, declaration) in chosen {
            if self.may_declare(&node.key.name, memory) {
                self.declare(node, declaration, term, memory).await?;
            }
        }
        Ok(())
    }

    /// Whether a majority still follows this node in `term`.
    #[fault("declare-in-any-term", return true)]
    pub(super) async fn confirm_quorum(&self, term: u64) -> bool {
        let barrier = timeout(QUORUM_TIMEOUT, self.store.barrier()).await;
        matches!(barrier, Ok(Ok(_))) && self.store.leading_term() == Some(term)
    }

    /// A decision stands once it is made, because its first write may still be committed.
    #[fault("declare-in-any-term", return true)]
    fn may_declare(&self, node: &str, memory: &Memory) -> bool {
        let is_allowed = memory.marked_dead.contains(node) || memory.outage.allows_declarations(memory.began.elapsed());
        is_allowed && self.store.lost().is_none()
    }

    #[fault("declare-in-any-term", return self.executor.clone())]
    fn executor_of(&self, term: u64) -> Arc<dyn Executor> {
        Arc::new(Fenced { registry: self.executor.clone(), fence: Fence::of_term(term) })
    }

    fn choose(&self, node: &Object, term: u64, memory: &Memory) -> Option<Declaration> {
        let name = &*node.key.name;
        let is_confirmed = memory.marked_dead.contains(name) || memory.probes.has_process_failed(name, term);
        if !is_confirmed || !self.may_declare(name, memory) {
            return None;
        }
        let snapshot = self.cache.snapshot();
        let grace = snapshot.failure_policy().map_or(Duration::ZERO, |policy| policy.restart_grace);
        let node = node.view::<Node>().ok()?;
        // During the grace, the edge process is the only sign of life, and gets the whole timeout of a node process.
        let edge_timeout =
            if fencing::is_in_restart_grace(&node) { self.silence_limit() } else { self.probe_timeout() };
        let edge = memory.probes.edge(name, edge_timeout);
        liveness::choose(&node, edge, grace.saturating_sub(snapshot.declared_for(name)))
    }

    /// A node that contacted the leader or responded to its probe is not silent, even if gossip suspects it.
    fn gossip_state(&self, name: &Arc<str>, view: &View, memory: &Memory, leads_since: Instant) -> GossipState {
        let life = || view.members.get(&NodeId(Arc::clone(name))).map(|member| member.life);
        let name: &str = name;
        let since_contact = || {
            let contacts = [self.store.contacts().asked(name), memory.probes.process_responded_at(name)];
            contacts.into_iter().flatten().fold(leads_since, Instant::max).elapsed()
        };
        match memory.silence.silent_since(name) {
            _ if memory.marked_dead.contains(name) => GossipState::MarkedDead,
            Some(since) => {
                // Gossip had probed a node in vain for `doubted_after` before it suspected the node.
                let before = if life() == Some(Life::Dead) { self.doubted_after } else { Duration::ZERO };
                GossipState::Silent((memory.began.elapsed().saturating_sub(since) + before).min(since_contact()))
            }
            None if *view.me.0 == *name || life().is_some() => GossipState::Alive,
            None => GossipState::Unknown(since_contact()),
        }
    }

    /// Resumes responding to the marked nodes whose declaration is committed, or whose Node was removed.
    fn unmark_declared(&self, overdue: &[Arc<Object>], memory: &mut Memory) {
        let is_pending = |name: &String| {
            let node = overdue.iter().find(|node| *node.key.name == **name).and_then(|node| node.view::<Node>().ok());
            node.is_some_and(|node| !fencing::is_in_restart_grace(&node))
        };
        let (pending, done) = std::mem::take(&mut memory.marked_dead).into_iter().partition(is_pending);
        memory.marked_dead = pending;
        done.iter().for_each(|name| self.store.contacts().clear_dead(name));
    }

    /// Writes one declaration. The node gets no response from the leader between the decision and the commit, so each
    /// response was either counted by the decision or shows the declaration.
    async fn declare(
        &self,
        node: &Object,
        declaration: Declaration,
        term: u64,
        memory: &mut Memory,
    ) -> Result<(), Status> {
        let name = node.key.name.to_string();
        let command = liveness::declare(node, declaration, self.world.clock.now());
        let command = command.map_err(|fault| Status::internal(fault.to_string()))?;
        if !self.store.contacts().mark_dead(&name, liveness::patience(node, self.silence_limit()), Instant::now()) {
            return Ok(());
        }
        memory.marked_dead.insert(name.clone());
        match declaration {
            Declaration::Dead => tracing::warn!(node = name, "{DECLARING}"),
            Declaration::RestartGrace => tracing::warn!(node = name, "node process unavailable; restart grace begins"),
        }
        match timeout(WRITE_TIMEOUT, self.executor_of(term).execute(IDENTITY, 0, command)).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) if status.code == 404 => {}
            Ok(Err(status)) => return Err(status),
            Err(_) => return Err(Status::internal("the write timed out")),
        }
        memory.silence.declared(&name, memory.began.elapsed());
        memory.marked_dead.remove(&name);
        self.store.contacts().clear_dead(&name);
        Ok(())
    }
}
