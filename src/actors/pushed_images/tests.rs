//! Pushes through the routes, to nodes with real blob stores on an in-memory mesh. Only `n1` is a replica.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use super::blobs::{BlobStore, UPLOAD_GRACE};
use super::push::blob_of;
use super::record::StoredCatalog;
use super::{PushedImages, routes, server};
use shoal_api::handlers::pushed_images::ImageRoutes;
use shoal_api::request::body;
use shoal_api::request::incoming::Incoming;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::gossip;
use shoal_mesh::handle::{Mesh, MeshParts};
use shoal_mesh::member::Meta;
use shoal_mesh::memory::{MemoryNetwork, Switches};
use shoal_model::{NodeId, ObjectKey, ResourceId, Timestamp};
use shoal_procedure::image_catalog::{ImageOwner, ResolvedImage};
use shoal_procedure::volume_move::record::{FORMAT_VERSION, ImageNeed, MoveImage, MovePhase, MoveRecord};
use shoal_registry::Caller;
use shoal_registry::encode::encode;
use shoal_registry::identity::Identity;
use shoal_registry::query::Query;
use shoal_runtime::images::configuration::architecture;
use shoal_store::{Driver, Expect, Op, Store, StoreOptions, Txn};
use shoal_view::ObjectCache;
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

const LIMIT: u64 = 10_000;
const APP: &str = "shoal.local/a/app:v1";

struct Cluster {
    nodes: Vec<Arc<PushedImages>>,
    routes: Arc<dyn ImageRoutes>,
    _directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts a node for each item, which is the percentage of its disk that must stay free.
    async fn start(min_free: &[u64]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let switches = Switches::default();
        switches.set_votes(&NodeId("n1".into()), true);
        let network = MemoryNetwork::new(Arc::new(switches));
        let options =
            StoreOptions { driver: Driver::Task, segment_bytes: 1 << 16, ..StoreOptions::new(Path::new("/d"), "n1") };
        let store = Store::open(options, world(9)).await.unwrap();
        store.raise_level().await.unwrap();
        let cache = Arc::<ObjectCache>::default();
        let mut nodes = Vec::new();
        for (nth, percent) in (1..9_u8).zip(min_free) {
            let blobs = BlobStore::open(&directory.path().join(nth.to_string()), *percent);
            let node = PushedImages::new(mesh(&network, nth), store.clone(), cache.clone(), blobs, world(nth));
            server::export(&node);
            nodes.push(node);
        }
        let routes = routes::routes(nodes[0].clone(), Box::new(|| LIMIT));
        let cluster = Self { nodes, routes, _directory: directory };
        for node in &cluster.nodes {
            node.mesh.view().wait_for(|view| view.reachable().count() == min_free.len()).await.unwrap();
            let name = node.mesh.me().0.to_string();
            cluster.put(id::NODES, json!({ "metadata": { "name": name, "uid": name } })).await;
        }
        for name in ["a", "b"] {
            cluster.put(id::NAMESPACES, json!({ "metadata": { "name": name, "uid": name } })).await;
        }
        cluster
    }

    async fn put(&self, resource: ResourceId, object: Value) {
        let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default().to_owned();
        let key = ObjectKey::new(resource, &field("namespace"), &field("name"));
        let action = encode(&key.resource, &object).unwrap().into_action();
        let node = &self.nodes[0];
        node.store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
        node.cache.relist(&node.store).unwrap();
    }

    async fn put_pod(&self, namespace: &str, name: &str, annotations: Value) {
        let metadata = json!({ "namespace": namespace, "name": name, "uid": name, "annotations": annotations });
        let spec = json!({ "nodeName": "n3", "containers": [{ "name": "c", "image": APP }] });
        self.put(id::PODS, json!({ "metadata": metadata, "spec": spec })).await;
    }

    async fn call(&self, method: &str, namespace: &str, url: &str, content: String) -> Result<Value, Status> {
        let (rest, query) = url.split_once('?').unwrap_or((url, ""));
        let mut headers = http::HeaderMap::new();
        headers.insert(http::header::CONTENT_LENGTH, http::HeaderValue::from(content.len()));
        let incoming = Incoming {
            method: method.parse().unwrap(),
            path: String::new(),
            raw_query: String::new(),
            query: Query::parse(query),
            headers,
            body: body::full(content),
            caller: Caller::new(Identity::admin(), 0),
            audit: Default::default(),
            peer: Default::default(),
            upgrade: None,
        };
        let response = self.routes.serve(namespace, rest, incoming).await?;
        let bytes: Bytes = response.into_body().collect().await.unwrap().to_bytes();
        Ok(serde_json::from_slice(&bytes).unwrap())
    }

