//! The `restartPolicy` and `restartPolicyRules` of single containers.

use serde_json::{Value, json};

use super::{Bench, condition, key, merge, pod};

/// A container that exits with `code` after `seconds`.
fn exiting(name: &str, seconds: u64, code: i32, fields: Value) -> Value {
    let env = json!([
        { "name": "HOLLOW_EXIT_AFTER_MS", "value": (seconds * 1000).to_string() },
        { "name": "HOLLOW_EXIT_CODE", "value": code.to_string() },
        { "name": "HOLLOW_TERM_MS", "value": "never" },
    ]);
    let mut container = json!({ "name": name, "image": "app:1", "env": env });
    merge(&mut container, fields);
    container
}

/// Rules that match every failure.
fn on_failure(policy: &str, actions: &[&str]) -> Value {
    let rule = |action| json!({ "action": action, "exitCodes": { "operator": "NotIn", "values": [0] } });
    json!({ "restartPolicy": policy, "restartPolicyRules": actions.iter().map(rule).collect::<Vec<_>>() })
}

async fn start(policy: &str, init: &[Value], containers: &[Value]) -> Bench {
    let bench = Bench::start().await;
    let spec = json!({ "restartPolicy": policy, "initContainers": init, "containers": containers });
    bench.api.put(key("web"), pod("web", json!({}), spec));
    bench
}

/// The phase, and the restart count and state of each container.
fn summary(bench: &Bench) -> String {
    let status = bench.pod("web").unwrap()["status"].take();
    let lists = ["initContainerStatuses", "containerStatuses"].map(|list| status[list].as_array());
    let containers = lists.into_iter().flatten().flatten().map(|container| {
        let (kind, state) = container["state"].as_object().unwrap().iter().next().unwrap();
        format!(" {}:{}", container["restartCount"], state["reason"].as_str().unwrap_or(kind))
    });
    status["phase"].as_str().unwrap().to_owned() + &containers.collect::<String>()
}

#[tokio::test(start_paused = true)]
async fn restart_all_runs_init_containers_again_in_the_same_sandbox() {
    let rules = on_failure("Never", &["RestartAllContainers"]);
    // The kill of `victim` matches its own rule, which must not cause a second restart.
    let containers =
        [exiting("cause", 100, 42, rules.clone()), exiting("victim", 900, 0, rules), exiting("done", 1, 0, json!({}))];
    let bench = start("Never", &[exiting("init", 10, 0, json!({}))], &containers).await;
    let conditions = || {
        let pod = bench.pod("web").unwrap();
        ["AllContainersRestarting", "Initialized"].map(|name| condition(&pod, name)).join(" ")
    };
    bench.pass(105).await;
    assert_eq!(summary(&bench), "Running 0:Completed 0:running 0:running 0:Completed");
    assert_eq!(conditions(), "False True");
    let address = bench.pod("web").unwrap()["status"]["podIP"].take();

    bench.pass(10).await;
    assert_eq!(summary(&bench), format!("Pending 1:running{}", " 0:RestartingAllContainers".repeat(3)));
    assert_eq!(conditions(), "True True");

    bench.pass(60).await;
    assert_eq!(summary(&bench), "Running 1:Completed 1:running 1:running 1:Completed");
    assert_eq!(conditions(), "False True");
    assert_eq!(bench.pod("web").unwrap()["status"]["podIP"], address);
}

#[tokio::test(start_paused = true)]
async fn restart_all_survives_a_restart_of_the_node() {
    // The node stops before the exit, during the second run of the init container, or after the restart.
    for seconds in [98, 103, 130] {
        let sidecar = exiting("cause", 100, 42, on_failure("Always", &["RestartAllContainers"]));
        let init = [sidecar, exiting("init", 15, 0, json!({}))];
        let mut bench = start("Never", &init, &[exiting("main", 900, 0, json!({}))]).await;
        bench.pass(seconds).await;
        bench.halt().await;
        bench.pass(3).await;
        bench.boot().await;
        bench.pass(1).await;
        assert_eq!(bench.running(), 2, "after {seconds} s: {}", summary(&bench));
        bench.pass(30).await;
        assert_eq!(summary(&bench), "Running 1:running 1:Completed 1:running", "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn restart_all_does_not_follow_an_image_change_and_a_restart_of_the_node() {
    let changed = exiting("changed", 900, 0, on_failure("Never", &["RestartAllContainers"]));
    let mut bench = start("Never", &[], &[changed, exiting("done", 1, 0, json!({}))]).await;
    bench.pass(5).await;
    let mut pod = bench.pod("web").unwrap();
    pod["spec"]["containers"][0]["image"] = json!("app:2");
    bench.api.put(key("web"), pod);
    bench.pass(60).await;
    assert_eq!(summary(&bench), "Running 1:running 0:Completed");
    bench.halt().await;
    bench.boot().await;
    bench.pass(30).await;
    assert_eq!(summary(&bench), "Running 1:running 0:Completed");
}

#[tokio::test(start_paused = true)]
async fn restart_all_backs_off() {
    let bench = start("Never", &[], &[exiting("main", 1, 1, on_failure("Never", &["RestartAllContainers"]))]).await;
    bench.pass(60).await;
    assert_eq!(summary(&bench), "Running 3:CrashLoopBackOff");
}

#[tokio::test(start_paused = true)]
async fn restart_rule_that_matches_first_applies() {
    let first = exiting("first", 10, 1, on_failure("Never", &["Restart", "RestartAllContainers"]));
    let bench = start("Never", &[], &[first, exiting("second", 900, 0, json!({}))]).await;
    bench.pass(15).await;
    assert_eq!(summary(&bench), "Running 1:running 0:running");
}

#[tokio::test(start_paused = true)]
async fn restart_policy_of_an_init_container_overrides_that_of_its_pod() {
    for (policy, own, expected) in [
        ("Never", on_failure("OnFailure", &[]), "Pending 1:running 0:PodInitializing"),
        ("Never", on_failure("Never", &["Restart"]), "Pending 1:running 0:PodInitializing"),
        ("Never", on_failure("Never", &["RestartAllContainers"]), "Pending 1:running 0:PodInitializing"),
        ("Always", on_failure("Never", &[]), "Failed 0:Error 0:PodInitializing"),
    ] {
        let bench = start(policy, &[exiting("init", 10, 1, own.clone())], &[exiting("main", 900, 0, json!({}))]).await;
        bench.pass(15).await;
        assert_eq!(summary(&bench), expected, "{policy} {own}");
    }
}
