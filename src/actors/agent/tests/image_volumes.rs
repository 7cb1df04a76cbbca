//! Image volumes: pulls, back-off, garbage collection and restarts of the node.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Bench, key, pod};
use shoal_runtime::hollow::MachineOptions;
use shoal_runtime::volume::{DiskSpace, Volumes as _};

/// A pod whose first container mounts the image, and whose second does not.
fn put(bench: &Bench, name: &str, reference: &str, policy: &str) {
    let image = "shoal.local/toolbox:latest";
    let mounts = json!([{ "name": "v", "mountPath": "/v", "subPath": "./a/b" }]);
    let containers =
        json!([{ "name": "main", "image": image, "volumeMounts": mounts }, { "name": "b", "image": image }]);
    let volumes: Value = [("v", reference), ("unused", "missing-unused")]
        .iter()
        .map(|(name, reference)| json!({ "name": name, "image": { "reference": reference, "pullPolicy": policy } }))
        .collect();
    bench.api.put(key(name), pod(name, json!({}), json!({ "containers": containers, "volumes": volumes })));
}

fn count(bench: &Bench, text: &str) -> usize {
    bench.api.events().iter().filter(|event| event.contains(text)).count()
}

#[tokio::test(start_paused = true)]
async fn image_volume_failures_back_off_and_delay_only_the_containers_that_mount_it() {
    let mut bench = Bench::start().await;
    let pods = [("a", "missing", "Always"), ("never", "absent", "Never"), ("bad", "A B", "IfNotPresent")];
    pods.iter().for_each(|(name, reference, policy)| put(&bench, name, reference, policy));
    bench.pass(2).await;
    assert_eq!(bench.line("a"), "Pending ready=False restarts=0 ErrImagePull");
    bench.pass(4).await;
    let reasons = pods.map(|(name, ..)| bench.line(name).replace("Pending ready=False restarts=0 ", ""));
    assert_eq!(reasons, ["ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"]);
    assert_eq!(bench.running(), 3);
    bench.pass(60).await;
    assert_eq!(count(&bench, "Pulling image \"missing\""), 3, "at 0, 10 and 30 seconds");
    assert_eq!(count(&bench, "Back-off pulling image \"missing\""), 3);
    assert_eq!(count(&bench, "missing-unused"), 0);

    bench.parts.runtime.pull("absent", None).await.unwrap();
    bench.pass(60).await;
    assert_eq!(bench.line("never"), "Running ready=True restarts=0 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn image_volume_is_pulled_once_and_is_not_collected_while_its_pod_exists() {
    let mut bench = Bench::start().await;
    put(&bench, "a", "data", "Always");
    bench.pass(1).await;
    bench.halt().await;
    bench.boot().await;
    let main = |bench: &Bench| bench.machine.specs().into_iter().rfind(|spec| spec.id.container == "main").unwrap();
    bench.machine.kill(&main(&bench).id);
    bench.parts.runtime.pull("other", None).await.unwrap();
    // Low enough for garbage collection, but not for eviction.
    bench.volumes.set_disk(DiskSpace { bytes: 100, free_bytes: 10, ..DiskSpace::default() });
    bench.pass(600).await;
    assert_eq!(bench.line("a"), "Running ready=True restarts=1 running");
    assert_eq!(count(&bench, "Pulling image \"data\""), 1);
    assert!(bench.parts.runtime.image("other").await.unwrap().is_none());
    let image = bench.parts.runtime.image("data").await.unwrap().unwrap();
    let mount = main(&bench).mounts.into_iter().find(|mount| mount.image.is_some()).unwrap();
    let source = mount.image.unwrap();
    assert_eq!((source.image_id, source.sub_path.to_str(), mount.read_only), (image.id, Some("a/b"), true));

    bench.api.delete(&key("a"), 1);
    bench.pass(600).await;
    assert!(bench.parts.runtime.image("data").await.unwrap().is_none());
    assert!(bench.volumes.present().await.unwrap().is_empty());
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn image_volume_pull_does_not_delay_the_pods_deletion() {
    let hour = Duration::from_hours(1);
    let mut bench = Bench::start_with(MachineOptions { pull_latency: (hour, hour), ..MachineOptions::default() }).await;
    put(&bench, "a", "data", "Always");
    bench.pass(1).await;
    assert_eq!(bench.line("a"), "Pending ready=False restarts=0 ContainerCreating");
    bench.api.delete(&key("a"), 1);
    bench.pass(10).await;
    assert_eq!(bench.line("a"), "gone");
    bench.halt().await;
}
