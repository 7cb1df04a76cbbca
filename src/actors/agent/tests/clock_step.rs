//! The timers of a pod when the wall clock is stepped forward.

use std::sync::Arc;

use serde_json::json;

use super::{Bench, key, pod};
use shoal_world::clock::VirtualClock;

async fn start() -> (Bench, Arc<VirtualClock>) {
    let mut bench = Bench::start().await;
    bench.halt().await;
    let clock = Arc::new(VirtualClock::starting_at(bench.parts.clock.now()));
    bench.parts.clock = clock.clone();
    bench.boot().await;
    (bench, clock)
}

/// The same timer renews the pod's tokens.
#[tokio::test(start_paused = true)]
async fn clock_step_wakes_a_pod_whose_deadline_has_passed() {
    let (mut bench, clock) = start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({ "activeDeadlineSeconds": 3_600 })));
    bench.pass(5).await;
    assert_eq!(bench.running(), 1);
    clock.step(86_400);
    bench.pass(20).await;
    assert_eq!(bench.running(), 0);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn clock_step_does_not_expire_the_timer_of_a_grace_period() {
    let (mut bench, clock) = start().await;
    let ignores_sigterm = json!({ "env": [{ "name": "HOLLOW_TERM_MS", "value": "never" }] });
    bench.api.put(key("web"), pod("web", ignores_sigterm, json!({})));
    bench.pass(5).await;
    bench.api.delete(&key("web"), 60);
    bench.pass(15).await;
    clock.step(86_400);
    bench.pass(20).await;
    assert_eq!(bench.running(), 1);
    bench.pass(40).await;
    assert_eq!(bench.running(), 0);
    bench.halt().await;
}
