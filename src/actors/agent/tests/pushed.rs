//! Pods with pushed images. The catalog is real; the transfer of blobs is simulated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::json;

use super::{Bench, key, pod};
use crate::agent::images::NodeImages;
use crate::agent::pushed::{PushedSource, runtime_name};
use shoal_model::Timestamp;
use shoal_procedure::image_catalog::{BlobRef, ImageCatalog, PushedImage, PushedReference, ResolvedImage};
use shoal_runtime::Error;
use shoal_runtime::images::Digest;
use shoal_runtime::images::archive::ImageParts;
use shoal_runtime::images::configuration::Configuration;

const APP: &str = "shoal.local/default/app:1";

#[derive(Default)]
struct Cluster {
    catalog: Mutex<ImageCatalog>,
    is_cut_off: AtomicBool,
}

#[async_trait]
impl PushedSource for Cluster {
    async fn look_up(&self, namespace: &str, reference: &str) -> Result<Option<ResolvedImage>, Error> {
        if self.is_cut_off.load(Ordering::SeqCst) {
            return Err(Error::System("no voter is reachable".to_owned()));
        }
        let catalog = self.catalog.lock();
        let image = catalog.resolve(namespace, &PushedReference::parse(reference).unwrap()).cloned();
        Ok(image.map(|image| ResolvedImage { owner: catalog.owner.clone(), image }))
    }

    async fn download(&self, resolved: &ResolvedImage) -> Result<ImageParts, Error> {
        Ok(empty_image(&runtime_name(resolved)))
    }

    async fn discard_damaged(&self, _: &ResolvedImage) -> bool {
        false
    }
}

impl Cluster {
    /// Moves the tag `app:1`, and returns the reference by digest.
    fn push(&self, content: &str) -> String {
        let blob = BlobRef { digest: Digest::of(content.as_bytes()).to_string(), size: 1 };
        let image = PushedImage {
            name: "app".to_owned(),
            tags: vec!["1".to_owned()],
            manifest: blob.clone(),
            config: blob,
            layers: Vec::new(),
            architecture: "amd64".to_owned(),
            pushed: Timestamp(0),
            untagged: None,
            nodes: Vec::new(),
        };
        let mut catalog = self.catalog.lock();
        catalog.insert(image.clone());
        image.reference(&catalog.owner.namespace, None)
    }
}

fn empty_image(name: &str) -> ImageParts {
    let configuration = Configuration::read(b"{}").unwrap();
    ImageParts { references: vec![name.to_owned()], config: b"{}".to_vec(), configuration, layers: Vec::new() }
}

async fn start(owner: &str) -> (Bench, Arc<Cluster>) {
    let bench = Bench::start().await;
    let cluster = Arc::new(Cluster::default());
    cluster.catalog.lock().owner.namespace.push_str(owner);
    bench.parts.puller.use_pushed(cluster.clone());
    (bench, cluster)
}

async fn run(bench: &Bench, name: &str, image: &str, policy: &str) {
    bench.api.put(key(name), pod(name, json!({ "image": image, "imagePullPolicy": policy }), json!({})));
    bench.pass(5).await;
}

async fn reboot(bench: &mut Bench) {
    bench.halt().await;
    bench.machine.reboot();
    NodeImages::new(bench.parts.image_services()).prune(false, false).await.unwrap();
    bench.boot().await;
    bench.pass(120).await;
}

