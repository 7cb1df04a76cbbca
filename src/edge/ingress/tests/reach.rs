//! The addresses that an external name may lead to, from the objects to the verdict.

use serde_json::{Value, json};

use super::put;
use crate::ingress::reach::NamespaceReach;
use shoal_kube::resource::id;
use shoal_node::net::Protocol;
use shoal_plan::Snapshot;
use shoal_plan::net::ingress::reach::{ALLOW_ROUTES_FROM, backend_access};
use shoal_plan::net::services::Services;
use shoal_route::hosts::HostMap;
use shoal_route::table::{PortKey, PortMode, RouteTable};

/// The pod of `shop`, and its cluster IP, node port and load balancer address.
const PATHS: [&str; 5] =
    ["10.244.0.5:8080", "[::ffff:10.244.0.5]:8080", "10.96.0.5:80", "192.0.2.1:30080", "192.0.2.50:80"];
const OUTSIDE: &str = "198.51.100.1:30080";

fn put_service(snapshot: &mut Snapshot, annotations: &Value, ranges: &[&str]) {
    let ports = json!([{ "port": 80, "nodePort": 30080 }]);
    let spec =
        json!({ "type": "LoadBalancer", "clusterIP": "10.96.0.5", "ports": ports, "loadBalancerSourceRanges": ranges });
    let status = json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.50" }] } });
    put(
        snapshot,
        id::SERVICES,
        "shop",
        "web",
        json!({ "metadata": { "annotations": annotations }, "spec": spec, "status": status }),
    );
}

