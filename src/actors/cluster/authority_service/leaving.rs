//! The removal of a node, always in one order: check the quorum, mark the node as leaving, take its vote away, then revoke
//! its certificates. A node that asks for its own removal is revoked only after it has received the response.

use std::time::Duration;

use super::deleted_nodes::{KnownMembers, has_capacity};
use super::{AuthorityService, refused};
use crate::cluster::authority_client::AuthorityResponse;
use crate::cluster::cluster_config::{Entries, LEAVING, REVOKED};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::address::Rejection;
use shoal_mesh::identity::{RETURNS_WITHIN, Revocations};
use shoal_model::{NodeId, ObjectKey, Timestamp};
use shoal_plan::cluster::joining;
use shoal_plan::cluster::node_deletion::{DeletedNodes, MemberRemoval};
use shoal_plan::cluster::removal::{self, ReplicaLiveness};
use shoal_store::raft::ReplicaRole;

/// How long a node that leaves is still talked to: for its answer and its goodbye.
const GRACE: Duration = Duration::from_secs(1);

/// How long a node that goes waits for another leader, and for voters without it; less than whoever asks waits.
const STEP_DOWN_WITHIN: Duration = Duration::from_secs(4);
/// How long the next leader waits for a node that led and leaves to ask again, before it sees it off unasked; more than
/// whoever asks waits.
const ASKS_AGAIN_WITHIN: Duration = Duration::from_secs(10);
/// How long the quorum controller may take to choose new voters before the leaving voter is simply demoted.
const NEW_VOTERS_WITHIN: Duration = Duration::from_secs(2);
/// The delay before a removal that failed is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How often it looks.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Maximum number of members without a Node that one pass removes, and the timeout of each. Role changes wait meanwhile.
const MAX_REMOVALS: usize = 8;
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

impl AuthorityService {
    /// Takes a node out of the cluster, asked for by `from`.
    pub(super) async fn part(&self, from: &NodeId, node: &NodeId) -> Result<AuthorityResponse, Rejection> {
        if let Err(refusal) = self.check_removal(node).await {
            // A previous leader may have accepted this request. Do not finish it after a refusal.
            let leaving = self.cluster_config.read(id::CONFIG_MAPS, LEAVING).ok().flatten();
            if leaving.is_some_and(|page| page.entries.contains_key(&*node.0)) {
                self.forget_leaving(&node.0).await.map_err(refused)?;
            }
            return Err(refusal);
        }
        if node == self.live.name() {
            return self.step_down(node).await;
        }
        let turn = self.turn.lock().await;
        self.see_everything().await.map_err(refused)?;
        if !self.knows(node) {
            return Err(Rejection::Failed(format!("there is no node {node}")));
        }
        // If this request is interrupted from here on, `see_off` finishes the removal.
        self.note_leaving(node, ASKS_AGAIN_WITHIN).await.map_err(refused)?;
        if from == node {
            drop(turn);
            return self.let_go(node).await;
        }
        self.finish_removal(node).await?;
        Ok(AuthorityResponse::Done(format!("node {node} was removed")))
    }

    /// Removes the unreachable members whose Node was deleted. Every replica tracks them, and the leader acts.
    pub(super) async fn remove_deleted_nodes(&self, deleted: &mut DeletedNodes, began: tokio::time::Instant) {
        if !self.cache.is_filled() {
            return;
        }
        if !self.is_open() {
            deleted.restart_waits();
        }
        let view = self.view.borrow().clone();
        let members = KnownMembers { view: &view, store: &self.store, live: &self.live };
        let restart_grace = self.cache.failure_policy().restart_grace;
        let due = deleted.observe(&self.cache.snapshot(), &members, restart_grace, began.elapsed());
        for name in due.iter().take(MAX_REMOVALS) {
            let node = NodeId(name.as_str().into());
            let result = tokio::time::timeout(REMOVAL_TIMEOUT, self.remove_deleted_node(&node)).await;
            let result = result.unwrap_or_else(|_| Err(Rejection::Failed("timed out".into())));
            let result = result.unwrap_or_else(|error| {
                tracing::warn!(%node, %error, "failed to remove a member whose Node was deleted; will check it again");
                MemberRemoval::Failed
            });
            deleted.record_attempt(name, &result, began.elapsed());
            let Some(event) = result.event(name) else { return };
            let recorded = tokio::time::timeout(EVENT_TIMEOUT, self.cluster_config.execute(event)).await;
            tracing::debug!(%node, ?result, ?recorded, "checked a member whose Node was deleted");
        }
    }