fn image_id(bench: &Bench, name: &str) -> String {
    bench.pod(name).unwrap()["status"]["containerStatuses"][0]["imageID"].as_str().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn pushed_tag_is_resolved_at_each_start_and_falls_back_to_the_cache() {
    let (mut bench, cluster) = start("default").await;
    let first = cluster.push("first");
    run(&bench, "web", APP, "Never").await;
    let second = cluster.push("second");
    bench.pass(60).await;
    assert_eq!(image_id(&bench, "web"), first);
    for (restarts, is_cut_off) in [(1, false), (2, true), (3, false)] {
        cluster.is_cut_off.store(is_cut_off, Ordering::SeqCst);
        reboot(&mut bench).await;
        assert_eq!(bench.line("web"), format!("Running ready=True restarts={restarts} running"));
        assert_eq!(image_id(&bench, "web"), second);
        cluster.catalog.lock().untag("app", "1", Timestamp(0));
    }
    assert!(bench.parts.runtime.image(&first.replace("@sha256:", ":pushed-")).await.unwrap().is_none());
    run(&bench, "new", APP, "IfNotPresent").await;
    assert_eq!(bench.running(), 1, "a new pod does not get a removed tag");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn pod_waits_quietly_for_a_pushed_image_and_starts_soon_after_the_push() {
    let (mut bench, cluster) = start("default").await;
    run(&bench, "web", APP, "Always").await;
    run(&bench, "deleted", APP, "Always").await;
    bench.pass(400).await;
    let events = bench.api.events();
    assert_eq!(events.iter().filter(|event| event.contains("shoal image push SOURCE app:1 -n default")).count(), 4);
    bench.api.delete(&key("deleted"), 1);
    bench.pass(10).await;
    assert_eq!(bench.line("deleted"), "gone");
    cluster.push("first");
    bench.pass(5).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn pushed_image_replaces_an_imported_one_only_for_its_own_namespace() {
    for owner in ["default", "other"] {
        let (mut bench, cluster) = start(owner).await;
        let reference = format!("shoal.local/{owner}/app:1");
        bench.parts.runtime.import_parts(empty_image(&reference)).await.unwrap();
        run(&bench, "before", &reference, "Always").await;
        let pushed = cluster.push("first");
        cluster.catalog.lock().sharing.insert("app".to_owned(), vec!["*".to_owned()]);
        run(&bench, "after", &reference, "Always").await;
        assert_eq!(bench.running(), 2);
        assert_eq!(image_id(&bench, "after") == pushed, owner == "default");
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_pull_of_an_imported_image_names_the_pull_policy() {
    let mut bench = Bench::start().await;
    NodeImages::new(bench.parts.image_services()).import("missing.tar".as_ref()).await.unwrap();
    run(&bench, "web", "missing", "Always").await;
    assert!(bench.api.events().iter().any(|event| event.contains("set imagePullPolicy to IfNotPresent")));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn mirror_provides_an_image_unless_the_pods_own_namespace_pushed_it() {
    for owner in ["default", "other"] {
        let (mut bench, cluster) = start(owner).await;
        run(&bench, "unpushed", &format!("shoal.local/{owner}/mirrored"), "IfNotPresent").await;
        run(&bench, "never", &format!("shoal.local/{owner}/mirrored:2"), "Never").await;
        assert_eq!(bench.running(), 1);
        let pushed = cluster.push("first");
        cluster.catalog.lock().images[0].tags.push("mirrored".to_owned());
        cluster.catalog.lock().sharing.insert("app".to_owned(), vec!["*".to_owned()]);
        run(&bench, "both", &format!("shoal.local/{owner}/app:mirrored"), "IfNotPresent").await;
        assert_eq!(bench.running(), 2);
        assert_eq!(image_id(&bench, "both") == pushed, owner == "default");
        assert!(bench.parts.puller.pull(&pushed.replace("@sha256:", ":pushed-"), &[]).await.is_err());
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn pushed_image_is_prefetched_only_for_a_namespace_that_may_run_it() {
    let (mut bench, cluster) = start("default").await;
    let name = cluster.push("first").replace("@sha256:", ":pushed-");
    for (namespace, expected) in [("other", false), ("default", true)] {
        assert_eq!(bench.parts.puller.prefetch_pushed(namespace, APP).await.unwrap(), expected);
        assert_eq!(bench.parts.runtime.image(&name).await.unwrap().is_some(), expected);
    }
    bench.halt().await;
}
