//! `docs/reference/metrics.md` is generated from the metrics that a running node exports.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use super::super::node::next_port;
use super::{Node, pod, ready, shell};

const PAGE: &str = "docs/reference/metrics.md";
const REGENERATE: &str = "BLESS=1 cargo test --test cluster metrics_reference";

/// The title, path and description of each metrics endpoint. `NODE` stands for a node's name.
const ENDPOINTS: [(&str, &str, &str); 6] = [
    ("Node process", "/metrics", "The API server, store, controllers, network and tasks of the node that responds."),
    (
        "Kubelet",
        "/api/v1/nodes/NODE/proxy/metrics",
        "The pods, volumes, DNS server and Ingress proxy of any node, and its view of the quorum.",
    ),
    ("Health checks", "/metrics/slis", "The results of the health checks. The kubelet port has this page too."),
    ("Probes", "/api/v1/nodes/NODE/proxy/metrics/probes", "The results of container probes."),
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
            // The kubelet's counter of evictions has no suffix.
            if kind == "counter" && !name.ends_with("_total") && name != "kubelet_evictions" {
                name.push_str("_total");
            }
        } else if let Some((_, labels)) = line.split_once('{') {
            let names = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            family.labels.extend(names.filter(|label| *label != "le").map(str::to_owned));
        }
    }
    let mut merged = BTreeMap::<String, Family>::new();
    for (name, mut family) in found {
        family.labels.extend(merged.remove(&name).into_iter().flat_map(|earlier| earlier.labels));
        merged.insert(name, family);
    }
    // Every built-in kind has an effect, so this has no sample.
    merged
        .entry("shoal_objects_without_effect".into())
        .and_modify(|family| _ = family.labels.insert("resource".into()));
    // These have samples only in an encrypted cluster of several nodes.
    for (name, family) in merged.iter_mut().filter(|(name, _)| name.starts_with("shoal_wireguard_peer_")) {
        family.labels.insert("peer".into());
        if name.ends_with("_info") {
            family.labels.extend(["path", "relay"].map(str::to_owned));
        }
    }
    add_cadvisor_labels(&mut merged);
    merged
}

/// Whether a cAdvisor series has a sample depends on the kernel, the disk and the pod's limits. The page must not.
fn add_cadvisor_labels(families: &mut BTreeMap<String, Family>) {
    let Some(common) = families.get("container_last_seen").map(|family| family.labels.clone()) else { return };
    for (name, family) in families {
        if name.starts_with("container_") && family.labels.is_empty() {
            family.labels.clone_from(&common);
            family.labels.extend(name.starts_with("container_fs_").then(|| "device".to_owned()));
        }
    }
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

/// The counters of controller failures and of overload. A node omits them until a failure occurs.
fn failure_counters() -> String {
    let counters = shoal_actors::control::Metrics::default();
    let labels = vec![("controller".to_owned(), "example".to_owned())];
    counters.refusals.get_or_create(&labels).inc();
    counters.undecodable.get_or_create(&labels).inc();
    let metrics = shoal_api::metrics::Metrics::new();
    metrics.extend(|registry| counters.register(registry));
    metrics.count_termination(&shoal_api::metrics::Labels::default(), 429);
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

/// Sends requests to an Ingress without a backend until the node reports one.
fn use_ingress(node: &Node, port: u16) {
    node.apply(
        "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: web}\nspec: {ingressClassName: shoal, \
         defaultBackend: {service: {name: absent, port: {number: 80}}}, rules: [{host: shop.test}]}\n",
    );
    let series = r#"_responses_total{namespace="default",ingress="web",service="absent",host="shop.test",code="503"}"#;
    node.eventually(&["get", "--raw", "/api/v1/nodes/node-a/proxy/metrics"], |all| {
        if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
            let _ = stream.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n");
            let _ = stream.read_to_end(&mut Vec::new());
        }
        all.contains(series)
    });
}

#[test]
fn metrics_reference_is_current() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let http_port = next_port();
    let settings = format!(
        "ingress.http_port = {http_port}\ningress.https_port = {}\n\
         tracing.endpoint = \"http://{}\"\ntracing.samples_per_million = 0\n",
        next_port(),
        collector.local_addr().unwrap(),
    );
    let node = Node::start_with("embedded", &settings);
    node.busybox();
    // This object gives the metrics of volumes a sample that shows their labels.
    let objects = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\n\
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}\n";
    let volumes = "  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]\n";
    let probe = "readinessProbe: {exec: {command: [sh, -c, exit]}, periodSeconds: 1}";
    let main = shell("exec sleep 3600", &format!("volumeMounts: [{{name: data, mountPath: /data}}], {probe}"));
    node.apply(&[objects, &pod("user", volumes, &[main])].concat());
    ready(&node, "user");
    use_extensions(&node);
    use_ingress(&node, http_port);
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
