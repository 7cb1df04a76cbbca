//! `shoal recover` on the running node: asks every replica, decides as `plan::recovery` says, and lets the process rebuild
//! the quorum from this node's log. Here too: a node that hears that it was given up begins anew, the only voter whose disk is
//! older than it was goes on with new revisions, and two clusters that were recovered from one are noticed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng as _;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::executor::Executor;
use crate::node::rejoin;
use crate::node::restart::{Restart, Restarts};
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::member::{GossipRole, SharedView};
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::Command;
use shoal_plan::cluster::recovery::{self, Keep, LogEnd, Member, RecoveryInput, Said};
use shoal_store::lineage::Lineage;
use shoal_store::raft::peers::ReplicaStatus;
use shoal_store::recovery::Rebuild;
use shoal_store::{ReplicaSurvey, Store};
use shoal_view::Stored as _;
use shoal_world::World;

/// Time for the answer to reach whoever asked, before the node's tree ends.
const PARTING: Duration = Duration::from_millis(300);
/// Time between two looks for clusters that were recovered from the same one, and bound on one node's answer.
const MEET_EVERY: Duration = Duration::from_secs(10);
const MEET_WITHIN: Duration = Duration::from_secs(1);
/// Nodes that are asked in one look.
const MET: usize = 8;
/// Wait between two tries to tell of a new beginning.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// What recovering takes.
#[derive(Clone)]
pub struct Recovery {
    /// The replica.
    pub store: Store,
    /// This node's name.
    pub node: String,
    /// The data directory.
    pub data: PathBuf,
    /// Where a restart is asked for.
    pub restarts: Restarts,
    /// Writes as this node: the cluster is told of it.
    pub agent: Arc<dyn Executor>,
    /// Why this start began anew, where it did.
    pub rejoined: Option<String>,
    /// Who else is there.
    pub view: watch::Receiver<SharedView>,
    /// Clock and randomness.
    pub world: World,
}

impl Recovery {
    /// What would be kept, or, without `dry_run`, begins: the node's tree ends soon after this has returned. `given_up` names
    /// those that whoever asks takes for gone.
    ///
    /// # Errors
    /// 409 with the reason and what each replica said.
    pub async fn run(&self, dry_run: bool, given_up: &[String]) -> Result<Value, Status> {
        if self.store.is_worker() {
            let replicas: Vec<String> = self.store.members().into_iter().map(|one| one.node).collect();
            let message =
                format!("a worker has no replica to recover from; run the command on one of {}", replicas.join(", "));
            return Err(Status::new(Reason::Conflict, message));
        }
        let survey = self.store.survey().await;
        let picture = picture(&self.node, &survey);
        let keep = recovery::decide(&picture)
            .and_then(|keep| if dry_run { Ok(keep) } else { recovery::confirm(keep, given_up) })
            .map_err(|refusal| Status::new(Reason::Conflict, format!("{refusal}\n{}", table(&picture))))?;
        let report = report(&picture, &keep, dry_run);
        if !dry_run {
            tracing::warn!(revision = keep.revision, given_up = ?keep.given_up, "rebuilding the quorum from this node's Raft log");
            let restarts = self.restarts.clone();
            let rebuild = Rebuild { term: keep.term, recovery: self.next_lineage(), learners: keep.learners };
            shoal_world::task::spawn_bounded(async move {
                tokio::time::sleep(PARTING).await;
                restarts.ask(Restart::Recover(rebuild));
            });
        }
        Ok(report)
    }

    fn next_lineage(&self) -> Lineage {
        self.store.lineage().next(self.world.entropy.fork().next_u64())
    }

    /// `{"recoveries", "leads", "revision"}`: how this replica is, without asking the others.
    pub fn state(&self) -> Value {
        let stats = self.store.stats();
        let leads = stats.leads && self.store.lost().is_none();
        json!({ "recoveries": self.store.lineage().count(), "leads": leads, "revision": stats.revision })
    }

    /// The child `rejoin` of a supervisor: tells of a new beginning, and sees to one where it is due.
    pub fn child(self) -> Child {
        let is_renumbered_live = rejoin::renumbers_while_running(&self.data, &self.store);
        Task::child("rejoin", move || {
            let this = self.clone();
            async move {
                let due = async {
                    if is_renumbered_live {
                        std::future::pending::<()>().await;
                    }
                    format!("{} {}", this.store.removed().await, rejoin::REMOVED)
                };
                let telling = async {
                    if let Some(why) = &this.rejoined {
                        this.tell(why).await;
                    }
                    std::future::pending::<()>().await;
                };
                let reason = tokio::select! {
                    reason = due => reason,
                    () = telling => return Ok(()),
                    () = this.jump() => return Ok(()),
                    () = this.look_for_strangers() => return Ok(()),
                };
                tracing::warn!(reason, "this node's replica is no longer usable; rebuilding it from the other nodes");
                rejoin::note(&this.data, &reason)?;
                this.restarts.ask(Restart::Rejoin);
                std::future::pending().await
            }
        })
    }