    /// Revokes the certificates of a machine whose Node was deleted, if it is still a member when another takes its name.
    pub(super) async fn revoke_predecessor(&self, node: &NodeId, now: Timestamp) -> Result<(), Status> {
        let view = self.view.borrow().clone();
        let members = KnownMembers { view: &view, store: &self.store, live: &self.live };
        if members.is_member(node) {
            self.take_vote(node).await?;
            self.refuse_certificates(node, now).await?;
        }
        Ok(())
    }

    async fn remove_deleted_node(&self, node: &NodeId) -> Result<MemberRemoval, Rejection> {
        let mut volumes = self.local_volumes(node).map_err(refused)?;
        volumes.extend(self.last_image_copies(node).map_err(refused)?);
        if !volumes.is_empty() {
            return Ok(MemberRemoval::Retained(volumes));
        }
        self.check_removal(node).await?;
        let _turn = self.turn.lock().await;
        self.see_everything().await.map_err(refused)?;
        if joining::registered(&self.cache.snapshot(), &node.0).is_some() || self.view.borrow().reaches(node) {
            return Err(Rejection::Failed("the node has returned".into()));
        }
        tracing::info!(%node, "removing an unreachable member because its Node was deleted");
        self.note_leaving(node, ASKS_AGAIN_WITHIN).await.map_err(refused)?;
        self.finish_removal(node).await.map(|()| MemberRemoval::Removed)
    }

    /// Removes a node that is marked as leaving, or unmarks it if it cannot lose its vote.
    async fn finish_removal(&self, node: &NodeId) -> Result<(), Rejection> {
        self.until(NEW_VOTERS_WITHIN, || !self.votes(node)).await;
        if let Err(error) = self.take_vote(node).await {
            self.forget_leaving(&node.0).await.map_err(refused)?;
            return Err(Rejection::Failed(format!("{node} was not removed: {}", error.message)));
        }
        self.remove(node).await.map_err(refused)
    }

    /// Refuses the removal of a voter that the quorum needs. Changes nothing.
    pub(super) async fn check_removal(&self, node: &NodeId) -> Result<(), Rejection> {
        if !self.votes(node) {
            return Ok(());
        }
        let survey = self.store.survey().await;
        let own = ReplicaLiveness { node: self.live.name().to_string(), votes: survey.votes, is_live: true };
        let others = survey.others.iter().map(|other| ReplicaLiveness {
            node: other.replica.node.clone(),
            votes: other.votes(),
            is_live: other.end.is_some(),
        });
        let replicas: Vec<_> = others.chain([own]).collect();
        removal::check(&node.0, &replicas).map_err(|refusal| Rejection::Forbidden(refusal.to_string()))
    }

    /// Whether the node has a Node object, a replica or a gossip entry. The last two can outlast `kubectl delete node`.
    fn knows(&self, node: &NodeId) -> bool {
        joining::registered(&self.cache.snapshot(), &node.0).is_some()
            || self.store.members().iter().any(|replica| *replica.node == *node.0)
            || self.view.borrow().members.contains_key(node)
    }

    fn votes(&self, node: &NodeId) -> bool {
        self.store.members().iter().any(|one| *one.node == *node.0 && one.standing != ReplicaRole::Learner)
    }

    /// Demotes the node's replica if it votes. The store refuses if that leaves no live majority.
    async fn take_vote(&self, node: &NodeId) -> Result<(), Status> {
        for replica in self.store.members().iter().filter(|one| *one.node == *node.0) {
            self.store.demote(replica.raft_id).await.map_err(|error| Status::internal(error.to_string()))?;
        }
        Ok(())
    }

    /// Lets a node go that asks for it, once it votes no more: should it be away sooner, the rest may be no majority.
    async fn let_go(&self, node: &NodeId) -> Result<AuthorityResponse, Rejection> {
        if !self.until(STEP_DOWN_WITHIN, || !self.votes(node)).await {
            self.forget_leaving(&node.0).await.map_err(refused)?;
            return Err(Rejection::Failed(format!(
                "{node} is still a voter: the Raft membership change did not complete"
            )));
        }
        self.note_leaving(node, Duration::ZERO).await.map_err(refused)?;
        Ok(AuthorityResponse::Done(format!("node {node} is leaving")))
    }

