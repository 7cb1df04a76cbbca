//! The quorum and the control actors as this node knows them, for `shoal status`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::feed::follower::Follower;
use crate::control::guard::ControllerGuard;
use crate::control::report::{Reports, Row};
use crate::settings::LiveSettings;
use shoal_kube::object::Object;
use shoal_mesh::address::Address;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::router::Protocol as _;
use shoal_model::{CollectTree as _, NodeId};
use shoal_plan::cluster::placement::{self, Placed};
use shoal_plan::cluster::roles;
use shoal_plan::cluster::status::{
    ActorSummary, DiskSummary, FeatureLevels, LastAction, QuorumReport, RaftRole, ReplicaSummary, UnreadableObject,
    UnreadableObjects, WorkerSummary,
};
use shoal_store::raft::{Replica, ReplicaRole};
use shoal_store::{Store, level};
use shoal_view::ObjectCache;
use shoal_world::World;

/// How long a node is waited for.
const ASK_WITHIN: Duration = Duration::from_secs(1);
/// Most unreadable objects that are named.
const MAX_NAMED: usize = 20;

/// What telling takes.
pub struct Quorum {
    /// Replicas.
    pub store: Store,
    /// The way to the nodes of control actors.
    pub mesh: Mesh,
    /// Placements.
    pub cache: Arc<ObjectCache>,
    /// Knows the objects that controllers skip.
    pub guard: Arc<ControllerGuard>,
    /// On a worker: whom it follows.
    pub follower: Option<Arc<Follower>>,
    /// This node's certificate.
    pub live: LiveIdentity,
    /// Clock.
    pub world: World,
    /// For the recipients that `shoal backup` encrypts for.
    pub settings: LiveSettings,
}

impl Quorum {
    /// Names of the nodes that vote.
    pub fn voters(&self) -> impl Iterator<Item = String> {
        self.store.members().into_iter().filter(|one| one.standing != ReplicaRole::Learner).map(|one| one.node)
    }

    /// Reports what this node knows, without probing the quorum. Names no leader if the quorum is known to be lost.
    pub async fn report(&self) -> QuorumReport {
        let placed = placement::read(&self.cache.snapshot());
        let reports = self.reports(&placed).await;
        let stats = self.store.stats();
        let follows = self.follower.as_ref().map(|follower| follower.following().map(|node| node.to_string()));
        let mut report = QuorumReport {
            me: self.mesh.me().to_string(),
            term: stats.term,
            revision: stats.revision,
            leader: self.store.leader(),
            changing_voters: stats.changing_voters,
            feature_level: FeatureLevels { cluster: stats.level, release: level::OWN },
            replicas: self.store.members().iter().map(replica).collect(),
            workers: roles::workers(&self.cache.snapshot()).count(),
            worker: follows.map(|follows| WorkerSummary { follows }),
            store_key_made: self.store.key_made().filter(|made| made.0 > 0).map(shoal_model::Timestamp::rfc3339),
            backup_recipients: self.settings.current().backup.recipients.clone(),
            disk: DiskSummary {
                sync_p99_micros: u64::try_from(stats.sync_recent_p99.as_micros()).unwrap_or(u64::MAX),
                full: stats.disk_full,
            },
            actors: placed.iter().map(|(name, place)| actor(name, place, &reports)).collect(),
            unreadable: self.unreadable(),
            alarms: self.store.alarms().into_iter().chain(self.clock_alarm()).collect(),
        };
        report.alarms.extend(self.guard.alarms(&self.store).into_iter().take(MAX_NAMED));
        if shoal_plan::cluster::restore::is_awaited(&self.cache.snapshot()) {
            report.alarms.push(shoal_plan::pod::start_permission::StartWait::Restore.message().to_owned());
        }
        if self.store.lost().is_some() {
            report.forget_leader();
        }
        report
    }

    /// A node that cannot talk to others does not know their time, but its certificate says when it last could.
    fn clock_alarm(&self) -> Option<String> {
        let (own, now) = (self.live.certificate(), self.world.clock.now());
        (now < own.not_before || now > own.not_after).then(|| {
            let [now, from, until] = [now, own.not_before, own.not_after].map(shoal_model::Timestamp::rfc3339);
            format!(
                "this node's clock shows {now}, but its certificate is valid from {from} until {until}; if the \
                 clock is wrong, correct it and restart the node"
            )
        })
    }

    /// Objects that this node cannot decode: how many, and the first of them.
    fn unreadable(&self) -> UnreadableObjects {
        let snapshot = self.cache.snapshot();
        let object = |object: &Arc<Object>| UnreadableObject {
            object: object.key.to_string(),
            revision: object.revision.0,
            why: object.fault().map(|fault| fault.reason),
        };
        let objects = snapshot.unreadable().take(MAX_NAMED).map(object).collect();
        UnreadableObjects { count: snapshot.unreadable().count(), objects }
    }

    /// What the nodes of control actors say, by actor. A node that does not answer says nothing.
    async fn reports(&self, placed: &BTreeMap<String, Placed>) -> BTreeMap<String, Row> {
        let nodes: BTreeSet<&str> = placed.values().map(|place| place.node.as_str()).collect_tree();
        let asked = nodes.into_iter().map(|node| async move {
            let to = Address::new(&NodeId(node.into()), Reports::ACTOR);
            self.mesh.call::<Reports>(&to, (), ASK_WITHIN).await.unwrap_or_default()
        });
        let rows = futures::future::join_all(asked).await.into_iter().flatten();
        rows.map(|row| (row.actor.clone(), row)).collect_tree()
    }
}

pub(super) fn replica(one: &Replica) -> ReplicaSummary {
    let standing = match one.standing {
        ReplicaRole::Leader => RaftRole::Leader,
        ReplicaRole::Voter => RaftRole::Voter,
        ReplicaRole::Learner => RaftRole::Learner,
    };
    let matched = one.matched.map(|revision| revision.0);
    ReplicaSummary { node: one.node.clone(), raft_id: one.raft_id, standing, matched, lag: one.lag, reachable: None }
}

fn actor(name: &str, place: &Placed, reports: &BTreeMap<String, Row>) -> ActorSummary {
    let row = reports.get(name).filter(|row| row.epoch == place.epoch);
    let last = row.and_then(|row| row.last.as_ref());
    ActorSummary {
        name: name.to_owned(),
        node: place.node.clone(),
        epoch: place.epoch.0,
        state: if row.is_some() { "running" } else { "starting" }.to_owned(),
        failures: row.map(|row| row.failures),
        queue: row.map(|row| row.queue),
        last_action: last.map(|last| LastAction { at: last.at.rfc3339_micro(), what: last.what.clone() }),
    }
}
