//! Workers' copies beside a store that is written at random.

use std::path::Path;

use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::*;
use crate::Stored as _;
use shoal_kube::resource::id;
use shoal_model::ResourceId;
use shoal_plan::cluster::directory::NodeDirectory;
use shoal_plan::cluster::registration::ADDRESSES;
use shoal_plan::cluster::worker_scope::gateway;
use shoal_store::{ChangeKind, Driver, Expect, Op, OpAction, Role, StoreOptions, Txn, WORKER};
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::{Rng, SeededEntropy};

async fn open(disk: &SimDisk, raft_id: u64) -> Store {
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SeededEntropy::new(1)),
        disk: disk.boot(),
        tasks: Default::default(),
    };
    let role = if raft_id == WORKER { Role::Join } else { Role::Found };
    let options = StoreOptions::new(Path::new("/data"), "n");
    let options = StoreOptions { raft_id, role, driver: Driver::Task, segment_bytes: 1 << 16, ..options };
    Store::open(options, world).await.unwrap()
}

/// Deletes where `body` is null.
async fn write(store: &Store, resource: ResourceId, name: &str, body: Value) {
    let everywhere = [id::NODES, id::PERSISTENT_VOLUMES, id::VOLUME_ATTACHMENTS].contains(&resource);
    write_at(store, ObjectKey::new(resource, if everywhere { "" } else { "n" }, name), body).await;
}

async fn write_at(store: &Store, key: ObjectKey, mut body: Value) {
    let action = if body.is_null() {
        OpAction::Delete
    } else {
        body["metadata"]["resourceVersion"] = json!("@");
        let value = body.to_string();
        OpAction::Put { splice: value.find('@').unwrap() as u32, value: value.replace('@', "").into() }
    };
    store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
}

fn pod(node: &str, named: &str) -> Value {
    let volumes = json!([{ "name": "s", "secret": { "secretName": named } },
                         { "name": "c", "persistentVolumeClaim": { "claimName": named } }]);
    let containers = json!([{ "name": "c", "args": ["private"], "ports": [{ "name": "web", "containerPort": 80 }] }]);
    json!({ "spec": { "nodeName": node, "volumes": volumes, "containers": containers }, "status": { "podIP": "10.0.0.1" } })
}

/// One object of each kind that matters, which is on `other` or names it.
fn kinds(other: &str, on: bool) -> [(ResourceId, Value); 9] {
    let secret = json!({ "namespace": "n", "name": format!("{other}-csi") });
    let phase = if on { "Bound" } else { "Pending" };
    [
        (id::PODS, pod(other, other)),
        (id::SECRETS, json!({})),
        (id::PERSISTENT_VOLUME_CLAIMS, json!({ "spec": { "volumeName": other }, "status": { "phase": phase } })),
        (id::PERSISTENT_VOLUMES, json!({ "spec": { "csi": { "nodeStageSecretRef": secret } } })),
        (id::VOLUME_ATTACHMENTS, json!({ "spec": { "nodeName": other } })),
        (id::INGRESSES, json!({ "spec": { "tls": [{ "secretName": format!("{other}-tls") }] } })),
        (id::NODES, json!({ "metadata": { "labels": { "shoal.dev/ingress": on.to_string() } } })),
        (id::SERVICES, json!({})),
        (id::DEPLOYMENTS, json!({})),
    ]
}

type Objects = BTreeMap<ObjectKey, Vec<u8>>;

fn from_scratch(store: &Store, node: &str) -> Objects {
    let (mut feed, _) = Feed::open(store.clone()).unwrap();
    let cursor = feed.join(node, None);
    let records = feed.next(&cursor, Revision(0)).unwrap().copy.objects.into_values().flatten();
    records.map(|record| (record.key.clone(), record.value.to_vec())).collect()
}

fn content(copy: &Store) -> Objects {
    let records = copy.list(&Scope::ALL, None, None, 0).unwrap().records;
    records.iter().map(|record| (record.key.clone(), record.value.to_vec())).collect()
}

