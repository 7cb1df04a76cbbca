//! Writes at a replica that has not applied the last acknowledged write.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::admission::{AdmissionChain, NamespaceLifecycle};
use crate::identity::Identity;
use crate::options::{DeleteOptions, ListOptions, PatchKind, WriteOptions};
use crate::query::Query;
use crate::{Caller, Registry, ResourceRef, parse, row};
use shoal_kube::resource::id;
use shoal_model::ResourceId;
use shoal_store::{Peer, PeerAnswer, PeerRequest, Peers, Role, Store, StoreOptions};
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SeededEntropy;
use shoal_world::task::Tasks;

/// Connects the stores in memory. It holds back replication while `is_open` is false.
struct Link {
    sender: String,
    stores: Arc<Mutex<BTreeMap<String, Store>>>,
    is_open: watch::Receiver<bool>,
}

#[async_trait]
impl Peers for Link {
    async fn call(&self, target: &Peer, request: PeerRequest) -> io::Result<PeerAnswer> {
        if matches!(request, PeerRequest::Append { .. }) {
            self.is_open.clone().wait_for(|is_open| *is_open).await.map_err(io::Error::other)?;
        }
        let store = self.stores.lock().get(&target.node).cloned().ok_or(io::ErrorKind::NotConnected)?;
        Ok(store.answer(&self.sender, request).await)
    }
}

struct Pair {
    leader: Arc<Registry>,
    follower: Arc<Registry>,
    is_open: watch::Sender<bool>,
    _directory: tempfile::TempDir,
}

impl Pair {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (stores, is_open) = (Arc::<Mutex<BTreeMap<_, _>>>::default(), watch::Sender::new(true));
        let open = async |raft_id: u64, role: Role| {
            let node = format!("n{raft_id}");
            let world = World {
                clock: Arc::new(SystemClock),
                entropy: Arc::new(SeededEntropy::new(raft_id)),
                disk: Arc::new(RealDisk),
                tasks: Tasks::default(),
            };
            let options = StoreOptions { raft_id, role, ..StoreOptions::new(directory.path().join(&node), &node) };
            let link = Link { sender: node.clone(), stores: Arc::clone(&stores), is_open: is_open.subscribe() };
            let store = Store::open_with(options, Arc::new(link), world.clone()).await.unwrap();
            stores.lock().insert(node, store.clone());
            let admission = AdmissionChain::default().with_plugin(NamespaceLifecycle).with_guard(NamespaceLifecycle);
            Registry::new(store, world, admission, Arc::default())
        };
        let (leader, follower) = (open(1, Role::Found).await, open(2, Role::Join).await);
        leader.store().add_learner(2, "n2").await.unwrap();
        let pair = Self { leader, follower, is_open, _directory: directory };
        pair.create(id::NAMESPACES, json!({ "metadata": { "name": "default" } })).await;
        pair
    }

    async fn create(&self, resource: ResourceId, body: Value) {
        let resource = row(resource).unwrap();
        let namespace = if resource.namespaced { "default" } else { "" };
        self.leader.create(&admin(), resource, namespace, body, &WriteOptions::default()).await.unwrap();
    }

    async fn patch(&self, resource: ResourceId, patch: Value) {
        let options = WriteOptions::default();
        self.leader.patch(&admin(), &target(resource), PatchKind::Merge, &patch, &options).await.unwrap();
    }

    async fn delete(&self, resource: ResourceId) {
        self.leader.delete(&admin(), &target(resource), &DeleteOptions::default()).await.unwrap();
    }

    /// Runs `missed` at the leader, then starts `write` while the follower still lacks those changes.
    async fn lagging<T>(&self, missed: impl Future<Output = ()>, write: impl Future<Output = T>) -> T {
        self.follower.store().barrier().await.unwrap();
        self.is_open.send_replace(false);
        missed.await;
        assert!(self.follower.store().revision() < self.leader.store().revision());
        futures::future::join(write, async { self.is_open.send_replace(true) }).await.0
    }

    /// A field of the object at the leader; null if the object does not exist.
    fn field(&self, resource: ResourceId, pointer: &str) -> Value {
        let object = self.leader.stored(&target(resource)).map(|record| parse(&record.value).unwrap());
        object.and_then(|object| object.pointer(pointer).cloned()).unwrap_or_default()
    }
}

fn admin() -> Caller {
    Caller::new(Identity::admin(), 0)
}

fn target(resource: ResourceId) -> ResourceRef<'static> {
    ResourceRef::object(row(resource).unwrap(), "default", "x")
}

fn config_map(value: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "x" }, "data": { "v": value } })
}

