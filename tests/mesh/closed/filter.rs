//! The boundary of the pod network: private ranges, the source ranges of node ports, and link-local addresses.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::json;

use crate::mesh::harness::process::ip;
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn boundary_keeps_outside_machines_from_pods_and_pods_from_link_local_addresses() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "embedded");
    let b = Machine::worker(&segment, "b", "embedded", &a);
    let outside = Machine::new(&segment, "outside", "hollow");
    a.serve("near");
    b.serve("far");
    a.kubectl(&["expose", "pod", "far", "--port=8080", "--type=LoadBalancer"]);
    let [near, far] = ["pod/near", "pod/far"].map(|pod| a.field(pod, ".status.podIP"));
    let private = [near, far, a.field("service/far", ".spec.clusterIP")];
    let route = |to: &str, via: &Machine| ip(&format!("-n {} route replace {to} via {}", outside.namespace(), via.ip));

    route(&private[1], &b);
    upgrade_admits_the_sources_of_a_worker(&a, &outside, &private[1]);
    for address in &private {
        route(address, &a);
        expect(&outside, &format!("{address}:8080"), true);
    }
    a.shoal(&["config", "unset", "network.routed_from"]);
    for address in &private {
        expect(&outside, &format!("{address}:8080"), false);
        expect(&b, &format!("{address}:8080"), true);
    }
    let trace = a.shoal(&["net", "trace", &outside.ip.to_string(), "far:8080"]);
    assert!(trace.contains("network.routed_from does not contain"), "{trace}");
    source_ranges_cover_the_node_port(&a, &outside);
    link_local_needs_the_label(&a, &outside);

    a.kill_node_process();
    assert!(!is_served(&outside, &format!("{}:8080", private[0])), "the rules outlive the node process");
}

fn upgrade_admits_the_sources_of_a_worker(node: &Machine, outside: &Machine, pod: &str) {
    node.shoal(&["config", "set", "network.routed_from", &outside.ip.to_string()]);
    expect(outside, &format!("{pod}:8080"), true);
    node.shoal(&["config", "unset", "network.routed_from"]);
    expect(outside, &format!("{pod}:8080"), false);
    adopt_again(node, "private-ranges");
    let stored = "jsonpath={.data.network\\.routed_from}";
    let stored = node.kubectl(&["get", "-n", "kube-system", "configmap/shoal-settings", "-o", stored]);
    assert_eq!(stored, format!("{}/32", outside.ip));
}

fn source_ranges_cover_the_node_port(node: &Machine, outside: &Machine) {
    let target = format!("{}:{}", node.ip, node.field("service/far", ".spec.ports[0].nodePort"));
    expect(outside, &target, true);
    for (range, is_admitted) in [("192.0.2.0/24".to_owned(), false), (format!("{}/32", outside.ip), true)] {
        let patch = json!({ "spec": { "loadBalancerSourceRanges": [range] } });
        node.kubectl(&["patch", "service", "far", "-p", &patch.to_string()]);
        expect(outside, &target, is_admitted);
    }
}

/// `outside` has a stand-in for a metadata service, and the node has one for a credentials agent.
fn link_local_needs_the_label(node: &Machine, outside: &Machine) {
    for (machine, address) in [(outside, "169.254.77.7"), (node, "169.254.77.8")] {
        ip(&format!("-n {} address add {address}/32 dev lo", machine.namespace()));
        for port in [53, 8077] {
            let listener = machine.inside(move || TcpListener::bind((address, port))).unwrap();
            std::thread::spawn(move || {
                for mut stream in listener.incoming().flatten() {
                    let _ = stream.read(&mut [0; 1024]);
                    let _ = stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok");
                }
            });
        }
    }
    ip(&format!("-n {} route add 169.254.77.7 via {}", node.namespace(), outside.ip));
    expect(node, "169.254.77.7:8077", true);
    let reaches = |target: &str| node.fetch("near", target).is_ok();
    assert_eq!(["169.254.77.7:8077", "169.254.77.7:53", "169.254.77.8:8077"].map(reaches), [false, true, true]);
    adopt_again(node, "link-local");
    wait_until("the label of the upgrade", PATIENCE, || same(reaches("169.254.77.7:8077"), true));
    node.kubectl(&["label", "namespace", "default", "shoal.dev/allow-link-local-"]);
    wait_until("the label is removed", PATIENCE, || same(reaches("169.254.77.7:8077"), false));
}

/// Repeats the step that follows the finalization of an upgrade.
fn adopt_again(node: &Machine, restriction: &str) {
    let label = format!("defaults.shoal.dev/{restriction}");
    node.kubectl(&["label", "namespace", "kube-system", "--overwrite", &format!("{label}=pending")]);
    let path = format!(".metadata.labels.{}", label.replace('.', "\\."));
    wait_until(&label, PATIENCE, || same(node.field("namespace/kube-system", &path).as_str(), "closed"));
}

fn expect(client: &Machine, target: &str, is_admitted: bool) {
    wait_until(&format!("{} to {target}", client.name), PATIENCE, || same(is_served(client, target), is_admitted));
}

fn is_served(client: &Machine, target: &str) -> bool {
    client.curl(&["--connect-timeout", "0.9", &format!("http://{target}/")]).is_ok()
}
