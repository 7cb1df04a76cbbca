//! A pod's last status, when another client also writes the pod.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::{Bench, key, pod};

fn write_phase(bench: &Bench, name: &str, phase: &str) {
    let mut stored = bench.pod(name).unwrap();
    stored["status"]["phase"] = json!(phase);
    stored["status"]["reason"] = json!("ByController");
    bench.api.put(key(name), stored);
}

#[tokio::test(start_paused = true)]
async fn a_final_phase_from_another_client_stops_the_pod_and_is_kept() {
    let mut bench = Bench::start().await;
    for (name, phase) in [("a", "Failed"), ("b", "Succeeded")] {
        bench.api.put(key(name), pod(name, json!({}), json!({})));
        bench.pass(2).await;
        assert_eq!(bench.running(), 1);
        write_phase(&bench, name, phase);
        bench.pass(60).await;
        assert!(bench.line(name).starts_with(&format!("{phase} ready=False restarts=0 exit")), "{}", bench.line(name));
        assert_eq!(bench.pod(name).unwrap()["status"]["reason"], "ByController");
        assert_eq!(bench.running(), 0);
    }
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_final_phase_written_while_the_node_is_down_stops_the_adopted_pod() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(2).await;
    bench.halt().await;
    write_phase(&bench, "web", "Failed");
    bench.boot().await;
    bench.pass(60).await;
    assert!(bench.line("web").starts_with("Failed ready=False restarts=0 exit"), "{}", bench.line("web"));
    assert_eq!(bench.running(), 0);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_conflict_with_a_write_that_has_not_reached_the_node_does_not_delay_the_deletion() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(2).await;
    bench.api.replication_lag_ms.store(200, Ordering::SeqCst);
    bench.api.delete(&key("web"), 30);
    tokio::time::sleep(Duration::from_millis(150)).await;
    let mut labeled = bench.pod("web").unwrap();
    labeled["metadata"]["labels"] = json!({ "late": "write" });
    bench.api.put(key("web"), labeled);
    bench.pass(2).await;
    assert_eq!(bench.line("web"), "gone");
    bench.halt().await;
}