#[tokio::test(start_paused = true)]
async fn a_worker_sees_what_its_pods_name_and_of_other_pods_what_policies_need() {
    let store = open(&SimDisk::new(1), 1).await;
    for (name, on) in [("a", true), ("b", false)] {
        for (resource, body) in kinds(name, on) {
            write(&store, resource, name, body).await;
        }
        for purpose in ["csi", "tls"] {
            write(&store, id::SECRETS, &format!("{name}-{purpose}"), json!({})).await;
        }
    }
    let sees = |node| {
        let names = from_scratch(&store, node).into_keys().map(|key| format!("{}/{}", key.group_plural().1, key.name));
        names.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        sees("a"),
        "ingresses/a ingresses/b nodes/a nodes/b persistentvolumeclaims/a persistentvolumes/a pods/a secrets/a secrets/a-csi \
         secrets/a-tls secrets/b-tls services/a services/b volumeattachments/a"
    );
    assert_eq!(
        sees("b"),
        "nodes/a nodes/b persistentvolumeclaims/b pods/b secrets/b services/a services/b volumeattachments/b"
    );
    write(&store, id::NETWORK_POLICIES, "p", json!({})).await;
    let key = ObjectKey::new(id::PODS, "n", "a");
    let peer = String::from_utf8(from_scratch(&store, "b")[&key].clone()).unwrap();
    assert!(peer.contains("10.0.0.1") && peer.contains("web") && !peer.contains("private"), "{peer}");
    assert!(shoal_store::Record::copied(key, Revision(1), peer.into()).is_readable());
}

/// A worker, and a watcher on it.
struct Worker {
    name: &'static str,
    disk: SimDisk,
    copy: Store,
    own: BTreeSet<ObjectKey>,
    cursor: Option<(usize, FeedCursor)>,
    watched: Objects,
}

impl Worker {
    /// Reads where it was woken; from another replica where it `moves`. Gives whether it got everything anew.
    fn read(&mut self, feeds: &mut [(Feed, Watch)], moves: Option<usize>) -> bool {
        let after = self.cursor.is_some().then(|| self.copy.revision());
        let moves = moves.or(after.is_none().then_some(0));
        if let Some(to) = moves
            && let Some((from, former)) = self.cursor.replace((to, feeds[to].0.join(self.name, after)))
        {
            feeds[from].0.leave(&former);
        }
        let (at, cursor) = self.cursor.as_ref().unwrap();
        let mut woken = std::pin::pin!(cursor.wake.notified());
        if !woken.as_mut().enable() && moves.is_none() {
            return false;
        }
        let update = feeds[*at].0.next(cursor, Revision(0)).unwrap().into_copy(&mut self.own, moves.is_some());
        let (whole, mut watch) = (update.whole, self.copy.watch(Scope::ALL, self.copy.revision()).unwrap());
        self.copy.update_copy(update).unwrap();
        let Ok(batch) = watch.poll() else {
            self.watched = content(&self.copy);
            return whole;
        };
        for change in batch.iter().flat_map(|batch| &batch.changes) {
            let before = match change.kind {
                ChangeKind::Deleted => self.watched.remove(&change.record.key),
                _ => self.watched.insert(change.record.key.clone(), change.record.value.to_vec()),
            };
            assert_eq!(before.is_none(), change.kind == ChangeKind::Created);
        }
        whole
    }

