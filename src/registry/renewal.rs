//! Leases of nodes. They are renewed by liveness, which is gossip and never written: whoever reads one is answered with the
//! time that it stands for, and a watch hears of each renewal. So outsiders may judge nodes as they do in Kubernetes, and an
//! idle cluster still writes nothing.
//!
//! An answered lease carries the revision that it was read at. What it says changes every [`RENEWED_EVERY`], for everybody at
//! the same moment; what is stored changes only by a write, so a version that was read since then is the current one.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Sleep, sleep};

use super::encode::encode;
use super::errors::parse;
use shoal_kube::resource::{Resource, id};
use shoal_model::{ObjectKey, Revision, Scope, Timestamp};
use shoal_plan::cluster::registration::API_PORT;
use shoal_store::{Record, Store};
use shoal_world::World;

/// How often a node renews its lease, as a kubelet does.
pub const RENEWED_EVERY: Duration = Duration::from_secs(10);
/// A renewal is told of so much later: clocks of two nodes may differ by less, and no lease goes back when its node is
/// declared dead.
const SKEW: Duration = Duration::from_secs(1);
/// Namespace of the leases.
const NAMESPACE: &str = "kube-node-lease";
/// Most nodes that are remembered; beyond it everything is read anew.
const MAX_NODES: usize = 16_384;

/// Answers for the leases of this cluster's nodes. Those of others are served as they are stored.
pub struct NodeLeases {
    store: Store,
    world: World,
    known: Mutex<BTreeMap<Arc<str>, Known>>,
}

/// What is remembered of a node, for as long as its object does not change.
#[derive(Clone, Copy)]
struct Known {
    revision: Revision,
    standing: Renewability,
    /// The newest renewal that anybody here was told of: it never goes back.
    renewed: Timestamp,
}

#[derive(Clone, Copy)]
enum Renewability {
    /// It is no node of this cluster's own.
    Foreign,
    /// The quorum takes it for alive.
    Alive,
    /// It was declared dead, then.
    Dead(Timestamp),
}

impl NodeLeases {
    pub fn new(store: Store, world: World) -> Arc<Self> {
        Arc::new(Self { store, world, known: Mutex::default() })
    }

    /// Whether objects at this key may be answered.
    fn answers(key: &ObjectKey) -> bool {
        key.is(id::LEASES) && &*key.namespace == NAMESPACE
    }

    /// The version of a stored lease that a client has who names version `said`: the stored one, where it was read since.
    pub fn version(&self, record: &Record, said: &str) -> Option<Revision> {
        let read_since = |said: &u64| (record.modified.0..=self.store.revision().0).contains(said);
        let said = said.parse().ok().filter(|said| Self::answers(&record.key) && read_since(said));
        said.map(|_| record.modified)
    }

    /// A record as it reads at a revision; no older than itself.
    pub fn read(&self, record: &Arc<Record>, at: Revision) -> Arc<Record> {
        self.answer(record, at).unwrap_or_else(|| Arc::clone(record))
    }

    fn answer(&self, record: &Arc<Record>, at: Revision) -> Option<Arc<Record>> {
        with(record, self.renewed(&record.key)?, at.max(record.modified))
    }

    /// When the node last renewed its lease; `None` where the lease is not answered.
    fn renewed(&self, lease: &ObjectKey) -> Option<Timestamp> {
        let node = self.store.get(&ObjectKey::new(id::NODES, "", &lease.name)).filter(|_| Self::answers(lease))?;
        let mut known = self.known.lock();
        if known.len() >= MAX_NODES {
            known.clear();
        }
        let before = known.get(&lease.name).copied();
        let standing = before.filter(|before| before.revision == node.modified).map(|before| before.standing);
        let standing =
            standing.unwrap_or_else(|| parse(&node.value).map_or(Renewability::Foreign, |node| standing_of(&node)));
        let last = match standing {
            Renewability::Foreign => return None,
            Renewability::Alive => self.heard(),
            Renewability::Dead(since) => since,
        };
        // Unless the clock was set back by more than that.
        let soon = self.world.clock.now() + RENEWED_EVERY;
        let told = before.map(|before| before.renewed).filter(|told| *told <= soon);
        let renewed = whole(last).max(told.unwrap_or_default());
        known.insert(Arc::clone(&lease.name), Known { revision: node.modified, standing, renewed });
        Some(renewed)
    }

