//! Compares `shoal net trace` with real connections under generated policies.
//!
//! `TRACE_SEED` and `TRACE_ROUNDS` choose other and more policies.

use std::collections::BTreeSet;
use std::process::Stdio;

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::super::harness::{Machine, PATIENCE, same, wait_until};

/// The clients. The last uses the host network, and the others are also servers.
const PODS: [&str; 4] = ["p0", "p1", "p2", "host"];
const PROBES_PER_ROUND: usize = 12;

pub fn traces_agree_with_packets(a: &Machine, b: &Machine) {
    let setting = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    for (name, node) in PODS.into_iter().zip([a, a, b, a]) {
        a.apply(&manifest(name, &node.name));
    }
    assert!(a.try_shoal(&["net", "trace", "pod/absent", "p0:80"]).unwrap_err().contains("does not exist"));
    let dns = a.kubectl(&["get", "service", "kube-dns", "-n", "kube-system", "-o", "jsonpath={.spec.clusterIP}"]);
    let mut destinations = vec![format!("{}:53", dns.trim()), "to-p0:81".to_owned()];
    let mut blocks = vec![format!("{}/32", dns.trim()), format!("{}/32", a.ip), format!("{}/32", b.ip)];
    blocks.push(a.field(&format!("node/{}", a.name), ".spec.podCIDR"));
    for name in &PODS[..3] {
        let (service, by_name) = (format!("service/to-{name}"), format!("to-{name}:80"));
        wait_until(name, PATIENCE, || same(trace(a, "host", &by_name).contains("routes to"), true));
        let node_port = a.field(&service, ".spec.ports[0].nodePort");
        destinations.extend([by_name, format!("{}:{node_port}", a.ip), format!("{}:{node_port}", b.ip)]);
        destinations.push(format!("{}:80", a.field(&service, ".spec.clusterIP")));
        destinations.push(format!("{}:8080", a.field(&format!("pod/{name}"), ".status.podIP")));
    }
    // Egress to the namespace's pods alone blocks DNS, but not the cluster IP.
    let only_pods =
        json!({ "podSelector": {}, "policyTypes": ["Egress"], "egress": [{ "to": [{ "podSelector": {} }] }] });
    let by_address = format!("{}:80", a.field("service/to-p2", ".spec.clusterIP"));
    let outcomes = compare(a, "blocked DNS", &[only_pods], vec![("p0", "to-p2:80"), ("p0", by_address.as_str())]);
    assert_eq!(outcomes, BTreeSet::from([false, true]));
    let first = setting("TRACE_SEED", 1);
    for seed in first..first + setting("TRACE_ROUNDS", 4) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let specs = [policy(random, &blocks), policy(random, &blocks), policy(random, &blocks)];
        let probe = |_| (*PODS.choose(random).unwrap(), destinations.choose(random).unwrap().as_str());
        compare(a, &format!("TRACE_SEED={seed}"), &specs, (0..PROBES_PER_ROUND).map(probe).collect());
    }
}

/// Applies the policies and waits until all connections of one attempt match their traces. Returns the outcomes.
fn compare(node: &Machine, label: &str, specs: &[Value], probes: Vec<(&str, &str)>) -> BTreeSet<bool> {
    let objects = specs.iter().enumerate().map(|(nth, spec)| {
        let metadata = json!({ "name": format!("generated-{nth}") });
        json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec })
    });
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects.collect::<Vec<_>>() });
    node.apply(&list.to_string());
    let traces: Vec<String> = probes.iter().map(|(pod, destination)| trace(node, pod, destination)).collect();
    wait_until(&format!("{label}: {list}"), PATIENCE, || {
        // Connect in parallel, because each dropped packet costs a timeout.
        let mut children = Vec::new();
        for &(pod, destination) in &probes {
            let mut command = node.command("kubectl");
            command.args(["exec", pod, "--", "nc", "-z", "-w", "1"]).args(destination.split(':'));
            children.push(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        }
        let outcomes: Vec<bool> = children.iter_mut().map(|child| child.wait().unwrap().success()).collect();
        for ((probe, text), is_connected) in probes.iter().zip(&traces).zip(&outcomes) {
            let is_allowed = text.contains("): egress") && !text.contains("DROPPED");
            if is_allowed != *is_connected {
                return Err(format!("{probe:?} connected: {is_connected}, but the trace is:\n{text}"));
            }
        }
        Ok(outcomes.into_iter().collect())
    })
}

fn policy(random: &mut ChaCha8Rng, blocks: &[String]) -> Value {
    let mut selectors = vec![json!({})];
    selectors.extend(PODS.map(|name| json!({ "matchLabels": { "app": name } })));
    let mut peers = vec![
        json!({ "namespaceSelector": {} }),
        json!({ "namespaceSelector": {}, "podSelector": { "matchLabels": { "k8s-app": "kube-dns" } } }),
        json!({ "ipBlock": { "cidr": "0.0.0.0/0", "except": [blocks.choose(random).unwrap()] } }),
    ];
    peers.extend(selectors.iter().map(|selector| json!({ "podSelector": selector })));
    peers.extend(blocks.iter().map(|cidr| json!({ "ipBlock": { "cidr": cidr } })));
    let ports = [
        json!({ "port": 80 }),
        json!({ "port": "http" }),
        json!({ "port": 8080, "endPort": 32767 }),
        json!({ "port": 53 }),
        json!({ "port": 53, "protocol": "UDP" }),
        json!({ "protocol": "UDP" }),
    ];
    let (policy_type, side) = *[("Ingress", "from"), ("Egress", "to")].choose(random).unwrap();
    let mut rules = vec![json!({}); random.random_range(0..3_usize)];
    for rule in &mut rules {
        for (field, choices) in [(side, peers.as_slice()), ("ports", ports.as_slice())] {
            let count = random.random_range(0..4_usize);
            rule[field] = choices.sample(random, count).cloned().collect();
        }
    }
    let mut spec = json!({ "podSelector": selectors.choose(random).unwrap(), "policyTypes": [policy_type] });
    spec[policy_type.to_lowercase()] = rules.into();
    spec
}

fn manifest(name: &str, node: &str) -> String {
    let is_host = name == "host";
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  hostNetwork: {is_host}
  dnsPolicy: ClusterFirstWithHostNet
  dnsConfig: {{options: [{{name: timeout, value: '1'}}, {{name: attempts, value: '1'}}]}}
  containers:
  - name: web
    image: shoal.local/toolbox:latest
    imagePullPolicy: IfNotPresent
    args: [http-echo]
    ports: [{{name: http, containerPort: 8080}}]
---
apiVersion: v1
kind: Service
metadata: {{name: to-{name}}}
spec: {{type: NodePort, selector: {{app: {name}}}, ports: [{{port: 80, targetPort: http}}]}}
"
    )
}

fn trace(node: &Machine, pod: &str, destination: &str) -> String {
    node.shoal(&["net", "trace", &format!("pod/{pod}"), destination])
}