fn cluster() -> Snapshot {
    let mut snapshot = Snapshot::default();
    for name in ["shop", "blog", "kube-system"] {
        put(&mut snapshot, id::NAMESPACES, "", name, json!({ "metadata": { "labels": { "name": name } } }));
    }
    let status = json!({ "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }] });
    put(&mut snapshot, id::NODES, "", "a", json!({ "spec": { "podCIDR": "10.244.0.0/24" }, "status": status }));
    let containers = json!([{ "name": "c", "ports": [{ "name": "http", "containerPort": 8080, "hostPort": 8081 }] }]);
    let status = json!({ "podIP": "10.244.0.5", "podIPs": [{ "ip": "10.244.0.5" }] });
    let pod =
        json!({ "metadata": { "labels": { "app": "web" } }, "spec": { "containers": containers }, "status": status });
    put(&mut snapshot, id::PODS, "shop", "web", pod);
    put_service(&mut snapshot, &json!({}), &[]);
    let slice = json!({
        "metadata": { "labels": { "kubernetes.io/service-name": "web" } },
        "addressType": "IPv4", "ports": [{ "port": 8080 }], "endpoints": [{ "addresses": ["10.244.0.5"] }],
    });
    put(&mut snapshot, id::ENDPOINT_SLICES, "shop", "web", slice);
    snapshot
}

fn isolate(snapshot: &mut Snapshot, rule: &Value) {
    let spec = json!({ "podSelector": { "matchLabels": { "app": "web" } }, "ingress": [rule] });
    put(snapshot, id::NETWORK_POLICIES, "shop", "in", json!({ "spec": spec }));
}

fn permits(snapshot: &Snapshot, namespace: &str, address: &str) -> bool {
    let access = backend_access(snapshot, &[namespace.into()].into());
    let services = snapshot.projection::<Services>();
    let mut routes = RouteTable::default();
    routes.ports.insert(PortKey { is_udp: false, number: 443, address: None }, PortMode::Tls(HostMap::default()));
    NamespaceReach { access: &access, routes: &routes, services: &services, namespace, protocol: Protocol::Tcp }
        .permits(address.parse().unwrap())
}

fn from(namespace: &str) -> Value {
    json!([{ "namespaceSelector": { "matchLabels": { "name": namespace } }, "podSelector": { "matchLabels": { "a": "b" } } }])
}

#[test]
fn reach_follows_the_ingress_rules_at_every_address_of_a_pod() {
    assert!(PATHS.iter().all(|path| permits(&cluster(), "blog", path)));
    for (rule, expected) in [
        (json!({ "from": from("kube-system") }), false),
        (json!({ "from": [{ "podSelector": {} }] }), false),
        (json!({ "from": [{ "ipBlock": { "cidr": "192.0.2.0/24" } }] }), false),
        (json!({ "from": [{ "ipBlock": { "cidr": "10.244.0.0/16" } }] }), true),
        (json!({ "from": from("blog") }), true),
        (json!({ "from": from("blog"), "ports": [{ "port": "http" }] }), true),
        (json!({ "from": from("blog"), "ports": [{ "port": 80 }] }), false),
        (json!({ "ports": [{ "port": 8080, "protocol": "UDP" }] }), false),
        (json!({ "ports": [{ "port": 8000, "endPort": 9000 }] }), true),
    ] {
        let mut snapshot = cluster();
        isolate(&mut snapshot, &rule);
        assert_eq!(PATHS.map(|path| permits(&snapshot, "blog", path)), [expected; 5], "{rule}");
        assert!(PATHS.iter().all(|path| permits(&snapshot, "shop", path)), "{rule}");
        assert!(permits(&snapshot, "blog", OUTSIDE));
        assert!(!permits(&snapshot, "blog", "10.244.0.6:8080"), "a pod that has not reported its address");
    }
}

#[test]
fn reach_follows_the_egress_rules_that_no_pod_can_avoid() {
    let block = json!([{ "ipBlock": { "cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"] } }]);
    let shop = json!([{ "namespaceSelector": { "matchLabels": { "name": "shop" } } }]);
    for (selector, rules, to_pod, to_outside) in [
        (json!({}), json!([]), false, false),
        (json!({ "matchLabels": { "a": "b" } }), json!([]), true, true),
        (json!({}), json!([{ "to": block }]), false, true),
        (json!({}), json!([{ "to": shop }]), true, false),
        (json!({}), json!([{ "ports": [{ "port": "http" }] }]), true, false),
    ] {
        let mut snapshot = cluster();
        let spec = json!({ "podSelector": selector, "policyTypes": ["Egress"], "egress": rules });
        put(&mut snapshot, id::NETWORK_POLICIES, "blog", "out", json!({ "spec": spec }));
        assert_eq!(PATHS.map(|path| permits(&snapshot, "blog", path)), [to_pod; 5], "{rules}");
        assert_eq!(permits(&snapshot, "blog", OUTSIDE), to_outside, "{rules}");
    }
}

#[test]
fn reach_is_granted_only_by_the_owner_of_the_target() {
    for (namespaces, expected) in [("other, blog", true), ("*", true), ("other", false)] {
        let mut snapshot = cluster();
        isolate(&mut snapshot, &json!({ "from": from("kube-system") }));
        let spec = json!({ "externalIPs": ["10.244.0.5"], "ports": [{ "port": 8080 }] });
        let own = json!({ "metadata": { "annotations": { ALLOW_ROUTES_FROM: "*" } }, "spec": spec });
        put(&mut snapshot, id::SERVICES, "blog", "claim", own);
        put_service(&mut snapshot, &json!({ ALLOW_ROUTES_FROM: namespaces }), &[]);
        assert_eq!(PATHS.map(|path| permits(&snapshot, "blog", path)), [expected; 5], "{namespaces}");
        assert!(!permits(&snapshot, "blog", "10.244.0.5:9090"), "a port that the Service does not have");
    }
}

#[test]
fn reach_obeys_the_source_ranges_of_a_load_balancer() {
    for (range, expected) in [("192.0.2.0/24", false), ("10.0.0.0/8", true)] {
        let mut snapshot = cluster();
        put_service(&mut snapshot, &json!({}), &[range]);
        assert_eq!(permits(&snapshot, "blog", "192.0.2.50:80"), expected);
        assert_eq!(permits(&snapshot, "blog", "192.0.2.1:30080"), expected, "its node port");
    }
}

#[test]
fn reach_excludes_the_own_ports_of_a_node() {
    let mut snapshot = cluster();
    // A daemon, a host port, the bridge, and an address that the Node does not list.
    for address in ["192.0.2.1:9100", "192.0.2.1:8081", "10.244.0.1:9100", "127.0.0.1:9100"] {
        assert!(!permits(&snapshot, "blog", address), "{address}");
    }
    assert!(permits(&snapshot, "blog", "192.0.2.1:443"), "the proxy");
    let service = json!({
        "metadata": { "annotations": { ALLOW_ROUTES_FROM: "blog" } },
        "spec": { "clusterIP": "None", "ports": [{ "port": 9100 }] },
    });
    put(&mut snapshot, id::SERVICES, "shop", "daemon", service);
    let slice = json!({
        "metadata": { "labels": { "kubernetes.io/service-name": "daemon" } },
        "addressType": "IPv4", "ports": [{ "port": 9100 }], "endpoints": [{ "addresses": ["192.0.2.1"] }],
    });
    put(&mut snapshot, id::ENDPOINT_SLICES, "shop", "daemon", slice);
    assert!(permits(&snapshot, "blog", "192.0.2.1:9100"));
}