    /// Until when the word of this replica counts: without a quorum, until it was lost.
    fn heard(&self) -> Timestamp {
        let silent = self.store.lost().map_or(Duration::ZERO, |lost| lost.since.elapsed());
        earlier(self.world.clock.now(), silent + SKEW)
    }
}

fn earlier(at: Timestamp, by: Duration) -> Timestamp {
    Timestamp(at.0.saturating_sub(i64::try_from(by.as_micros()).unwrap_or(i64::MAX)))
}

/// The renewal that was the last one at `at`.
fn whole(at: Timestamp) -> Timestamp {
    let every = i64::try_from(RENEWED_EVERY.as_micros()).unwrap_or(i64::MAX);
    Timestamp(at.0.div_euclid(every) * every)
}

fn standing_of(node: &Value) -> Renewability {
    if node.pointer("/metadata/annotations").and_then(|all| all.get(API_PORT)).is_none() {
        return Renewability::Foreign;
    }
    let conditions = node.pointer("/status/conditions").and_then(Value::as_array).into_iter().flatten();
    let says = |one: &Value, field: &str, text: &str| one.get(field).is_some_and(|value| value == text);
    let unknown = conditions.filter(|one| says(one, "type", "Ready") && says(one, "status", "Unknown"));
    let mut since = unknown.map(|one| one.get("lastTransitionTime").and_then(Value::as_str).and_then(Timestamp::parse));
    since.next().map_or(Renewability::Alive, |since| Renewability::Dead(since.unwrap_or_default()))
}

fn with(record: &Arc<Record>, renewed: Timestamp, at: Revision) -> Option<Arc<Record>> {
    let mut lease = parse(&record.value).ok()?;
    lease.get_mut("spec")?.as_object_mut()?.insert("renewTime".into(), renewed.rfc3339_micro().into());
    let encoded = encode(&record.key.resource, &lease).ok()?;
    let (value, splice) = (encoded.at(at), encoded.splice);
    Some(Arc::new(Record { value, splice, modified: at, decoded: record.decoded.moved(), ..Record::clone(record) }))
}

/// The renewals that a watch hears of.
pub struct Renewals {
    leases: Arc<NodeLeases>,
    scope: Scope,
    due: Pin<Box<Sleep>>,
}

impl Renewals {
    /// Of a watch of `scope`; `None` where there are none.
    pub fn of(leases: &Arc<NodeLeases>, resource: &Resource, scope: &Scope) -> Option<Self> {
        let elsewhere = scope.namespace.as_ref().is_some_and(|namespace| &**namespace != NAMESPACE);
        let answered = resource.storage() == id::LEASES && !elsewhere;
        answered.then(|| Self { leases: Arc::clone(leases), scope: scope.clone(), due: Box::pin(sleep(leases.next())) })
    }

    /// A version of a lease as it reads now.
    pub fn read(&self, record: &Record) -> Arc<Record> {
        self.leases.read(&Arc::new(record.clone()), record.modified)
    }

    /// Waits for the next renewal. Cancel-safe.
    pub async fn due(&mut self) {
        self.due.as_mut().await;
        self.due = Box::pin(sleep(self.leases.next()));
    }

    /// The leases that were renewed, as they read at `at`: the revision that the watch has come to. What changed later is
    /// for the watch itself to tell.
    pub fn renewed(&self, at: Revision) -> Vec<Arc<Record>> {
        let records = self.leases.store.list(&self.scope, None, None, 0).map(|page| page.records).unwrap_or_default();
        let told = records.iter().filter(|record| NodeLeases::answers(&record.key) && record.modified <= at);
        told.filter_map(|record| self.leases.answer(record, at)).collect()
    }
}

impl NodeLeases {
    /// How long until the next renewal is told of.
    fn next(&self) -> Duration {
        let now = self.world.clock.now();
        (whole(earlier(now, SKEW)) + RENEWED_EVERY + SKEW).since(now)
    }
}
