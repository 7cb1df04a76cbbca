//! Changes of a container's image in a running pod.

use serde_json::{Value, json};

use super::{Bench, key, pod};
use shoal_plan::pod::image_change::IMAGE_LABEL;

fn set_image(bench: &Bench, list: &str, image: &str) {
    let mut pod = bench.pod("web").unwrap();
    pod["spec"][list][0]["image"] = json!(image);
    pod["metadata"]["generation"] = json!(pod["metadata"]["generation"].as_i64().unwrap() + 1);
    bench.api.put(key("web"), pod);
}

/// The image and the restart count in the first status of `list`.
fn image(bench: &Bench, list: &str) -> String {
    let pod = bench.pod("web").unwrap();
    let status = &pod["status"][list][0];
    format!("{} {}", status["image"].as_str().unwrap(), status["restartCount"])
}

async fn start(container: Value, spec: Value) -> Bench {
    let bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", container, spec));
    bench.pass(5).await;
    bench
}

#[tokio::test(start_paused = true)]
async fn image_change_restarts_containers_and_sidecars_under_any_policy() {
    for policy in ["Always", "OnFailure", "Never"] {
        let sidecar = json!([{ "name": "side", "image": "side:1", "restartPolicy": "Always" }]);
        let bench = start(json!({}), json!({ "restartPolicy": policy, "initContainers": sidecar })).await;
        let first_id = bench.pod("web").unwrap()["status"]["containerStatuses"][0]["imageID"].clone();
        set_image(&bench, "containers", "app:2");
        bench.pass(5).await;
        assert_eq!(bench.line("web"), "Running ready=True restarts=1 running", "{policy}");
        assert_ne!(bench.pod("web").unwrap()["status"]["containerStatuses"][0]["imageID"], first_id);
        assert_eq!(image(&bench, "initContainerStatuses"), "side:1 0");
        set_image(&bench, "initContainers", "side:2");
        bench.pass(600).await;
        assert_eq!(
            [image(&bench, "containerStatuses"), image(&bench, "initContainerStatuses")],
            ["app:2 1", "side:2 1"]
        );
        let killing = "web Killing: Container main definition changed, will be restarted".to_owned();
        assert!(bench.api.events().contains(&killing));
    }
}

#[tokio::test(start_paused = true)]
async fn image_change_leaves_the_pod_ready_for_a_second() {
    let bench = start(json!({}), json!({})).await;
    set_image(&bench, "containers", "app:2");
    tokio::time::sleep(std::time::Duration::from_millis(900)).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    bench.pass(2).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=1 running");
}

#[tokio::test(start_paused = true)]
async fn image_change_survives_a_restart_of_the_node() {
    let slow = json!({ "image": "app:1", "env": [{ "name": "HOLLOW_TERM_MS", "value": "5000" }] });
    let mut bench = start(slow, json!({ "restartPolicy": "Never" })).await;
    set_image(&bench, "containers", "app:2");
    bench.pass(2).await;
    assert_eq!(image(&bench, "containerStatuses"), "app:1 0", "the status names the image that runs");
    bench.halt().await;
    bench.pass(10).await;
    assert_eq!(bench.running(), 0);
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(image(&bench, "containerStatuses"), "app:2 1");

    bench.halt().await;
    set_image(&bench, "containers", "app:3");
    bench.boot().await;
    bench.pass(10).await;
    assert_eq!(image(&bench, "containerStatuses"), "app:3 2");
    assert_eq!(bench.line("web"), "Running ready=True restarts=2 running");
}

#[tokio::test(start_paused = true)]
async fn image_change_ends_the_back_off_of_the_previous_image() {
    let bench = start(json!({ "image": "absent:1", "imagePullPolicy": "Never" }), json!({})).await;
    bench.pass(700).await;
    assert_eq!(bench.line("web"), "Pending ready=False restarts=0 ErrImageNeverPull");
    bench.parts.runtime.pull("app:1", None).await.unwrap();
    set_image(&bench, "containers", "app:1");
    bench.pass(1).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
}

/// Stops the node, and replaces its container with one that an earlier release would have created.
async fn halt_without_label(bench: &mut Bench) {
    bench.halt().await;
    let mut spec = bench.machine.specs().pop().unwrap();
    assert_eq!(spec.labels.remove(IMAGE_LABEL).as_deref(), Some("app:1"));
    let runtime = bench.parts.runtime.clone();
    runtime.remove(&spec.id).await.unwrap();
    runtime.create(&spec).await.unwrap();
    runtime.start(&spec.id).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn image_change_of_an_earlier_release_survives_a_restart_of_the_node() {
    // The node stops while the container terminates, or while the new image is missing.
    for seconds in [2, 20] {
        let env = json!([{ "name": "HOLLOW_TERM_MS", "value": "5000" }]);
        let mut bench = Bench::start().await;
        bench.parts.runtime.pull("app:1", None).await.unwrap();
        let container = json!({ "image": "app:1", "imagePullPolicy": "Never", "env": env });
        bench.api.put(key("web"), pod("web", container, json!({ "restartPolicy": "Never" })));
        bench.pass(5).await;
        halt_without_label(&mut bench).await;
        bench.boot().await;
        bench.pass(5).await;
        set_image(&bench, "containers", "app:2");
        bench.pass(seconds).await;
        bench.halt().await;
        bench.pass(10).await;
        assert_eq!(bench.running(), 0);
        bench.parts.runtime.pull("app:2", None).await.unwrap();
        bench.boot().await;
        bench.pass(5).await;
        assert_eq!(bench.line("web"), "Running ready=True restarts=1 running", "after {seconds} s");
        assert_eq!(image(&bench, "containerStatuses"), "app:2 1");
    }
}

#[tokio::test(start_paused = true)]
async fn image_change_before_an_upgrade_restarts_no_adopted_container() {
    let mut bench = start(json!({ "image": "app:1" }), json!({})).await;
    halt_without_label(&mut bench).await;
    set_image(&bench, "containers", "app:2");
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    set_image(&bench, "containers", "app:3");
    bench.pass(5).await;
    assert_eq!(image(&bench, "containerStatuses"), "app:3 1");
}
