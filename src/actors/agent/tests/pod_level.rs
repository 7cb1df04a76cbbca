//! Pod-level resources and huge pages, from the spec to the runtime and the status.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{Bench, key, pod, settings};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_runtime::volume::{VolumeKind, Volumes as _};

fn resources(cpu: &str, memory: &str) -> Value {
    json!({ "requests": { "cpu": cpu }, "limits": { "memory": memory } })
}

/// What `pods/resize` stores.
fn resize(bench: &Bench, cpu: &str, memory: &str) {
    let mut pod = bench.pod("a").unwrap();
    pod["spec"]["resources"] = resources(cpu, memory);
    pod["metadata"]["generation"] = json!(pod["metadata"]["generation"].as_i64().unwrap() + 1);
    bench.api.put(key("a"), pod);
}

/// The allocated CPU, the memory limit in the status, that of the newest container, its restarts, and the resize conditions.
fn state(bench: &Bench) -> String {
    let status = bench.pod("a").unwrap()["status"].take();
    let runtime = bench.machine.specs().pop().unwrap().resources.memory_limit_bytes >> 20;
    let mut words = vec![
        format!("allocated={}", status["allocatedResources"]["cpu"]),
        format!("status={} runtime={runtime}Mi", status["resources"]["limits"]["memory"]),
        format!("restarts={}", status["containerStatuses"][0]["restartCount"]),
    ];
    let conditions = status["conditions"].as_array().unwrap().iter();
    let conditions = conditions.filter(|one| one["type"].as_str().unwrap().starts_with("PodResize"));
    words.extend(conditions.map(|one| one["reason"].to_string()));
    words.join(" ").replace('"', "")
}

async fn start(container: Value) -> Bench {
    let bench = Bench::start().await;
    bench.api.put(key("a"), pod("a", container, json!({ "resources": resources("100m", "64Mi") })));
    bench.pass(2).await;
    bench
}

#[tokio::test(start_paused = true)]
async fn pod_level_resize_is_granted_or_refused_across_restarts() {
    let mut bench = start(json!({})).await;
    assert_eq!(state(&bench), "allocated=100m status=64Mi runtime=64Mi restarts=0");
    resize(&bench, "200m", "32Mi");
    bench.pass(1).await;
    assert_eq!(state(&bench), "allocated=200m status=32Mi runtime=32Mi restarts=0");

    resize(&bench, "3", "48Mi");
    bench.pass(1).await;
    bench.halt().await;
    bench.boot().await;
    bench.machine.kill(&bench.machine.specs()[0].id);
    bench.pass(1).await;
    assert_eq!(state(&bench), "allocated=200m status=32Mi runtime=32Mi restarts=1 Infeasible");

    bench.halt().await;
    resize(&bench, "1", "96Mi");
    bench.boot().await;
    assert_eq!(state(&bench), "allocated=1 status=96Mi runtime=96Mi restarts=1");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn pod_level_resize_restarts_a_container_only_for_an_inherited_limit() {
    let policy = ["cpu", "memory"].map(|name| json!({ "resourceName": name, "restartPolicy": "RestartContainer" }));
    let mut bench = start(json!({ "resizePolicy": policy })).await;
    resize(&bench, "200m", "64Mi");
    bench.pass(60).await;
    assert_eq!(state(&bench), "allocated=200m status=64Mi runtime=64Mi restarts=0");
    resize(&bench, "200m", "32Mi");
    bench.pass(60).await;
    assert_eq!(state(&bench), "allocated=200m status=32Mi runtime=32Mi restarts=1");
    bench.halt().await;
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(state(&bench), "allocated=200m status=32Mi runtime=32Mi restarts=1");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn pod_level_resources_are_not_applied_to_a_pod_that_started_without_them() {
    // An earlier release runs the pod as if it had no `spec.resources`.
    let mut bench = Bench::start().await;
    bench.api.put(key("a"), pod("a", json!({}), json!({})));
    bench.pass(2).await;
    bench.halt().await;
    resize(&bench, "100m", "1Mi");
    for _ in 0..2 {
        bench.boot().await;
        bench.machine.kill(&bench.machine.specs().pop().unwrap().id);
        bench.pass(30).await;
        bench.halt().await;
    }
    assert_eq!(state(&bench), "allocated=null status=null runtime=0Mi restarts=2");
    assert_eq!(bench.machine.specs().pop().unwrap().sandbox.cgroup, "besteffort/poduid-a");
    assert!(bench.api.events().iter().any(|event| event.contains("PodResourcesNotEnforced")));
}

#[tokio::test(start_paused = true)]
async fn pod_level_resources_stay_enforced_if_the_node_restarts_before_its_first_status() {
    let mut bench = start(json!({})).await;
    bench.halt().await;
    let mut stored = bench.pod("a").unwrap();
    stored["status"] = json!({ "phase": "Pending" });
    bench.api.put(key("a"), stored);
    assert!(!bench.volumes.read("uid-a", "pod-resources", 1).await.unwrap().is_empty());
    bench.boot().await;
    assert_eq!(state(&bench), "allocated=100m status=64Mi runtime=64Mi restarts=0");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn huge_pages_are_taken_from_allocatable_memory_and_admitted_by_size() {
    let mut bench = Bench::start().await;
    let node = |bench: &Bench| bench.api.value(&ObjectKey::new(id::NODES, "", "n1")).unwrap()["status"].take();
    assert_eq!(node(&bench)["allocatable"]["memory"], "3996Mi");
    bench.halt().await;
    let mut settings = settings();
    settings.machine.huge_pages = [(2 << 20, 6 << 20), (1 << 30, 0)].into();
    bench.parts.node = Arc::new(settings);
    bench.boot().await;
    for list in ["capacity", "allocatable"] {
        assert_eq!([&node(&bench)[list]["hugepages-2Mi"], &node(&bench)[list]["hugepages-1Gi"]], ["6Mi", "0"]);
    }
    assert_eq!(node(&bench)["allocatable"]["memory"], "3990Mi");

    let limits = json!({ "memory": "1Mi", "hugepages-2Mi": "4Mi" });
    let container = json!({ "resources": { "limits": limits }, "volumeMounts": [{ "name": "v", "mountPath": "/v" }] });
    let spec = json!({ "volumes": [{ "name": "v", "emptyDir": { "medium": "HugePages", "sizeLimit": "2Mi" } }] });
    for name in ["a", "b"] {
        bench.api.put(key(name), pod(name, container.clone(), spec.clone()));
        bench.pass(1).await;
    }
    assert_eq!(bench.machine.specs()[0].huge_pages, [(2 << 20, 4 << 20)].into());
    assert_eq!(bench.volumes.volume("uid-a", "v"), Some(VolumeKind::HugePages { sizes: Ok((2 << 20, 2 << 20)) }));
    assert_eq!(bench.pod("b").unwrap()["status"]["reason"], "OutOfhugepages-2Mi");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn downward_api_defaults_limits_to_the_allocatable_resources() {
    let bench = Bench::start().await;
    let names = ["limits.cpu", "limits.memory", "limits.ephemeral-storage"];
    let env = names.map(|name| json!({ "name": name, "valueFrom": { "resourceFieldRef": { "resource": name } } }));
    bench.api.put(key("web"), pod("web", json!({ "env": env }), json!({})));
    bench.pass(5).await;
    let env = bench.machine.specs().pop().unwrap().env;
    let value = |name| env.iter().find(|(key, _)| key == name).unwrap().1.parse::<u64>().unwrap();
    assert_eq!(names.map(value), [2, (4 << 30) - (100 << 20), 64 << 30]);
}