    async fn upload(&self, layer: &str) -> Result<Value, Status> {
        self.call("PUT", "a", &format!("/blobs/{}", digest(layer)), layer.to_owned()).await
    }

    /// Pushes [`APP`].
    async fn push(&self, layers: &[&str]) -> Result<Value, Status> {
        for layer in layers {
            self.upload(layer).await?;
        }
        self.call("POST", "a", "", image("app", architecture(), layers)).await
    }

    async fn resolve(&self, namespace: &str, reference: &str) -> Option<ResolvedImage> {
        self.nodes.last().unwrap().resolve(namespace, reference).await.unwrap()
    }

    fn path(&self, index: usize, layer: &str) -> PathBuf {
        self.nodes[index].blobs.path(&owner(), &digest(layer)).unwrap()
    }
}

fn world(seed: u8) -> World {
    World {
        clock: Arc::new(VirtualClock::starting_at(Timestamp(1_000_000))),
        entropy: Arc::new(SeededEntropy::new(u64::from(seed))),
        disk: SimDisk::new(u64::from(seed)).boot(),
        tasks: Default::default(),
    }
}

fn mesh(network: &MemoryNetwork, nth: u8) -> Mesh {
    let me = NodeId(format!("n{nth}").into());
    let at = |nth: u8| SocketAddr::from(([127, 0, 0, nth], 6443));
    let (mesh, task) = Mesh::new(MeshParts {
        fabric: network.join(&me, at(nth)),
        me,
        generation: 1,
        exports: Default::default(),
        meta: Meta { addresses: vec![at(nth)], ..Meta::default() },
        peers: vec![(Some(NodeId("n1".into())), at(1))],
        world: world(nth),
    });
    tokio::spawn(task.run_with(gossip::drive));
    mesh
}

fn owner() -> ImageOwner {
    ImageOwner { namespace: "a".into(), uid: "a".into() }
}

fn digest(content: &str) -> String {
    blob_of(content.as_bytes()).digest
}