#[tokio::test]
async fn a_patch_update_or_apply_that_looks_like_a_no_op_is_committed() {
    let (pair, caller, place) = (Pair::start().await, admin(), target(id::CONFIG_MAPS));
    let options = WriteOptions { field_manager: "test".into(), force: true, ..WriteOptions::default() };
    pair.create(id::CONFIG_MAPS, config_map("on")).await;
    for verb in ["patch", "update", "apply", "apply"] {
        let write = async {
            match verb {
                "patch" => pair.follower.patch(&caller, &place, PatchKind::Merge, &config_map("on"), &options).await,
                "update" => pair.follower.update(&caller, &place, config_map("on"), &options).await,
                _ => pair.follower.apply(&caller, &place, config_map("on"), &options).await,
            }
        };
        pair.lagging(pair.patch(id::CONFIG_MAPS, config_map("off")), write).await.unwrap();
        assert_eq!(pair.field(id::CONFIG_MAPS, "/data/v"), "on", "{verb}");
    }
}

#[tokio::test]
async fn a_scale_that_looks_like_a_no_op_is_committed() {
    let (pair, caller, options) = (Pair::start().await, admin(), WriteOptions::default());
    let template =
        json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    let spec = json!({ "replicas": 2, "selector": { "matchLabels": { "a": "b" } }, "template": template });
    pair.create(id::DEPLOYMENTS, json!({ "metadata": { "name": "x" }, "spec": spec })).await;
    let (place, two) = (target(id::DEPLOYMENTS), json!({ "spec": { "replicas": 2 } }));
    let scale = pair.follower.patch_scale(&caller, &place, PatchKind::Merge, &two, &options);
    pair.lagging(pair.patch(id::DEPLOYMENTS, json!({ "spec": { "replicas": 0 } })), scale).await.unwrap();
    assert_eq!(pair.field(id::DEPLOYMENTS, "/spec/replicas"), 2);
}

#[tokio::test]
async fn a_dry_run_sees_the_last_acknowledged_write() {
    let (pair, caller, place) = (Pair::start().await, admin(), target(id::CONFIG_MAPS));
    let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let create = pair.follower.create(&caller, place.resource, "default", config_map("on"), &dry_run);
    assert_eq!(pair.lagging(pair.create(id::CONFIG_MAPS, config_map("on")), create).await.unwrap_err().code, 409);
    let options = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
    let delete = async { pair.follower.delete(&caller, &place, &options).await };
    assert_eq!(pair.lagging(pair.delete(id::CONFIG_MAPS), delete).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn a_deletion_that_looks_pending_deletes_the_recreated_object() {
    let (pair, caller, place) = (Pair::start().await, admin(), target(id::CONFIG_MAPS));
    pair.create(id::CONFIG_MAPS, json!({ "metadata": { "name": "x", "finalizers": ["example.com/hold"] } })).await;
    pair.delete(id::CONFIG_MAPS).await;
    let recreate = async {
        pair.patch(id::CONFIG_MAPS, json!({ "metadata": { "finalizers": null } })).await;
        pair.create(id::CONFIG_MAPS, config_map("new")).await;
    };
    let options = DeleteOptions::default();
    assert!(pair.lagging(recreate, pair.follower.delete(&caller, &place, &options)).await.unwrap().gone);
    assert_eq!(pair.field(id::CONFIG_MAPS, "/data/v"), Value::Null);
}

#[tokio::test]
async fn a_collection_is_deleted_whole_even_with_resource_version_zero() {
    let (pair, caller, options) = (Pair::start().await, admin(), DeleteOptions::default());
    let any_version = ListOptions { resource_version: Some(0), ..ListOptions::from_query(&Query::default()).unwrap() };
    let delete =
        pair.follower.delete_collection(&caller, row(id::CONFIG_MAPS).unwrap(), "default", &any_version, &options);
    assert_eq!(pair.lagging(pair.create(id::CONFIG_MAPS, config_map("on")), delete).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_rejection_that_rests_on_stale_state_is_not_returned() {
    let (pair, caller, place) = (Pair::start().await, admin(), target(id::CONFIG_MAPS));
    let options = WriteOptions::default();
    // 422: the stale object is immutable.
    pair.create(id::CONFIG_MAPS, json!({ "metadata": { "name": "x" }, "immutable": true })).await;
    let recreate = async {
        pair.delete(id::CONFIG_MAPS).await;
        pair.create(id::CONFIG_MAPS, config_map("off")).await;
    };
    let on = config_map("on");
    pair.lagging(recreate, pair.follower.patch(&caller, &place, PatchKind::Merge, &on, &options)).await.unwrap();

    // 403: the stale namespace is terminating.
    let namespace = json!({ "metadata": { "name": "other" } });
    let other = ResourceRef::object(row(id::NAMESPACES).unwrap(), "", "other");
    pair.create(id::NAMESPACES, namespace.clone()).await;
    pair.leader.delete(&caller, &other, &DeleteOptions::default()).await.unwrap();
    let recreate = async {
        let finalize = ResourceRef { subresource: Some("finalize"), ..other };
        let patch = json!({ "spec": { "finalizers": [] } });
        pair.leader.patch(&caller, &finalize, PatchKind::Merge, &patch, &options).await.unwrap();
        pair.create(id::NAMESPACES, namespace).await;
    };
    pair.lagging(recreate, pair.follower.create(&caller, place.resource, "other", on, &options)).await.unwrap();
}
