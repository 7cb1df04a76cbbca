//! In-place resize, from a changed spec to the runtime and the status.

use serde_json::{Value, json};

use super::{Bench, key, pod};

fn resources(cpu: &str, memory: &str) -> Value {
    json!({ "requests": { "cpu": cpu }, "limits": { "memory": memory } })
}

/// What `pods/resize` stores.
fn resize(bench: &Bench, name: &str, cpu: &str, memory: &str) {
    let mut pod = bench.pod(name).unwrap();
    pod["spec"]["containers"][0]["resources"] = resources(cpu, memory);
    pod["metadata"]["generation"] = json!(pod["metadata"]["generation"].as_i64().unwrap() + 1);
    bench.api.put(key(name), pod);
}

/// The allocated CPU, the resources in the status, those of the newest container in the runtime, the restart count, and the
/// resize conditions.
fn state(bench: &Bench, name: &str) -> String {
    let pod = bench.pod(name).unwrap();
    assert_eq!(pod["status"]["observedGeneration"], pod["metadata"]["generation"]);
    let status = &pod["status"]["containerStatuses"][0];
    let real = bench.machine.specs().into_iter().rfind(|spec| spec.sandbox.name == name).unwrap().resources;
    let mut words = vec![
        format!("allocated={}", status["allocatedResources"]["cpu"]),
        format!("status={}/{}", status["resources"]["requests"]["cpu"], status["resources"]["limits"]["memory"]),
        format!("runtime={}m/{}Mi", real.cpu_request_millis, real.memory_limit_bytes >> 20),
        format!("restarts={}", status["restartCount"]),
    ];
    let conditions = pod["status"]["conditions"].as_array().unwrap().iter();
    let conditions = conditions.filter(|one| one["type"].as_str().unwrap().starts_with("PodResize"));
    words.extend(conditions.map(|one| format!("{}:{}", one["type"], one["reason"])));
    words.join(" ").replace('"', "")
}

fn events(bench: &Bench) -> Vec<String> {
    let all = bench.api.events().into_iter().filter(|event| event.contains(" Resize"));
    all.map(|event| event.split(':').next().unwrap().to_owned()).collect()
}

async fn start(pods: &[(&str, &str, Value)]) -> Bench {
    let bench = Bench::start().await;
    for (name, cpu, container) in pods {
        let mut container = container.clone();
        container["resources"] = resources(cpu, "64Mi");
        bench.api.put(key(name), pod(name, container, json!({ "restartPolicy": "OnFailure" })));
    }
    bench.pass(2).await;
    bench
}

async fn restart(bench: &mut Bench) {
    bench.halt().await;
    bench.boot().await;
}

