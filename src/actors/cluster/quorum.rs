//! The quorum and the control actors as this node knows them, for `shoal status`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::feed::follower::Follower;
use crate::control::report::{Reports, Row};
use shoal_kube::object::Object;
use shoal_mesh::address::Address;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::router::Protocol as _;
use shoal_model::NodeId;
use shoal_plan::cluster::placement::{self, Placed};
use shoal_plan::cluster::roles;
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
    /// On a worker: whom it follows.
    pub follower: Option<Arc<Follower>>,
    /// This node's certificate.
    pub live: LiveIdentity,
    /// Clock.
    pub world: World,
    /// For `shoal backup`.
    pub backup_recipients: Vec<String>,
}

impl Quorum {
    /// Names of the nodes that vote.
    pub fn voters(&self) -> impl Iterator<Item = String> {
        self.store.members().into_iter().filter(|one| one.standing != ReplicaRole::Learner).map(|one| one.node)
    }

    /// See [`shoal_api::cluster::Cluster::quorum`].
    pub async fn tell(&self) -> Value {
        let placed = placement::read(&self.cache.snapshot());
        let reports = self.reports(&placed).await;
        let actors: Vec<Value> = placed.iter().map(|(name, place)| actor(name, place, &reports)).collect();
        let stats = self.store.stats();
        json!({
            "me": &*self.mesh.me().0,
            "term": stats.term,
            "revision": stats.revision,
            "leader": self.store.leader(),
            "changingVoters": stats.changing_voters,
            "featureLevel": { "cluster": stats.level, "release": level::OWN },
            "replicas": self.store.members().iter().map(replica).collect::<Vec<_>>(),
            "workers": roles::workers(&self.cache.snapshot()).count(),
            "worker": self.follower.as_ref().map(|follower| json!({ "follows": follower.following() })),
            "storeKeyMade": self.store.key_made().filter(|made| made.0 > 0).map(shoal_model::Timestamp::rfc3339),
            "backupRecipients": self.backup_recipients,
            "disk": {
                "syncP99Micros": u64::try_from(stats.sync_recent_p99.as_micros()).unwrap_or(u64::MAX),
                "full": stats.disk_full,
            },
            "actors": actors,
            "unreadable": self.unreadable(),
            "alarms": self.store.alarms().into_iter().chain(self.clock_alarm()).collect::<Vec<_>>(),
        })
    }

    /// A node that cannot talk to others does not know their time, but its certificate says when it last could.
    fn clock_alarm(&self) -> Option<String> {
        let (own, now) = (self.live.certificate(), self.world.clock.now());
        (now < own.not_before || now > own.not_after).then(|| {
            let [now, from, until] = [now, own.not_before, own.not_after].map(shoal_model::Timestamp::rfc3339);
            format!(
                "this node's clock says {now}, and its certificate is good from {from} until {until}: \
                 where the clock is wrong, set it and start the node again"
            )
        })
    }

    /// Objects that this node cannot decode: how many, and the first of them.
    fn unreadable(&self) -> Value {
        let snapshot = self.cache.snapshot();
        let object = |object: &Arc<Object>| {
            let why = object.fault().map(|fault| fault.reason);
            json!({ "object": object.key.to_string(), "revision": object.revision.0, "why": why })
        };
        let named: Vec<Value> = snapshot.unreadable().take(MAX_NAMED).map(object).collect();
        json!({ "count": snapshot.unreadable().count(), "objects": named })
    }

    /// What the nodes of control actors say, by actor. A node that does not answer says nothing.
    async fn reports(&self, placed: &BTreeMap<String, Placed>) -> BTreeMap<String, Row> {
        let nodes: BTreeSet<&str> = placed.values().map(|place| place.node.as_str()).collect();
        let asked = nodes.into_iter().map(|node| async move {
            let to = Address::new(&NodeId(node.into()), Reports::ACTOR);
            self.mesh.call::<Reports>(&to, (), ASK_WITHIN).await.unwrap_or_default()
        });
        let rows = futures::future::join_all(asked).await.into_iter().flatten();
        rows.map(|row| (row.actor.clone(), row)).collect()
    }
}

fn replica(one: &Replica) -> Value {
    let standing = match one.standing {
        ReplicaRole::Leader => "leader",
        ReplicaRole::Voter => "voter",
        ReplicaRole::Learner => "learner",
    };
    json!({
        "node": one.node, "raftId": one.raft_id, "standing": standing,
        "matched": one.matched.map(|revision| revision.0), "lag": one.lag,
    })
}

fn actor(name: &str, place: &Placed, reports: &BTreeMap<String, Row>) -> Value {
    let row = reports.get(name).filter(|row| row.epoch == place.epoch);
    let last = row.and_then(|row| row.last.as_ref());
    json!({
        "name": name, "node": place.node, "epoch": place.epoch.0,
        "state": if row.is_some() { "running" } else { "starting" },
        "failures": row.map(|row| row.failures), "queue": row.map(|row| row.queue),
        "lastAction": last.map(|last| json!({ "at": last.at.rfc3339_micro(), "what": last.what })),
    })
}
