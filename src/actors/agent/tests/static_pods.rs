//! Static pods and their mirror pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};

use super::{Bench, key, pod, stale_state};
use crate::executor::Executor;
use shoal_kube::status::Status;
use shoal_model::Revision;
use shoal_plan::Command;
use shoal_plan::pod::static_pod::set::{FileState, StaticPodSet};
use shoal_plan::pod::static_pod::{MIRROR, manifest};

/// An API that never responds.
struct Unreachable;

#[async_trait]
impl Executor for Unreachable {
    async fn execute(&self, _: &str, _: u64, _: Command) -> Result<Option<Revision>, Status> {
        std::future::pending().await
    }
}

/// Gives the node a directory with the pod `web` of this image, or an empty one. The pod needs 5 s to stop.
fn list(bench: &Bench, image: Option<&str>, second: u64) {
    let file = |image| {
        let container =
            json!({ "name": "main", "image": image, "env": [{ "name": "HOLLOW_TERM_MS", "value": "5000" }] });
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": { "containers": [container] },
        });
        let (pod, _) = manifest::parse("web.json", pod.to_string().as_bytes(), "n1").unwrap();
        ("web.json".to_owned(), FileState::Valid(Arc::new(pod)))
    };
    let listing: BTreeMap<_, _> = image.map(file).into_iter().collect();
    bench.parts.static_pods.load(StaticPodSet::default());
    bench.parts.static_pods.update(|set| {
        set.observe(&listing, Duration::from_secs(second));
        set.advance(bench.parts.clock.now())
    });
}

fn mirror(bench: &Bench) -> Value {
    bench.pod("web-n1").unwrap()
}

const READY: &str = "Running ready=True restarts=0 running";

#[tokio::test(start_paused = true)]
async fn static_pod_whose_file_was_deleted_during_a_restart_is_removed_without_a_quorum() {
    let mut bench = Bench::start().await;
    list(&bench, Some("app:1"), 0);
    bench.pass(5).await;
    assert_eq!(bench.running(), 1);
    bench.halt().await;
    bench.api.cut_off.store(true, Ordering::SeqCst);
    bench.parts.static_pods = Arc::default();
    list(&bench, None, 0);
    bench.parts.static_pods.set_complete();
    bench.boot().await;
    bench.pass(10).await;
    assert_eq!(bench.machine.containers().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn static_pod_runs_without_the_api_and_gets_its_mirror_later() {
    let mut bench = Bench::start().await;
    bench.halt().await;
    bench.api.cut_off.store(true, Ordering::SeqCst);
    bench.parts.state_guard = stale_state::guard(&bench.api);
    bench.parts.executor = Arc::new(Unreachable);
    bench.boot().await;
    list(&bench, Some("app:1"), 0);
    bench.pass(5).await;
    assert_eq!((bench.running(), bench.line("web-n1").as_str()), (1, "gone"));

    let before = bench.machine.containers();
    bench.halt().await;
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.parts.executor = bench.api.clone();
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(bench.line("web-n1"), READY);
    let metadata = &mirror(&bench)["metadata"];
    assert_eq!(metadata["annotations"][MIRROR], before[0].id.pod_uid);
    assert_eq!(metadata["ownerReferences"][0]["uid"], "uid-of-n1");
    assert!(bench.api.events().contains(&"web-n1 Started: Container started".to_owned()));
    let revision = bench.api.revision();
    bench.pass(600).await;
    assert_eq!(bench.api.revision(), revision, "an idle static pod is not written");
    assert_eq!(bench.machine.containers(), before);
}

#[tokio::test(start_paused = true)]
async fn static_pod_is_unaffected_by_changes_of_its_mirror() {
    let bench = Bench::start().await;
    list(&bench, Some("app:1"), 0);
    bench.pass(5).await;
    let before = bench.machine.containers();
    let changes: [fn(&Bench); 3] = [
        |bench| bench.api.delete(&key("web-n1"), 30),
        |bench| bench.api.forget(&key("web-n1")),
        |bench| {
            let mut failed = mirror(bench);
            failed["status"]["phase"] = json!("Failed");
            bench.api.put(key("web-n1"), failed);
        },
    ];
    for change in changes {
        change(&bench);
        bench.pass(2).await;
        assert_eq!(bench.line("web-n1"), READY);
        assert!(mirror(&bench)["metadata"]["deletionTimestamp"].is_null());
    }
    // A regular pod of the same name is neither deleted nor confused with the static pod.
    bench.api.put(key("web-n1"), pod("web-n1", json!({}), json!({})));
    bench.pass(60).await;
    assert_eq!((bench.running(), &mirror(&bench)["metadata"]["uid"]), (2, &json!("uid-web-n1")));
    bench.api.delete(&key("web-n1"), 30);
    bench.pass(60).await;
    assert_eq!(bench.line("web-n1"), READY);
    assert_eq!(bench.machine.containers(), before);
}

#[tokio::test(start_paused = true)]
async fn static_pod_follows_its_file_one_version_at_a_time() {
    let bench = Bench::start().await;
    list(&bench, Some("app:1"), 0);
    bench.pass(5).await;
    for image in ["app:2", "app:1"] {
        list(&bench, Some(image), 0);
        bench.pass(1).await;
        assert_eq!(bench.machine.containers().len(), 1);
    }
    bench.pass(10).await;
    assert_eq!((bench.running(), bench.line("web-n1").as_str()), (1, READY));
    list(&bench, Some("app:3"), 0);
    bench.pass(10).await;
    assert_eq!(mirror(&bench)["status"]["containerStatuses"][0]["image"], "app:3");
    list(&bench, None, 1);
    list(&bench, None, 11);
    bench.pass(10).await;
    assert_eq!((bench.machine.containers().len(), bench.line("web-n1").as_str()), (0, "gone"));
}

#[tokio::test(start_paused = true)]
async fn static_pod_mirror_without_a_file_is_deleted_and_never_run() {
    let bench = Bench::start().await;
    let mut orphan = pod("orphan", json!({}), json!({}));
    orphan["metadata"]["annotations"] = json!({ MIRROR: "x" });
    bench.api.put(key("orphan"), orphan);
    bench.pass(60).await;
    assert_eq!((bench.running(), bench.pod("orphan").is_some()), (0, true), "the directory is not read yet");
    list(&bench, None, 0);
    bench.pass(1).await;
    assert_eq!(bench.line("orphan"), "gone");
}

#[tokio::test(start_paused = true)]
async fn static_pod_annotation_stops_no_pod_that_an_earlier_release_ran() {
    let mut bench = Bench::start().await;
    bench.api.put(key("imported"), pod("imported", json!({}), json!({})));
    bench.pass(5).await;
    bench.halt().await;
    let mut imported = bench.pod("imported").unwrap();
    imported["metadata"]["annotations"] = json!({ MIRROR: "0123456789abcdef0123456789abcdef" });
    bench.api.put(key("imported"), imported);
    bench.boot().await;
    list(&bench, None, 0);
    bench.pass(600).await;
    assert_eq!((bench.running(), bench.line("imported").as_str()), (1, READY));
}
