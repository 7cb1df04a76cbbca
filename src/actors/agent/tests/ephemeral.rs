//! Ephemeral containers, from the spec to the runtime and the status.

use serde_json::{Value, json};

use super::{Bench, key, merge, pod};

/// What `pods/ephemeralcontainers` stores.
fn add(bench: &Bench, name: &str, fields: Value) {
    let mut container = json!({ "name": name, "image": "shoal.local/toolbox:latest" });
    merge(&mut container, fields);
    let mut pod = bench.pod("web").unwrap();
    let mut all = pod["spec"]["ephemeralContainers"].as_array().cloned().unwrap_or_default();
    all.push(container);
    pod["spec"]["ephemeralContainers"] = all.into();
    pod["metadata"]["generation"] = json!(pod["metadata"]["generation"].as_i64().unwrap() + 1);
    bench.api.put(key("web"), pod);
}

fn exits(code: &str) -> Value {
    json!({ "env": [{ "name": "HOLLOW_EXIT_AFTER_MS", "value": "5000" }, { "name": "HOLLOW_EXIT_CODE", "value": code }] })
}

fn states(bench: &Bench) -> String {
    let print = |status: &Value| {
        assert_eq!((&status["ready"], &status["restartCount"]), (&json!(false), &json!(0)));
        let (kind, state) = status["state"].as_object().unwrap().iter().next().unwrap();
        format!("{}={}", status["name"].as_str().unwrap(), state["reason"].as_str().unwrap_or(kind))
    };
    let pod = bench.pod("web").unwrap();
    pod["status"]["ephemeralContainerStatuses"].as_array().unwrap().iter().map(print).collect::<Vec<_>>().join(" ")
}

async fn start(container: Value, spec: Value) -> Bench {
    let bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", container, spec));
    bench.pass(1).await;
    bench
}

#[tokio::test(start_paused = true)]
async fn ephemeral_containers_run_once_and_are_adopted() {
    let mut bench = start(json!({}), json!({})).await;
    add(&bench, "fails", exits("1"));
    add(&bench, "stays", json!({ "targetContainerName": "main" }));
    bench.pass(60).await;
    assert_eq!(states(&bench), "fails=Error stays=running");
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    let targets: Vec<_> = bench.machine.specs().into_iter().filter_map(|spec| spec.pid_target).collect();
    assert_eq!(targets.iter().map(ToString::to_string).collect::<Vec<_>>(), ["uid-web.main.0"]);

    let before = bench.machine.containers();
    bench.halt().await;
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(bench.machine.containers(), before);
    assert_eq!(states(&bench), "fails=Error stays=running");

    // As after a reboot.
    bench.halt().await;
    bench.parts.runtime.remove_sandbox("uid-web").await.unwrap();
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(states(&bench), "fails=Error stays=ContainerStatusUnknown");
    assert_eq!(bench.line("web"), "Running ready=True restarts=1 running");

    add(&bench, "last", json!({}));
    bench.pass(1).await;
    assert_eq!(bench.running(), 2);
    bench.api.delete(&key("web"), 30);
    bench.pass(2).await;
    assert_eq!((bench.line("web").as_str(), bench.running()), ("gone", 0));
}

#[tokio::test(start_paused = true)]
async fn ephemeral_containers_stop_when_the_pod_completes() {
    let bench = start(exits("0"), json!({ "restartPolicy": "Never" })).await;
    add(&bench, "stays", json!({}));
    bench.pass(1).await;
    assert_eq!(bench.running(), 2);
    bench.pass(10).await;
    assert_eq!((bench.line("web").as_str(), bench.running()), ("Succeeded ready=False restarts=0 exit 0", 0));
    add(&bench, "late", json!({}));
    bench.pass(10).await;
    assert!(states(&bench).ends_with("late=ContainerCreating") && bench.running() == 0);
}

#[tokio::test(start_paused = true)]
async fn ephemeral_containers_start_during_initialization() {
    let init = json!([{ "name": "init", "image": "shoal.local/toolbox:latest" }]);
    let bench = start(json!({}), json!({ "initContainers": init })).await;
    add(&bench, "beside", json!({ "targetContainerName": "init" }));
    add(&bench, "early", json!({ "targetContainerName": "main" }));
    bench.pass(1).await;
    assert_eq!(states(&bench), "beside=running early=CreateContainerConfigError");
    assert_eq!(bench.line("web"), "Pending ready=False restarts=0 PodInitializing");
}

#[tokio::test(start_paused = true)]
async fn ephemeral_container_with_a_missing_volume_delays_no_restart() {
    let bench = start(exits("1"), json!({ "volumes": [{ "name": "v", "configMap": { "name": "absent" } }] })).await;
    add(&bench, "waits", json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }));
    bench.pass(6).await;
    assert_eq!(states(&bench), "waits=ContainerCreating");
    assert_eq!(bench.line("web"), "Running ready=True restarts=1 running");
}
