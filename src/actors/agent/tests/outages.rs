//! The agent is stopped at any point, its runtime is away, its machine shuts down.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Bench, condition, key, pod};
use crate::agent::pod::PodMessage;
use crate::agent::{Message, orphans};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_runtime::hollow::{Hollow, MachineOptions};
use shoal_view::Stored as _;

fn env(name: &str, value: &str) -> Value {
    json!([{ "name": name, "value": value }])
}

/// A status without times.
fn timeless(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !name.ends_with("Time") && !name.ends_with("At"));
            fields.values_mut().for_each(timeless);
        }
        Value::Array(items) => items.iter_mut().for_each(timeless),
        _ => {}
    }
}

/// The status that a pod comes to where the agent is stopped so long after its creation, and again after its deletion.
async fn life(crash_after: Option<Duration>) -> Value {
    let step = (Duration::from_millis(10), Duration::from_millis(10));
    let options =
        MachineOptions { pull_latency: step, create_latency: step, start_latency: step, ..MachineOptions::default() };
    let mut bench = Bench::start_with(options).await;
    let settle = async |bench: &mut Bench| {
        if let Some(time) = crash_after {
            sleep(time).await;
            bench.halt().await;
            bench.boot().await;
        }
        bench.pass(20).await;
    };
    let first = json!({ "name": "first", "image": "i:1", "env": env("HOLLOW_EXIT_AFTER_MS", "20") });
    let sidecar =
        json!({ "name": "side", "image": "i:1", "restartPolicy": "Always", "env": env("HOLLOW_TERM_MS", "20") });
    let hook = json!({ "exec": { "command": ["true"] } });
    let main = json!({
        "env": env("HOLLOW_TERM_MS", "20"), "lifecycle": { "postStart": hook, "preStop": hook },
        "readinessProbe": { "tcpSocket": { "port": 80 } }, "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
    });
    let spec = json!({ "initContainers": [first, sidecar], "volumes": [{ "name": "v", "emptyDir": {} }] });
    bench.api.put(key("web"), pod("web", main, spec));
    settle(&mut bench).await;
    assert_eq!(
        (bench.line("web").as_str(), bench.running()),
        ("Running ready=True restarts=0 running", 2),
        "{crash_after:?}"
    );
    let mut status = bench.pod("web").unwrap()["status"].take();
    timeless(&mut status);
    bench.api.delete(&key("web"), 30);
    settle(&mut bench).await;
    assert_eq!(
        (bench.pod("web"), orphans::present(&bench.parts.orphan_services()).await.unwrap().len()),
        (None, 0),
        "{crash_after:?}"
    );
    bench.halt().await;
    status
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_point_leads_to_the_report_of_an_undisturbed_run() {
    let undisturbed = life(None).await;
    for ms in (0..150).step_by(2) {
        assert_eq!(life(Some(Duration::from_millis(ms))).await, undisturbed, "stopped after {ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_fails_while_the_runtime_is_away_fails_alone() {
    let mut bench = Bench::start().await;
    for name in ["a", "b"] {
        bench.api.put(key(name), pod(name, json!({}), json!({})));
    }
    bench.pass(1).await;
    let agent = bench.agent.as_ref().unwrap().0.clone();
    let supervised = async || ractor::call!(agent, Message::Supervised).unwrap();
    let (runtime, before) = (Hollow::new(Arc::clone(&bench.machine)), supervised().await);
    runtime.set_away(true);
    bench.api.put(key("odd"), pod("odd", json!({}), json!({ "nodeName": "other", "containers": 7 })));
    let unreadable = bench.parts.objects.get(&key("odd")).unwrap().object();
    assert!(before[0].1.cast(PodMessage::Changed(Arc::new(unreadable))).is_ok());
    bench.pass(60).await;
    assert_eq!((supervised().await.len(), bench.node_condition("Ready").as_str()), (1, "False"));
    runtime.set_away(false);
    bench.pass(600).await;
    assert_eq!(supervised().await[1].1.get_id(), before[1].1.get_id());
    assert_eq!(
        (bench.line("a").as_str(), bench.node_condition("Ready").as_str()),
        ("Running ready=True restarts=0 running", "True")
    );
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_shares_its_grace_between_priorities_and_rejects_new_pods() {
    let mut bench = Bench::start().await;
    for (name, priority, takes) in [("quick", 0, "0"), ("deaf", 1, "never"), ("last", 2, "never"), ("evicted", 2, "0")]
    {
        bench
            .api
            .put(key(name), pod(name, json!({ "env": env("HOLLOW_TERM_MS", takes) }), json!({ "priority": priority })));
    }
    bench.pass(1).await;
    let watch = async {
        bench.pass(1).await;
        bench.api.delete(&key("evicted"), 30);
        bench.pass(13).await;
        assert_eq!((bench.running(), bench.node_condition("Ready").as_str()), (3, "False"));
        bench.api.put(key("late"), pod("late", json!({}), json!({})));
        bench.pass(2).await;
        assert_eq!((bench.running(), bench.line("deaf").as_str()), (1, "Failed ready=False restarts=0 exit 137"));
    };
    tokio::join!(bench.parts.shutdown.end_pods(Duration::from_secs(30)), watch);
    assert_eq!((bench.running(), condition(&bench.pod("last").unwrap(), "DisruptionTarget")), (0, "True"));
    let reasons = ["quick", "last", "late"].map(|name| bench.pod(name).unwrap()["status"]["reason"].take());
    assert_eq!(reasons, ["Terminated", "Terminated", "NodeShutdown"]);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn other_objects_do_not_reset_the_back_off_of_a_missing_one() {
    let mut bench = Bench::start().await;
    let spec = json!({ "volumes": [{ "name": "v", "secret": { "secretName": "absent" } }] });
    bench.api.put(key("web"), pod("web", json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }), spec));
    for n in 0..8 {
        bench.api.put(
            ObjectKey::new(id::CONFIG_MAPS, "default", "busy"),
            json!({ "metadata": {}, "data": { "n": n.to_string() } }),
        );
        bench.pass(1).await;
    }
    // At once, and after 0.5, 1.5, 3.5 and 7.5 s.
    assert_eq!(bench.api.events().iter().filter(|event| event.contains("FailedMount")).count(), 5);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_that_hangs_fails_after_two_minutes_and_its_container_is_removed() {
    let mut bench = Bench::start().await;
    let hangs = json!({ "env": env("HOLLOW_START_MS", "600000") });
    bench.api.put(key("web"), pod("web", hangs, json!({ "restartPolicy": "Never" })));
    bench.pass(115).await;
    assert_eq!(bench.pod("web").unwrap()["status"]["phase"], "Pending");
    bench.pass(10).await;
    assert_eq!(bench.line("web"), "Failed ready=False restarts=0 exit 128");
    assert!(bench.pod("web").unwrap()["status"].to_string().contains("context deadline exceeded"));
    assert_eq!(bench.parts.runtime.containers().await.unwrap(), []);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn container_user_that_the_runtime_withholds_blocks_neither_start_nor_adoption() {
    let mut bench = Bench::start().await;
    Hollow::new(Arc::clone(&bench.machine)).hang_user_requests();
    bench.api.put(key("web"), pod("web", json!({ "env": env("HOLLOW_EXIT_AFTER_MS", "60000") }), json!({})));
    bench.pass(15).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    bench.halt().await;
    bench.boot().await;
    bench.pass(90).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=1 running");
    bench.halt().await;
}