    async fn restart(&mut self, rng: &mut Rng) {
        self.copy.persist_copy().await.unwrap();
        self.disk.crash(rng);
        (self.copy, self.cursor, self.own) = (open(&self.disk, WORKER).await, None, BTreeSet::new());
        assert_eq!(content(&self.copy), self.watched);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_exact_while_its_worker_stalls_restarts_and_moves_between_replicas() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let (store, mut rng) = (open(&SimDisk::new(1), 1).await, Rng::seed_from_u64(1));
    let mut feeds = [0, 1].map(|_| Feed::open(store.clone()).unwrap());
    let (mut workers, mut anew) = (Vec::new(), [0; 3]);
    for name in NAMES {
        let (disk, own, watched) = (SimDisk::new(2), BTreeSet::new(), Objects::new());
        workers.push(Worker { name, copy: open(&disk, WORKER).await, disk, own, cursor: None, watched });
    }
    for step in 0..2000 {
        let [name, other] = [0, 1].map(|_| NAMES[rng.random_range(0..3)]);
        let (name, (resource, body)) = match rng.random_range(0..13) {
            9 => ("only".into(), (id::NETWORK_POLICIES, json!({}))),
            10 => (format!("{name}-csi"), (id::SECRETS, json!({}))),
            11 => (format!("{name}-tls"), (id::SECRETS, json!({}))),
            kind => (name.into(), kinds(other, rng.random())[kind % 12].clone()),
        };
        write(&store, resource, &name, if rng.random_bool(0.3) { Value::Null } else { body }).await;
        for (feed, watch) in &mut feeds {
            feed.apply(&watch.poll().unwrap().unwrap());
        }
        for (nth, worker) in workers.iter_mut().enumerate().filter(|(nth, _)| step % [1, 7, 150][*nth] == 0) {
            anew[nth] += usize::from(worker.read(&mut feeds, rng.random_bool(0.3).then(|| rng.random_range(0..2))));
            assert_eq!(content(&worker.copy), from_scratch(&store, worker.name), "{} at {step}", worker.name);
            assert_eq!(content(&worker.copy), worker.watched);
        }
        if step % 50 == 0 {
            store.compact(store.revision()).await.unwrap();
            workers[1].restart(&mut rng).await;
        }
    }
    assert!(anew[0] == 1 && anew[2] > 2, "a move needs no new list, a long stall does: {anew:?}");
    for (feed, _) in &mut feeds {
        NAMES.iter().for_each(|name| feed.forget(&Arc::from(*name)));
        assert!(feed.readers.is_empty());
    }
}

fn node(nth: u8, ready: &str) -> Value {
    json!({ "metadata": { "uid": nth.to_string(), "annotations": { ADDRESSES: format!("10.0.0.{nth}:6443") } },
            "spec": { "podCIDR": format!("10.244.{nth}.0/24") },
            "status": { "conditions": [{ "type": "Ready", "status": ready }] } })
}

#[tokio::test(start_paused = true)]
async fn feed_drops_compacted_changes_once_its_workers_have_them() {
    let store = open(&SimDisk::new(1), 1).await;
    let (mut feed, mut watch) = Feed::open(store.clone()).unwrap();
    let cursor = feed.join("n0", None);
    let before = feed.next(&cursor, Revision(0)).unwrap().copy.revision;
    write(&store, id::NODES, "n1", node(1, "True")).await;
    feed.apply(&watch.poll().unwrap().unwrap());
    store.compact(store.revision()).await.unwrap();

    feed.compact();
    let update = feed.next(&cursor, Revision(0)).unwrap().copy;
    assert!(!update.whole && update.objects.contains_key(&ObjectKey::new(id::NODES, "", "n1")));

    feed.compact();
    for (after, is_whole) in [(update.revision, false), (before, true)] {
        let returned = feed.join("n2", Some(after));
        assert_eq!(feed.next(&returned, Revision(0)).unwrap().copy.whole, is_whole);
    }
}

#[tokio::test(start_paused = true)]
async fn a_workers_directory_is_that_of_the_replica_and_it_gets_no_node_but_its_own() {
    let (store, mut rng) = (open(&SimDisk::new(1), 1).await, Rng::seed_from_u64(1));
    let ((mut feed, mut watch), cache) = (Feed::open(store.clone()).unwrap(), crate::ObjectCache::default());
    let (mut directory, mut cursor) = (Arc::<NodeDirectory>::default(), feed.join_with_directory("n0", None));
    let (mut wholes, mut declared) = (0, 0);
    for step in 0..600 {
        let (nth, ready) = (rng.random_range(0..6), ["True", "False", "Unknown"][rng.random_range(0..3)]);
        let body = if rng.random_bool(0.3) { Value::Null } else { node(nth, ready) };
        write(&store, id::NODES, &format!("n{nth}"), body).await;
        feed.apply(&watch.poll().unwrap().unwrap());
        if step % 200 > 100 || rng.random_bool(0.5) {
            continue;
        }
        let update = feed.next(&cursor, Revision(0)).unwrap();
        assert!(update.copy.objects.keys().all(|key| !key.is(id::NODES) || &*key.name == "n0"));
        wholes += usize::from(update.copy.whole);
        directory.apply(update.nodes, update.copy.whole);
        cache.relist(&store).unwrap();
        let snapshot = cache.snapshot();
        assert_eq!(directory.all().collect::<Vec<_>>(), snapshot.nodes().all().collect::<Vec<_>>(), "at {step}");
        assert!(directory.declared().eq(directory.all().filter(|(_, one)| one.declared).map(|(name, _)| name)));
        assert!(directory.all().all(|(_, one)| one.route(shoal_model::IpFamily::V4).is_some()));
        declared += directory.declared().count();
        if rng.random_bool(0.3) {
            cursor = feed.join_with_directory("n0", Some(update.copy.revision));
        }
    }
    assert!(wholes > 1 && declared > 0, "{wholes} {declared}");
}

#[tokio::test(start_paused = true)]
async fn many_followers_are_woken_for_a_service_at_once_and_for_nodes_when_it_is_asked() {
    let store = open(&SimDisk::new(1), 1).await;
    let (mut feed, mut watch) = Feed::open(store.clone()).unwrap();
    let cursors: Vec<_> = (0..=FEW_FOLLOWERS).map(|nth| feed.join(&format!("w{nth}"), None)).collect();
    let woken = || cursors.iter().filter(|one| std::pin::pin!(one.wake.notified()).enable()).count();
    write(&store, id::NODES, "n", node(1, "True")).await;
    feed.apply(&watch.poll().unwrap().unwrap());
    assert_eq!(woken(), 0);
    assert_eq!((feed.wake_for_nodes(), woken(), feed.wake_for_nodes()), (true, cursors.len(), false));
    write(&store, id::SERVICES, "s", json!({})).await;
    feed.apply(&watch.poll().unwrap().unwrap());
    assert_eq!(woken(), cursors.len());
    write(&store, id::NODES, "n", Value::Null).await;
    feed.apply(&watch.poll().unwrap().unwrap());
    assert_eq!(woken(), cursors.len(), "the removal of a node waits");
}

#[tokio::test(start_paused = true)]
async fn gateway_secrets_of_other_namespaces_reach_ingress_workers_only_with_a_grant() {
    let store = open(&SimDisk::new(1), 1).await;
    write(&store, id::NODES, "edge", json!({ "metadata": { "labels": { "shoal.dev/ingress": "true" } } })).await;
    for name in ["own", "unrelated", "default"] {
        write(&store, id::SECRETS, name, json!({})).await;
    }
    write(&store, id::CONFIG_MAPS, "ca", json!({})).await;
    let validation = json!({ "caCertificateRefs": [{ "kind": "ConfigMap", "name": "ca" }] });
    write(&store, gateway::BACKEND_TLS_POLICIES, "p", json!({ "spec": { "validation": validation } })).await;
    let listeners = json!([{ "tls": { "certificateRefs": [{ "name": "own" }, { "name": "far", "namespace": "m" }] } }]);
    write(&store, gateway::GATEWAYS, "g", json!({ "kind": "Gateway", "spec": { "listeners": listeners } })).await;
    write_at(&store, ObjectKey::new(id::SECRETS, "m", "far"), json!({})).await;
    let settings = json!({ "data": { "ingress.default_certificate": "n/default" } });
    write_at(&store, shoal_plan::cluster::settings::key(), settings).await;
    let materials = |keys: Vec<ObjectKey>| {
        let keys = keys.iter().filter(|key| key.is(id::SECRETS) || &*key.name == "ca");
        keys.map(|key| &*key.name).collect::<Vec<_>>().join(" ")
    };
    for (from_kind, expected) in [("ListenerSet", "ca default own"), ("Gateway", "ca far default own")] {
        let from = json!([{ "group": gateway::GROUP, "kind": from_kind, "namespace": "n" }]);
        let grant = json!({ "spec": { "from": from, "to": [{ "group": "", "kind": "Secret" }] } });
        write_at(&store, ObjectKey::new(gateway::REFERENCE_GRANTS, "m", "grant"), grant).await;
        assert_eq!(materials(from_scratch(&store, "edge").into_keys().collect()), expected);
        assert_eq!(materials(from_scratch(&store, "other").into_keys().collect()), "");
    }
}
