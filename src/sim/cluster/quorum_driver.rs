//! Keeps the members, from whatever node leads. Who votes is the shipped plan's to say; a replica that is not wanted any
//! more, or not yet there, is this operator's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::keys::KeyHolder;
use super::workload::{Shared, Wanted};
use crate::mesh::net::Slot;
use shoal_actors::cluster::link_survey::{self, LinkSurvey};
use shoal_actors::cluster::quorum_controller::KeyHolders as _;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::Life;
use shoal_model::NodeId;
use shoal_plan::cluster::quorum::{self, NodeHealth, QuorumPolicy, Step as Planned};
use shoal_store::{Error, ReplicaRole, Store, level};

/// Time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Time between two tries to raise the feature level.
const RAISE_EVERY: Duration = Duration::from_secs(2);
/// A replica that lacks fewer entries than this holds nearly everything.
pub const NEAR: u64 = 40;
/// Short, so that a run sees voters replaced.
pub const TERMS: QuorumPolicy = QuorumPolicy { voters_max: 5, replace_after: Duration::from_secs(8) };

/// A step towards the wanted members.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Add(u64, String),
    Entrust(String),
    Vote(BTreeSet<u64>),
    Remove(u64),
    HandOver(u64),
}

/// Whoever keeps the members whenever its store leads.
pub struct QuorumDriver {
    /// Its store.
    pub store: Store,
    /// Its mesh.
    pub mesh: Mesh,
    /// Who has the authority's key.
    pub keys: KeyHolder,
    /// What all share.
    pub shared: Shared,
    /// Whether it also says who votes.
    pub plans: bool,
}

impl QuorumDriver {
    /// Keeps without end.
    pub async fn keep(self) {
        let (mut since, mut asked) = (Instant::now(), Instant::now());
        let mut survey = LinkSurvey::default();
        let mut surveying: Option<tokio::task::JoinHandle<bool>> = None;
        link_survey::serve(&self.mesh);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if !self.store.leads() {
                since = Instant::now();
                survey = LinkSurvey::default();
                continue;
            }
            if self.plans && self.store.level() < level::OWN && asked.elapsed() >= RAISE_EVERY {
                asked = Instant::now();
                let _ = self.store.raise_level().await;
            }
            let wanted = self.shared.wanted.lock().clone();
            let members = self.store.members();
            let replicas: Vec<_> = members.iter().map(|member| self.replica(member, &wanted, since, &survey)).collect();
            if self.plans && surveying.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
                let (survey, mesh, replicas) = (survey.clone(), self.mesh.clone(), replicas.clone());
                let level = self.store.level();
                surveying = Some(tokio::spawn(async move { survey.refresh(&mesh, &replicas, level).await }));
            }
            let successor = self.shared.successor.lock().take();
            let step = successor.map(Step::HandOver).or_else(|| self.next(&wanted, &replicas));
            let Some(step) = step else { continue };
            let done = self.take(&step).await;
            self.shared.trace.note(format!("replica {} as leader: {step:?}: {done:?}", self.store.raft_id()));
        }
    }

    async fn take(&self, step: &Step) -> Result<(), Error> {
        match step {
            Step::Add(id, node) => self.store.add_learner(*id, node).await,
            Step::Entrust(node) => self.keys.give(node).await.map(drop).map_err(|_| Error::Unavailable),
            Step::Vote(voters) => self.store.set_voters(voters.clone()).await,
            Step::Remove(id) => self.store.remove(*id).await,
            Step::HandOver(id) => self.store.hand_over(*id).await,
        }
    }

    /// First who is not wanted, then who is missing, then what the plan says.
    fn next(&self, wanted: &BTreeMap<Slot, Wanted>, replicas: &[quorum::Replica]) -> Option<Step> {
        let members = self.store.members();
        let known = |id: u64| wanted.values().any(|one| one.raft_id == id);
        if let Some(stranger) = members.iter().find(|member| !known(member.raft_id)) {
            return Some(Step::Remove(stranger.raft_id));
        }
        let there = |id: u64| members.iter().any(|member| member.raft_id == id);
        if let Some((slot, one)) = wanted.iter().find(|(_, one)| !there(one.raft_id)) {
            return Some(Step::Add(one.raft_id, format!("n{slot}")));
        }
        if !self.plans {
            return None;
        }
        match quorum::next(replicas, &self.store.configurations(), &TERMS)? {
            Planned::Entrust(id) => {
                let node = members.iter().find(|member| member.raft_id == id).map(|member| member.node.clone());
                node.map(Step::Entrust)
            }
            Planned::Vote(voters) => Some(Step::Vote(voters)),
            Planned::HandOver(id) => Some(Step::HandOver(id)),
        }
    }

    fn replica(
        &self,
        member: &shoal_store::Replica,
        wanted: &BTreeMap<Slot, Wanted>,
        since: Instant,
        survey: &LinkSurvey,
    ) -> quorum::Replica {
        let view = self.mesh.view();
        let view = view.borrow();
        let seen = view.members.get(&NodeId(member.node.as_str().into()));
        let leads = member.raft_id == self.store.raft_id();
        let health = match seen.map(|seen| (seen.life, view.age(seen))) {
            _ if wanted.values().any(|one| one.raft_id == member.raft_id && one.leaving) => NodeHealth::Leaving,
            _ if leads => NodeHealth::Well,
            Some((Life::Alive, _)) => NodeHealth::Well,
            Some((_, age)) => NodeHealth::Silent(age),
            None => NodeHealth::Silent(since.elapsed()),
        };
        quorum::Replica {
            id: member.raft_id,
            node: member.node.clone(),
            zone: String::new(),
            votes: member.standing != ReplicaRole::Learner,
            leads,
            holds_key: leads || self.keys.holds(&NodeId(member.node.as_str().into())),
            lag: member.lag.unwrap_or(u64::MAX),
            health,
            links: survey.links_of(member.raft_id),
        }
    }
}
