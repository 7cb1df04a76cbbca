//! The sampler on the pods of a hollow machine, in virtual time.

use serde_json::json;
use tokio::time::Instant;

use super::{Bench, key, pod};
use shoal_runtime::hollow::HollowLoad;

impl Bench {
    async fn with_busy_pod() -> Self {
        let bench = Self::start().await;
        let env = json!([{ "name": "HOLLOW_CPU", "value": "100" }, { "name": "HOLLOW_MEMORY", "value": "4096" }]);
        bench.api.put(key("web"), pod("web", json!({ "env": env }), json!({})));
        bench.pass(2).await;
        bench
    }

    /// The attempt and the millicores of the pod's container.
    async fn sampled(&self) -> Option<(u32, Option<u64>)> {
        let report = self.parts.sampler.report().await.unwrap();
        let container = report.pod("uid-web")?.containers.first()?;
        Some((container.attempt, container.usage.cpu.map(|cpu| cpu.nanocores / 1_000_000)))
    }
}

#[tokio::test(start_paused = true)]
async fn sampler_gives_rates_to_its_first_caller() {
    let bench = Bench::with_busy_pod().await;
    let report = bench.parts.sampler.report().await.unwrap();
    let pod = report.pod("uid-web").unwrap();
    assert_eq!((&*pod.name, pod.cpu().unwrap().nanocores, pod.memory_bytes()), ("web", 100_000_000, Some(4_096)));
    assert_eq!(report.machine.unwrap().cpu.unwrap().nanocores, 100_000_000);
}

#[tokio::test(start_paused = true)]
async fn sampler_shows_a_step_after_a_second_and_drops_absurd_values() {
    let bench = Bench::with_busy_pod().await;
    bench.sampled().await;
    for (millicores, expected) in [(900, Some(900)), (50_000_000, None), (200, Some(200))] {
        bench.machine.set_load("uid-web", HollowLoad { millicores, memory_bytes: 1 });
        bench.pass(1).await;
        let asked_at = Instant::now();
        assert_eq!(bench.sampled().await, Some((0, expected)));
        assert!(asked_at.elapsed().is_zero(), "a caller that polls does not wait");
    }
}

#[tokio::test(start_paused = true)]
async fn sampler_computes_no_rate_across_a_restart() {
    let bench = Bench::with_busy_pod().await;
    bench.sampled().await;
    bench.machine.kill(&bench.machine.containers()[0].id);
    let mut seen = Vec::new();
    for _ in 0..15 {
        bench.pass(1).await;
        seen.extend(bench.sampled().await);
    }
    seen.dedup();
    assert_eq!(seen, [(1, None), (1, Some(100))]);
}

#[tokio::test(start_paused = true)]
async fn sampler_returns_no_old_report_after_a_failure() {
    let bench = Bench::with_busy_pod().await;
    bench.sampled().await;
    bench.machine.set_stats_failing(true);
    bench.pass(1).await;
    assert!(bench.parts.sampler.report().await.is_err());
}
