//! `docs/reference/metrics.md` is generated from the metrics that a running node exports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{Node, node_on, pod, ready, shell};

const PAGE: &str = "docs/reference/metrics.md";
const REGENERATE: &str = "BLESS=1 cargo test --test cluster metrics_reference";

/// The title, path and description of each metrics endpoint. `NODE` stands for a node's name.
const ENDPOINTS: [(&str, &str, &str); 4] = [
    ("Node process", "/metrics", "The API server, store, controllers, network and tasks of the node that responds."),
    ("Kubelet", "/api/v1/nodes/NODE/proxy/metrics", "The pods and volumes of a node."),
    ("Resource usage", "/api/v1/nodes/NODE/proxy/metrics/resource", "CPU and memory usage, as a kubelet reports it."),
    ("cAdvisor", "/api/v1/nodes/NODE/proxy/metrics/cadvisor", "A subset of cAdvisor's container metrics."),
];

#[derive(Default)]
struct Family {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

/// Parses the Prometheus text format. Counters get the name of their samples, which ends in `_total`.
fn families(text: &str) -> BTreeMap<String, Family> {
    let mut found: Vec<(String, Family)> = Vec::new();
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            found.push((name.to_owned(), Family { help: help.to_owned(), ..Family::default() }));
            continue;
        }
        let Some((name, family)) = found.last_mut() else { continue };
        if let Some((typed, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            assert_eq!(typed, name, "a metric has no HELP line");
            kind.clone_into(&mut family.kind);
            if kind == "counter" && !name.ends_with("_total") {
                name.push_str("_total");
            }
        } else if let Some((_, labels)) = line.split_once('{') {
            let names = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            family.labels.extend(names.filter(|label| *label != "le").map(str::to_owned));
        }
    }
    found.into_iter().collect()
}

fn section((title, path, description): (&str, &str, &str), text: &str) -> String {
    let mut out = format!("\n## {title}\n\n`{path}`: {description}\n\n");
    out += "| Metric | Type | Labels | Description |\n| --- | --- | --- | --- |\n";
    for (name, family) in families(text) {
        let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
        out += &format!("| `{name}` | {} | {} | {} |\n", family.kind, labels.join(", "), family.help);
    }
    out
}

/// The counters of controller failures. A node omits them until a failure occurs.
fn failure_counters() -> String {
    let counters = shoal_actors::control::Metrics::default();
    let labels = vec![("controller".to_owned(), "example".to_owned())];
    counters.refusals.get_or_create(&labels).inc();
    counters.undecodable.get_or_create(&labels).inc();
    let metrics = shoal_api::metrics::Metrics::new();
    metrics.extend(|registry| counters.register(registry));
    metrics.text(&[])
}

/// Sends requests through webhooks and policies. A node omits their metrics until then.
fn use_extensions(node: &Node) {
    node.apply(include_str!("extension_samples.yaml"));
    node.eventually(&["get", "--raw", "/apis/example.com/v1"], |all| all.contains("samples"));
    let sample = |name: &str| format!("apiVersion: example.com/v1\nkind: Sample\nmetadata: {{name: {name}}}\n");
    node.apply(&sample("accepted"));
    let create = node.try_apply(&sample("rejected"));
    assert!(create.as_ref().is_err_and(|error| error.contains("webhook \"closed.example.com\"")), "{create:?}");
    let get = node.try_kubectl(&["get", "--raw", "/apis/example.com/v2/samples/accepted"]);
    assert!(get.as_ref().is_err_and(|error| error.contains("conversion webhook")), "{get:?}");
}

#[test]
fn metrics_reference_is_current() {
    let node = node_on(None);
    // These objects give the metrics of volumes, and of kinds without effect, a sample that shows their labels.
    let objects = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\n\
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}\n---\n\
        apiVersion: resource.k8s.io/v1\nkind: DeviceClass\nmetadata: {name: unused}\nspec: {}\n";
    let volumes = "  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]\n";
    let main = shell("exec sleep 3600", "volumeMounts: [{name: data, mountPath: /data}]");
    node.apply(&[objects, &pod("user", volumes, &[main])].concat());
    ready(&node, "user");
    use_extensions(&node);
    node.eventually(&["get", "--raw", "/metrics"], |all| all.contains("shoal_side_store_orderer{"));
    let kubelet = ["get", "--raw", "/api/v1/nodes/node-a/proxy/metrics"];
    node.eventually(&kubelet, |all| all.contains("kubelet_volume_stats_used_bytes{"));

    let mut page = format!(
        "# Metrics\n\n<!-- Generated from a running node. Regenerate with `{REGENERATE}`. -->\n\n\
         Every endpoint returns the Prometheus text format. [Monitoring](../operate/monitoring.md) shows how to scrape them\n\
         and which alerts are useful. A metric with labels can be absent until it has a sample.\n"
    );
    for endpoint in ENDPOINTS {
        let path = endpoint.1.replace("NODE", "node-a");
        let omitted = if path == "/metrics" { failure_counters() } else { String::new() };
        page += &section(endpoint, &(omitted + &node.kubectl(&["get", "--raw", &path])));
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), page, "{PAGE} is out of date; run `{REGENERATE}`");
}
