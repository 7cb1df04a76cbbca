//! The node's kubelet pages.

use futures::TryStreamExt as _;
use serde_json::{Value, json};

use super::{Bench, key, pod};
use shoal_api::gateway::NodeGateway as _;

async fn read(bench: &Bench, path: &str) -> String {
    let chunks: Vec<_> = bench.parts.gateway().read("", path).await.unwrap().try_collect().await.unwrap();
    String::from_utf8(chunks.concat()).unwrap()
}

/// The fields after the labels of the first sample that starts with `name` and has all of `labels`.
fn sample(page: &str, name: &str, labels: &[&str]) -> Vec<f64> {
    let is_wanted = |line: &&str| line.starts_with(name) && labels.iter().all(|label| line.contains(label));
    let line = page.lines().find(is_wanted).unwrap_or_else(|| panic!("no {name} {labels:?} in {page}"));
    line.split(' ').skip(1).map(|field| field.parse().unwrap()).collect()
}

async fn bench_with_pod() -> Bench {
    let bench = Bench::start().await;
    let container = json!({
        "env": [{ "name": "HOLLOW_CPU", "value": "500" }, { "name": "HOLLOW_MEMORY", "value": "4096" }],
        "readinessProbe": { "tcpSocket": { "port": 80 }, "periodSeconds": 1 },
    });
    bench.api.put(key("web"), pod("web", container, json!({})));
    bench.api.put(key("far"), pod("far", json!({}), json!({ "nodeName": "n2" })));
    bench.pass(5).await;
    bench
}

#[tokio::test(start_paused = true)]
async fn kubelet_pages_report_usage() {
    let mut bench = bench_with_pod().await;
    let cadvisor = read(&bench, "metrics/cadvisor").await;
    let labels = [r#"container="main""#, r#"image="shoal.local/toolbox:latest""#, r#"pod="web""#];
    assert_eq!(sample(&cadvisor, "container_memory_working_set_bytes", &labels), [4096.0]);

    let cpu = async || sample(&read(&bench, "metrics/resource").await, "container_cpu_usage_seconds_total", &[]);
    let before = cpu().await;
    bench.pass(10).await;
    let after = cpu().await;
    let cores = (after[0] - before[0]) / ((after[1] - before[1]) / 1e3);
    assert!((cores - 0.5).abs() < 0.01, "{cores} cores");

    let summary: Value = serde_json::from_str(&read(&bench, "stats/summary").await).unwrap();
    assert_eq!(summary["pods"][0]["podRef"]["uid"], "uid-web");
    assert_eq!(summary["pods"][0]["containers"][0]["memory"]["workingSetBytes"], 4096);
    assert!(!summary.to_string().contains("null"), "{summary}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn kubelet_pages_follow_the_life_of_a_pod() {
    let mut bench = bench_with_pod().await;
    for path in ["pods", "runningpods"] {
        let list: Value = serde_json::from_str(&read(&bench, path).await).unwrap();
        let names: Vec<_> = list["items"].as_array().unwrap().iter().map(|pod| &pod["metadata"]["name"]).collect();
        assert_eq!(names, ["web"], "{path}");
    }
    let metrics = read(&bench, "metrics").await;
    assert_eq!(sample(&metrics, "kubelet_node_name", &[r#"node="n1""#]), [1.0]);
    assert_eq!(sample(&metrics, "kubelet_pod_start_duration_seconds_count", &[]), [1.0]);
    assert_eq!(sample(&metrics, "kubelet_runtime_operations_total", &["start_container"]), [1.0]);
    assert_eq!(sample(&metrics, "kubelet_evictions{", &["memory.available"]), [0.0]);

    let ip = bench.pod("web").unwrap()["status"]["podIP"].as_str().unwrap().to_owned();
    let failures = async || sample(&read(&bench, "metrics/probes").await, "prober_probe_total", &["failed"])[0];
    let before = failures().await;
    bench.prober.set_failing(&format!("{ip}:80"), true);
    bench.pass(3).await;
    assert!(failures().await >= before + 2.0);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn settled_probes_keep_their_period_and_end_with_their_purpose() {
    let mut bench = Bench::start().await;
    let probe = |port: u16| json!({ "tcpSocket": { "port": port }, "periodSeconds": 2, "failureThreshold": 2 });
    let env = json!([{ "name": "HOLLOW_TERM_MS", "value": "never" }]);
    let container = json!({ "readinessProbe": probe(80), "livenessProbe": probe(81), "env": env });
    bench.api.put(key("web"), pod("web", container, json!({})));
    let runs = async |bench: &Bench, kind: &str, result: &str| {
        let count = sample(&read(bench, "metrics/probes").await, "prober_probe_total", &[kind, result])[0];
        format!("{count}")
    };
    bench.pass(21).await;
    assert_eq!(runs(&bench, "Readiness", "successful").await, "11");

    let address = format!("{}:80", bench.pod("web").unwrap()["status"]["podIP"].as_str().unwrap());
    bench.prober.set_failing(&address, true);
    bench.pass(2).await;
    assert_eq!(runs(&bench, "Readiness", "failed").await, "1");
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    bench.pass(2).await;
    assert_eq!(bench.line("web"), "Running ready=False restarts=0 running");

    bench.prober.set_failing(&address, false);
    bench.api.delete(&key("web"), 30);
    bench.pass(10).await;
    assert_eq!(runs(&bench, "Liveness", "successful").await, "13", "a terminating pod gets no liveness probes");
    assert_eq!(runs(&bench, "Readiness", "successful").await, "16");
    bench.halt().await;
}