/// The body of a check or commit.
fn image(name: &str, architecture: &str, layers: &[&str]) -> String {
    let ids: Vec<_> = layers.iter().copied().map(digest).collect();
    let config = json!({ "os": "linux", "architecture": architecture, "rootfs": { "diff_ids": ids } }).to_string();
    let layers: Vec<_> = layers.iter().map(|layer| blob_of(layer.as_bytes())).collect();
    let manifest = json!({ "config": blob_of(config.as_bytes()), "layers": layers }).to_string();
    json!({ "name": name, "tag": "v1", "manifest": manifest, "config": config }).to_string()
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Status>, code: u16, text: &str) {
    let status = result.unwrap_err();
    assert!(status.code == code && status.message.contains(text), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_blob_write_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let content = vec![7_u8; (1 << 20) + 5];
    let other = vec![8_u8; content.len()];
    let blob = blob_of(&content);
    let cases: [(u64, &[u8], &str); 3] =
        [(0, &content[1..], "ended before"), (0, &other, "digest mismatch"), (100, &content, "disk space")];
    for (min_free, mut sent, expected) in cases {
        let store = BlobStore::open(directory.path(), min_free);
        let error = store.write(&owner(), &blob, &mut sent).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(store.list().unwrap().is_empty());
        assert_eq!(fs::read_dir(directory.path().join("pushed-images/partial")).unwrap().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn claimed_blob_is_not_collected() {
    let directory = tempfile::tempdir().unwrap();
    let store = BlobStore::open(directory.path(), 0);
    for layer in ["1", "2"] {
        store.write(&owner(), &blob_of(layer.as_bytes()), &mut layer.as_bytes()).await.unwrap();
    }
    tokio::time::sleep(UPLOAD_GRACE).await;
    assert_eq!(store.claim(&owner(), &[blob_of(b"1"), blob_of(b"3")]).await.unwrap(), [blob_of(b"3")]);
    let removed = ["1", "2"].map(|layer| store.remove_idle(&owner(), &digest(layer), UPLOAD_GRACE).unwrap());
    assert_eq!(removed, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn push_needs_only_new_layers_and_retains_the_old_manifest() {
    let cluster = Cluster::start(&[0]).await;
    let first = cluster.push(&["1", "2"]).await.unwrap();
    assert_eq!(first["nodes"], json!(["n1"]));
    let check = cluster.call("POST", "a", "/check", image("app", architecture(), &["1", "3"])).await.unwrap();
    assert_eq!(check["missing"], json!([digest("3")]));
    let second = cluster.push(&["1", "3"]).await.unwrap();
    assert_eq!(second["digest"], cluster.resolve("a", APP).await.unwrap().image.manifest.digest);
    let pinned = format!("{APP}@{}", first["digest"].as_str().unwrap());
    assert!(cluster.resolve("a", &pinned).await.unwrap().image.untagged.is_some());
    let list = cluster.call("GET", "", "", String::new()).await.unwrap();
    assert!(list["items"][0]["tag"].is_null() && list["items"][1]["reference"] == APP, "{list}");

    cluster.put_pod("a", "user", json!({})).await;
    let removed = cluster.call("DELETE", "a", "?name=app&tag=v1", String::new()).await.unwrap();
    assert!(removed["warnings"][0].as_str().unwrap().contains("1 pod"));
    assert_eq!(cluster.resolve("a", APP).await, None);
}

#[tokio::test(start_paused = true)]
async fn push_is_acknowledged_only_with_two_copies() {
    let cluster = Cluster::start(&[0, 100]).await;
    assert_fails(cluster.push(&["1"]).await, 503, "disk space");
    assert!(StoredCatalog::all(&cluster.nodes[0].store).unwrap().is_empty());

    let cluster = Cluster::start(&[0, 100, 0]).await;
    assert_eq!(cluster.push(&["1"]).await.unwrap()["nodes"], json!(["n1", "n3"]));
    assert_eq!(fs::read_to_string(cluster.path(2, "1")).unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn check_rejects_an_image_before_its_upload() {
    let cluster = Cluster::start(&[0]).await;
    let large = "1".repeat(LIMIT as usize);
    for (body, code, text) in [
        (image("App", architecture(), &[]), 400, "invalid image name"),
        (image("app:v2", architecture(), &[]), 400, "invalid image name"),
        (image("app", "mips", &[]), 400, "linux/mips"),
        (image("app", architecture(), &[]).replace("linux", "Linux"), 400, "digest"),
        (image("app", architecture(), &[large.as_str()]), 403, "images.pushed_limit"),
    ] {
        assert_fails(cluster.call("POST", "a", "/check", body).await, code, text);
    }
}

#[tokio::test(start_paused = true)]
async fn uncommitted_uploads_count_until_they_are_abandoned() {
    let cluster = Cluster::start(&[0]).await;
    let [committed, abandoned, new] = ["1", "2", "3"].map(|digit| digit.repeat(4000));
    cluster.push(&[committed.as_str()]).await.unwrap();
    cluster.upload(&abandoned).await.unwrap();
    assert_fails(cluster.upload(&new).await, 403, "images.pushed_limit");
    tokio::time::sleep(Duration::from_mins(1)).await;
    cluster.upload(&new).await.unwrap();
    assert_eq!([committed, abandoned, new].map(|layer| cluster.path(0, &layer).exists()), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn image_is_private_to_its_namespace_unless_shared() {
    let cluster = Cluster::start(&[0]).await;
    cluster.push(&["1"]).await.unwrap();
    for (namespaces, is_shared) in
        [(json!(["c"]), false), (json!(["b"]), true), (json!(["*"]), true), (json!([]), false)]
    {
        let sharing = json!({ "name": "app", "namespaces": namespaces }).to_string();
        cluster.call("PUT", "a", "/sharing", sharing).await.unwrap();
        assert_eq!(cluster.resolve("b", APP).await.is_some(), is_shared, "{namespaces}");
    }
    let blob = format!("/blobs/{}", digest("1"));
    assert_eq!(cluster.call("GET", "a", &blob, String::new()).await.unwrap(), json!(1));
    // A digest gives no access to another namespace, or to a new one of the same name.
    cluster.put(id::NAMESPACES, json!({ "metadata": { "name": "a", "uid": "new" } })).await;
    for namespace in ["b", "a"] {
        assert_fails(cluster.call("GET", namespace, &blob, String::new()).await, 404, "not found");
        assert_fails(cluster.call("POST", namespace, "", image("app", architecture(), &["1"])).await, 409, "layer");
    }
}

#[tokio::test(start_paused = true)]
async fn images_return_with_their_namespace_after_a_push_to_its_successor() {
    let cluster = Cluster::start(&[0]).await;
    let store = &cluster.nodes[0].store;
    let first = cluster.push(&["1"]).await.unwrap();
    // An older release stores the catalog under the name alone.
    let record = store.get(&store.keys(&super::record::scope(), "")[0].0).unwrap();
    let action = encode(&record.key.resource, &serde_json::from_slice(&record.value).unwrap()).unwrap().into_action();
    let old_key = ObjectKey { name: "a".into(), ..record.key.clone() };
    for (key, action) in [(record.key.clone(), shoal_store::OpAction::Delete), (old_key, action)] {
        store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
    }
    let mut pushed = vec![("a", first)];
    for uid in ["second", "third"] {
        cluster.put(id::NAMESPACES, json!({ "metadata": { "name": "a", "uid": uid } })).await;
        assert_eq!(cluster.resolve("a", APP).await, None);
        pushed.push((uid, cluster.push(&[uid]).await.unwrap()));
    }
    for (uid, response) in pushed {
        cluster.put(id::NAMESPACES, json!({ "metadata": { "name": "a", "uid": uid } })).await;
        assert_eq!(response["digest"], cluster.resolve("a", APP).await.unwrap().image.manifest.digest, "{uid}");
    }
}

#[tokio::test(start_paused = true)]
async fn worker_gets_only_the_blobs_of_its_pods() {
    let cluster = Cluster::start(&[0, 0, 0]).await;
    cluster.push(&["1"]).await.unwrap();
    cluster.push(&["2"]).await.unwrap();
    let worker = &cluster.nodes[2];
    let ResolvedImage { owner, image } = cluster.resolve("a", APP).await.unwrap();
    cluster.put_pod("b", "foreign", json!({})).await;
    cluster.put_pod("a", "mirror", json!({ "kubernetes.io/config.mirror": "x" })).await;
    assert_fails(worker.fetch(&owner, &image.blobs(), &image.nodes).await, 503, "no pod");
    cluster.put_pod("a", "own", json!({})).await;
    worker.fetch(&owner, &image.blobs(), &image.nodes).await.unwrap();
    assert_fails(worker.fetch(&owner, &[blob_of(b"1")], &image.nodes).await, 503, "no pod");
}

#[tokio::test(start_paused = true)]
async fn damaged_copy_is_replaced_from_another_node() {
    let cluster = Cluster::start(&[0, 0, 0]).await;
    cluster.push(&["1"]).await.unwrap();
    cluster.put_pod("a", "own", json!({})).await;
    let layer = [blob_of(b"1")];
    fs::write(cluster.path(0, "1"), "x").unwrap();
    cluster.nodes[2].fetch(&owner(), &layer, &[]).await.unwrap();

    fs::remove_file(cluster.path(0, "1")).unwrap();
    fs::write(cluster.path(1, "1"), "x").unwrap();
    cluster.nodes[0].fetch(&owner(), &layer, &["n2".to_owned(), "n3".to_owned()]).await.unwrap();
    assert_eq!(fs::read_to_string(cluster.path(0, "1")).unwrap(), "1");
    assert!(!cluster.path(1, "1").exists());
}

#[tokio::test(start_paused = true)]
async fn target_of_a_volume_move_gets_the_blobs_of_the_moving_pods() {
    let cluster = Cluster::start(&[0, 0, 0]).await;
    cluster.push(&["1"]).await.unwrap();
    for (namespace, target, phase, is_allowed) in [
        ("b", "n3", MovePhase::Copying, false),
        ("a", "n2", MovePhase::Copying, false),
        ("a", "n3", MovePhase::Failed, false),
        ("a", "n3", MovePhase::Copying, true),
    ] {
        let images = vec![MoveImage { name: APP.to_owned(), need: ImageNeed::Pull }];
        let record =
            MoveRecord { version: FORMAT_VERSION, target: target.into(), phase, images, ..MoveRecord::default() };
        let annotations = json!({ "local.shoal.dev/move": json!(record).to_string() });
        let metadata = json!({ "name": "v", "uid": "v", "annotations": annotations });
        let spec = json!({ "claimRef": { "namespace": namespace, "name": "data" } });
        cluster.put(id::PERSISTENT_VOLUMES, json!({ "metadata": metadata, "spec": spec })).await;
        let fetched = cluster.nodes[2].fetch(&owner(), &[blob_of(b"1")], &[]).await;
        assert_eq!(fetched.is_ok(), is_allowed, "{namespace} {target} {phase:?}: {fetched:?}");
    }
}
