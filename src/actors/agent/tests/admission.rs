//! Pods that name their node and do not fit on it.

use std::sync::atomic::Ordering;

use serde_json::json;

use super::{Bench, key, pod};

#[tokio::test(start_paused = true)]
async fn a_pod_that_does_not_fit_fails_and_one_that_runs_stays_over_a_restart() {
    let mut bench = Bench::start().await;
    bench.pass(1).await;
    let (cpu, port) = (json!({ "requests": { "cpu": "1500m" } }), json!([{ "containerPort": 80, "hostPort": 80 }]));
    bench.api.put(key("z"), pod("z", json!({ "resources": cpu, "ports": port }), json!({})));
    bench.pass(5).await;
    bench.halt().await;
    let unfit = [
        ("a", json!({ "resources": cpu }), json!({}), "OutOfcpu"),
        ("b", json!({ "ports": port }), json!({}), "NodePorts"),
        ("c", json!({}), json!({ "nodeSelector": { "no": "where" } }), "NodeAffinity"),
        ("d", json!({}), json!({ "os": { "name": "windows" } }), "PodOSNotSupported"),
    ];
    for (name, container, spec, _) in unfit.clone() {
        bench.api.put(key(name), pod(name, container, spec));
    }
    for _ in 0..2 {
        bench.boot().await;
        bench.pass(5).await;
        for (name, _, _, reason) in &unfit {
            let status = &bench.pod(name).unwrap()["status"];
            assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!(reason)), "{status}");
        }
        assert_eq!((&bench.pod("z").unwrap()["status"]["phase"], bench.running()), (&json!("Running"), 1));
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_pod_that_the_store_delivers_late_is_not_admitted_again() {
    let mut bench = Bench::start().await;
    bench.api.put(key("late"), pod("late", json!({}), json!({})));
    bench.pass(5).await;
    let before = bench.machine.containers();
    bench.halt().await;
    bench.api.cut_off.store(true, Ordering::SeqCst);
    bench.api.forget(&key("late"));
    bench.boot().await;
    bench.pass(5).await;
    // The store replays the binding, which has no status yet. The selector stands for a label that the node has lost.
    bench.api.put(key("late"), pod("late", json!({}), json!({ "nodeSelector": { "no": "where" } })));
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(60).await;
    assert_eq!((bench.running(), bench.machine.containers()), (1, before));
    assert_eq!(bench.pod("late").unwrap()["status"]["phase"], "Running");
}