    /// Waits for what a leader does soon; false where it was not done.
    async fn until(&self, within: Duration, done: impl Fn() -> bool) -> bool {
        let until = tokio::time::Instant::now() + within;
        while !done() {
            if tokio::time::Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        true
    }

    /// Whoever leads lets another node lead before it goes: that one is asked again.
    async fn step_down(&self, node: &NodeId) -> Result<AuthorityResponse, Rejection> {
        let alone = || {
            Rejection::Forbidden(format!(
                "{node} is the only voter, and no other node can replace it; join another node first"
            ))
        };
        if self.store.members().len() < 2 {
            return Err(alone());
        }
        self.note_leaving(node, ASKS_AGAIN_WITHIN).await.map_err(refused)?;
        if self.until(STEP_DOWN_WITHIN, || !self.store.leads()).await {
            return Err(Rejection::Busy);
        }
        self.forget_leaving(&node.0).await.map_err(refused)?;
        Err(alone())
    }

    /// Removes those that have left and whose time is over; never the node itself, which lets another lead first. Gives how
    /// long to wait for the next one.
    pub(super) async fn see_off(&self) -> Result<Option<Duration>, Status> {
        let Some(page) = self.cluster_config.read(id::CONFIG_MAPS, LEAVING)? else { return Ok(None) };
        let now = self.world.clock.now();
        let mut next = None;
        for (name, said) in page.entries.iter().filter(|(name, _)| **name != *self.live.name().0) {
            let node = NodeId(name.as_str().into());
            let left = Timestamp::parse(said).map_or(Duration::ZERO, |said| GRACE.saturating_sub(now.since(said)));
            let wait = if !left.is_zero() {
                left
            } else if let Err(error) = self.remove(&node).await {
                tracing::warn!(%node, error = error.message, "failed to remove a leaving node; will retry");
                RETRY_AFTER
            } else {
                continue;
            };
            next = Some(next.map_or(wait, |next: Duration| next.min(wait)));
        }
        Ok(next)
    }

    /// Removes a node that is marked as leaving. Revocation cuts the node off, so its vote goes first. The Node object goes
    /// after that, so a client that sees it gone can rely on the rest.
    async fn remove(&self, node: &NodeId) -> Result<(), Status> {
        self.take_vote(node).await?;
        self.refuse_certificates(node, self.world.clock.now()).await?;
        self.remove_replicas(node).await?;
        self.cluster_config.remove_key(ObjectKey::new(id::NODES, "", &node.0)).await?;
        self.forget_worker_only(node).await?;
        tracing::info!(%node, "a node was removed from the cluster");
        self.forget_leaving(&node.0).await
    }

    /// The log's membership forgets a node: the number that it had there is the membership's to know.
    pub(super) async fn remove_replicas(&self, node: &NodeId) -> Result<(), Status> {
        let members = self.store.members();
        for replica in members.iter().filter(|one| *one.node == *node.0) {
            let removed = self.store.remove(replica.raft_id).await;
            removed.map_err(|error| Status::internal(error.to_string()))?;
        }
        Ok(())
    }

    /// Writes down that `node` leaves, and is not asked for after `within`.
    async fn note_leaving(&self, node: &NodeId, within: Duration) -> Result<(), Status> {
        let said = (self.world.clock.now() + within).rfc3339_micro();
        let change = |known: Option<&Entries>| -> Result<Entries, Status> {
            let mut next = known.cloned().unwrap_or_default();
            next.insert(node.to_string(), said.clone());
            Ok(next)
        };
        self.cluster_config.change(id::CONFIG_MAPS, LEAVING, change).await
    }

    async fn forget_leaving(&self, name: &str) -> Result<(), Status> {
        let change = |known: Option<&Entries>| -> Result<Entries, Status> {
            let mut next = known.cloned().unwrap_or_default();
            next.remove(name);
            Ok(next)
        };
        self.cluster_config.change(id::CONFIG_MAPS, LEAVING, change).await
    }

    /// Every certificate of `node` that was made before `now` counts no more. That is remembered for as long as a member may
    /// come back with the key of one that has ended.
    pub(super) async fn refuse_certificates(&self, node: &NodeId, now: Timestamp) -> Result<(), Status> {
        let lifetime = self.terms.lifetimes.node + RETURNS_WITHIN;
        let pages = self.cluster_config.pages(REVOKED)?;
        let known = pages.iter().find(|(_, page)| page.entries.contains_key(&*node.0));
        let known = known.or_else(|| pages.iter().find(|(_, page)| has_capacity(&page.entries, lifetime, now)));
        let name = match known {
            Some((name, _)) => name.clone(),
            None if pages.is_empty() => REVOKED.to_owned(),
            None => format!("{REVOKED}-{}", pages.len()),
        };
        let change = |known: Option<&Entries>| -> Result<Entries, Status> {
            let unreadable = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
            let read = known.map(Revocations::from_data).transpose().map_err(|error| unreadable(&error))?;
            let mut revocations = read.unwrap_or_default().prune(lifetime, now);
            revocations.revoke(node, now).map_err(|error| unreadable(&error))?;
            Ok(revocations.to_data())
        };
        self.cluster_config.change(id::CONFIG_MAPS, &name, change).await
    }
}