    /// The only voter whose disk is older than it was leaves out all revisions that somebody may have seen.
    async fn jump(&self) {
        let overtaken = self.store.overtaken().await;
        match rejoin::may_jump(&self.data, self.world.clock.now()) {
            Ok(true) => {
                let others = self.store.members().into_iter().filter(|one| one.raft_id != self.store.raft_id());
                let learners = others.map(|one| (one.raft_id, one.node)).collect_tree();
                let rebuild = Rebuild { term: self.store.stats().term + 1, recovery: self.next_lineage(), learners };
                tracing::error!(
                    ?overtaken,
                    "this node's store was rolled back and later writes are lost; as the only voter, it continues \
                     with new revisions"
                );
                self.restarts.ask(Restart::Recover(rebuild));
            }
            Ok(false) => tracing::error!(
                ?overtaken,
                "a member reported a rollback of this node's store again within an hour; ignoring the report"
            ),
            Err(error) => {
                tracing::error!(%error, "failed to continue with new revisions after a rollback of the store")
            }
        }
        std::future::pending::<()>().await;
    }

    /// After a recovery: whether somebody who was given up has recovered the cluster as well.
    async fn look_for_strangers(&self) {
        loop {
            tokio::time::sleep(MEET_EVERY).await;
            if self.store.lineage().count() == 0 || !self.store.leads() {
                continue;
            }
            let members: BTreeSet<String> = self.store.members().into_iter().map(|one| one.node).collect_tree();
            let view = self.view.borrow().clone();
            let replicas = view.reachable().filter(|member| member.meta.role != GossipRole::Worker);
            for stranger in replicas.filter(|member| !members.contains(&*member.node.0)).take(MET) {
                let _ = timeout(MEET_WITHIN, self.store.meet(&stranger.node.0)).await;
            }
        }
    }

    /// An event on the Node, once that can be written.
    async fn tell(&self, why: &str) {
        loop {
            if let Some(event) = self.event(why) {
                match self.agent.execute(&format!("system:node:{}", self.node), 0, event).await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::debug!(error = error.message, "failed to record the ReplicaRebuilt event; retrying")
                    }
                }
            }
            tokio::time::sleep(TELL_EVERY).await;
        }
    }

    fn event(&self, why: &str) -> Option<Command> {
        let key = ObjectKey::new(id::NODES, "", &self.node);
        let record = self.store.get(&key)?;
        Some(recovery::rebuilt(&record.object(), why))
    }
}

fn picture(node: &str, survey: &ReplicaSurvey) -> RecoveryInput {
    let others = survey.others.iter().map(|other| Member {
        raft_id: other.replica.raft_id,
        node: other.replica.node.clone(),
        votes: other.votes(),
        said: other.end.as_ref().map(said),
    });
    RecoveryInput {
        own: said(&survey.own),
        raft_id: survey.own.raft_id,
        node: node.to_owned(),
        votes: survey.member.then_some(survey.votes),
        majority: survey.majority,
        others: others.collect(),
        removed_by: survey.removed_by.clone(),
    }
}

fn said(end: &ReplicaStatus) -> Said {
    let (term, index) = end.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    Said { end: LogEnd { recovery: end.recovery.count(), term, index }, newest_term: end.term, leads: end.leads }
}

fn report(picture: &RecoveryInput, keep: &Keep, dry_run: bool) -> Value {
    let replica = |member: &Member| {
        json!({
            "node": member.node, "raftId": member.raft_id, "voter": member.votes, "reachable": member.said.is_some(),
            "revision": member.said.map(|said| said.end.index),
            "behind": member.said.map(|said| keep.revision.saturating_sub(said.end.index)),
            "becomes": if member.said.is_some() { "learner" } else { "given up" },
        })
    };
    json!({
        "dryRun": dry_run, "node": picture.node, "revision": keep.revision, "term": keep.term,
        "recoveries": keep.recovery, "replicas": picture.others.iter().map(replica).collect::<Vec<_>>(),
        "givenUp": keep.given_up,
    })
}

/// What each replica said, a line each.
fn table(picture: &RecoveryInput) -> String {
    let standing = |votes| if votes { "voter" } else { "learner" };
    let own = picture.own.end;
    let mut lines = vec![format!(
        "  {} (this node): {}, revision {}, term {}",
        picture.node,
        picture.votes.map_or("not a member", standing),
        own.index,
        own.term
    )];
    lines.extend(picture.others.iter().map(|member| {
        let said = member.said.map_or_else(
            || "unreachable".to_owned(),
            |said| {
                format!(
                    "revision {}, term {}{}",
                    said.end.index,
                    said.end.term,
                    if said.leads { ", leader" } else { "" }
                )
            },
        );
        format!("  {}: {}, {said}", member.node, standing(member.votes))
    }));
    lines.join("\n")
}