#[tokio::test(start_paused = true)]
async fn resize_applies_in_place_and_survives_restarts() {
    let mut bench = start(&[("a", "100m", json!({}))]).await;
    let before = bench.api.status_writes("a");
    restart(&mut bench).await;
    let writes_of_restart = bench.api.status_writes("a") - before;
    resize(&bench, "a", "200m", "32Mi");
    bench.pass(1).await;
    assert_eq!(state(&bench, "a"), "allocated=200m status=200m/32Mi runtime=200m/32Mi restarts=0");
    let writes = bench.api.status_writes("a");
    restart(&mut bench).await;
    assert_eq!(bench.api.status_writes("a") - writes, writes_of_restart, "verifying the cgroups writes nothing");
    assert_eq!(events(&bench), ["a ResizeStarted", "a ResizeCompleted"]);

    bench.halt().await;
    resize(&bench, "a", "300m", "32Mi");
    bench.boot().await;
    assert_eq!(state(&bench, "a"), "allocated=300m status=300m/32Mi runtime=300m/32Mi restarts=0");
    bench.machine.kill(&bench.machine.specs()[0].id);
    bench.pass(1).await;
    assert_eq!(state(&bench, "a"), "allocated=300m status=300m/32Mi runtime=300m/32Mi restarts=1");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn resize_is_deferred_until_another_pod_frees_resources() {
    let mut bench = start(&[("a", "100m", json!({})), ("z", "1500m", json!({}))]).await;
    resize(&bench, "a", "3", "64Mi");
    bench.pass(1).await;
    assert_eq!(
        state(&bench, "a"),
        "allocated=100m status=100m/64Mi runtime=100m/64Mi restarts=0 PodResizePending:Infeasible"
    );
    resize(&bench, "a", "1", "64Mi");
    bench.pass(1).await;
    restart(&mut bench).await;
    bench.machine.kill(&bench.machine.specs()[0].id);
    bench.pass(1).await;
    assert_eq!(
        state(&bench, "a"),
        "allocated=100m status=100m/64Mi runtime=100m/64Mi restarts=1 PodResizePending:Deferred"
    );

    // A deferred resize does not keep a new pod off the node.
    bench.api.put(key("b"), pod("b", json!({ "resources": resources("100m", "64Mi") }), json!({})));
    resize(&bench, "z", "1500m", "65Mi");
    bench.pass(1).await;
    assert_eq!(bench.line("b"), "Running ready=True restarts=0 running");
    resize(&bench, "z", "500m", "65Mi");
    bench.pass(1).await;
    assert_eq!(state(&bench, "a"), "allocated=1 status=1/64Mi runtime=1000m/64Mi restarts=1");
    let own: Vec<String> = events(&bench).into_iter().filter(|event| event.starts_with("a ")).collect();
    assert_eq!(own, ["a ResizeInfeasible", "a ResizeDeferred", "a ResizeStarted", "a ResizeCompleted"]);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn resize_keeps_a_memory_limit_above_the_usage() {
    let uses = json!({ "env": [{ "name": "HOLLOW_MEMORY", "value": (40 << 20).to_string() }] });
    let mut bench = start(&[("a", "100m", uses)]).await;
    resize(&bench, "a", "200m", "32Mi");
    for _ in 0..2 {
        bench.pass(60).await;
        assert_eq!(
            state(&bench, "a"),
            "allocated=200m status=100m/64Mi runtime=100m/64Mi restarts=0 PodResizeInProgress:Error"
        );
        restart(&mut bench).await;
    }
    resize(&bench, "a", "200m", "48Mi");
    bench.pass(1).await;
    assert_eq!(state(&bench, "a"), "allocated=200m status=200m/48Mi runtime=200m/48Mi restarts=0");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn resize_restarts_a_container_once_if_its_policy_requires_it() {
    let container = json!({
        "resizePolicy": [{ "resourceName": "memory", "restartPolicy": "RestartContainer" }],
        "restartPolicy": "Never",
        "env": [{ "name": "HOLLOW_TERM_MS", "value": "1500" }],
    });
    let mut bench = start(&[("a", "100m", container)]).await;
    resize(&bench, "a", "200m", "64Mi");
    bench.pass(1).await;
    assert_eq!(state(&bench, "a"), "allocated=200m status=200m/64Mi runtime=200m/64Mi restarts=0");
    resize(&bench, "a", "200m", "32Mi");
    bench.pass(3).await;
    assert_eq!(state(&bench, "a"), "allocated=200m status=200m/32Mi runtime=200m/32Mi restarts=1");

    // The container exits while the node process is down.
    resize(&bench, "a", "200m", "16Mi");
    bench.pass(1).await;
    restart(&mut bench).await;
    assert_eq!(state(&bench, "a"), "allocated=200m status=200m/16Mi runtime=200m/16Mi restarts=2");
    assert_eq!(bench.line("a"), "Running ready=True restarts=2 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn resize_status_has_empty_resources_for_a_best_effort_container() {
    let mut bench = Bench::start().await;
    bench.api.put(key("a"), pod("a", json!({}), json!({})));
    bench.pass(2).await;
    assert_eq!(bench.pod("a").unwrap()["status"]["containerStatuses"][0]["resources"], json!({}));
    bench.halt().await;
}
