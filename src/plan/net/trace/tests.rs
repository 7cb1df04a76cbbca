//! Traces in a small cluster. `tests/mesh/policies` compares traces with real packets.

use serde_json::{Value, json};

use super::*;
use crate::cluster::encryption::RECORD;
use crate::net::wireguard::{TunnelKey, TunnelRecord};
use shoal_model::{ResourceId, Revision};

fn put(snapshot: &mut Snapshot, kind: ResourceId, namespace: &str, name: &str, labels: Value, mut body: Value) {
    body["metadata"] = json!({ "name": name, "namespace": namespace, "labels": labels, "uid": name });
    let revision = Revision(snapshot.revision().0 + 1);
    snapshot.put(Arc::new(Object::read(ObjectKey::new(kind, namespace, name), revision, body.to_string().into())));
}

#[test]
fn each_step_of_a_packet_is_told() {
    let mut snapshot = Snapshot::default();
    for (name, ip) in [("web", "10.244.0.2"), ("db", "10.244.1.3")] {
        let body = json!({
            "spec": { "nodeName": "a", "containers": [] }, "status": { "phase": "Running", "podIPs": [{ "ip": ip }] },
        });
        put(&mut snapshot, id::PODS, "shop", name, json!({ "app": name }), body);
    }
    let ports = json!([{ "port": 5432 }]);
    put(
        &mut snapshot,
        id::SERVICES,
        "shop",
        "db",
        json!({}),
        json!({ "spec": { "clusterIP": "10.96.0.7", "ports": ports } }),
    );
    let endpoints = json!([{ "addresses": ["10.244.1.3"] }]);
    let slice = json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": ports });
    put(&mut snapshot, id::ENDPOINT_SLICES, "shop", "db-1", json!({ "kubernetes.io/service-name": "db" }), slice);
    let trace = |snapshot: &Snapshot, to| {
        let packet = TracedPacket { to, port: 5432, protocol: Protocol::Tcp };
        trace(snapshot, "cluster.local", &ObjectKey::new(id::PODS, "shop", "web"), packet)
    };
    let mut expect = vec![
        "pod web has 10.244.0.2 on node a",
        "db.shop.svc.cluster.local resolves to 10.96.0.7",
        "service shop/db routes to one of 1 endpoints",
        "10.244.1.3:5432 (pod shop/db): egress no policy, ingress no policy",
    ];
    assert_eq!(trace(&snapshot, "db"), expect);
    assert_eq!(
        trace(&snapshot, "example.com")[1],
        "example.com is not a cluster name; the query is forwarded to the node's upstream DNS servers"
    );
    let deny = json!({ "spec": { "podSelector": { "matchLabels": { "app": "db" } }, "policyTypes": ["Ingress"] } });
    put(&mut snapshot, id::NETWORK_POLICIES, "shop", "deny", json!({}), deny);
    expect[3] = "10.244.1.3:5432 (pod shop/db): egress no policy, ingress DROPPED by policy";
    expect.push("note: NetworkPolicy shop/deny has no matching ingress rule");
    assert_eq!(trace(&snapshot, "db"), expect);

    let packet = TracedPacket { to: "10.96.0.7", port: 5432, protocol: Protocol::Tcp };
    let web = ObjectKey::new(id::PODS, "shop", "web");
    let hidden = [
        "pod web has 10.244.0.2 on node a",
        "a service in another namespace routes to one of its endpoints",
        "an endpoint (a pod in another namespace): egress no policy, ingress DROPPED by policy",
    ];
    assert_eq!(trace_visible(&snapshot, "cluster.local", &web, packet, &|_| false).lines, hidden);
}

/// Pod `web` on node `a`, with the fields `client`, and pod `db` on node `b`. The policy selects both.
fn shop(client: Value, policy: Value) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let mut add = |kind, namespace: &str, name: &str, body| {
        put(&mut snapshot, kind, namespace, name, json!({ "kubernetes.io/service-name": name }), body);
    };
    add(id::NAMESPACES, "", "kube-system", json!({}));
    add(id::SERVICES, "kube-system", "kube-dns", json!({ "spec": { "clusterIP": "10.96.0.10" } }));
    for (nth, node, name, mut spec) in [(1, "a", "web", client), (2, "b", "db", json!({}))] {
        let status = json!({ "addresses": [{ "type": "InternalIP", "address": format!("192.0.2.{nth}") }] });
        add(id::NODES, "", node, json!({ "spec": { "podCIDR": format!("10.244.{nth}.0/24") }, "status": status }));
        spec["nodeName"] = node.into();
        spec["containers"] =
            json!([{ "name": "c", "ports": [{ "name": "http", "containerPort": 8080, "hostPort": 81 }] }]);
        let status = json!({ "phase": "Running", "podIPs": [{ "ip": format!("10.244.{nth}.2") }] });
        add(id::PODS, "shop", name, json!({ "spec": spec, "status": status }));
    }
    let spec = json!({ "type": "NodePort", "clusterIP": "10.96.0.7", "ports": [{ "port": 80, "nodePort": 30080 }] });
    add(id::SERVICES, "shop", "db", json!({ "spec": spec }));
    let slice =
        json!({ "addressType": "IPv4", "endpoints": [{ "addresses": ["10.244.2.2"] }], "ports": [{ "port": 80 }] });
    add(id::ENDPOINT_SLICES, "shop", "db", slice);
    add(id::NETWORK_POLICIES, "shop", "policy", json!({ "spec": policy }));
    snapshot
}

fn web() -> ObjectKey {
    ObjectKey::new(id::PODS, "shop", "web")
}

fn trace_web(snapshot: &Snapshot, to: &str, port: u16) -> String {
    trace(snapshot, "cluster.local", &web(), TracedPacket { to, port, protocol: Protocol::Tcp }).join("\n")
}

#[test]
fn trace_and_reach_check_the_dns_query() {
    let block = |cidr: &str| json!({ "to": [{ "ipBlock": { "cidr": cidr } }] });
    let tcp = json!({ "ports": [{ "port": 53 }] });
    for (client, rule, is_dropped) in [
        (json!({}), json!({ "to": [{ "podSelector": {} }] }), true),
        (json!({}), json!({ "to": [{ "namespaceSelector": {} }] }), false),
        (json!({}), block("10.96.0.10/32"), false),
        (json!({}), block("10.244.1.1/32"), false),
        (json!({}), block("10.244.2.1/32"), true),
        (json!({}), tcp.clone(), true),
        (json!({ "dnsConfig": { "options": [{ "name": "use-vc" }] } }), tcp.clone(), false),
        (json!({ "dnsPolicy": "Default" }), tcp.clone(), false),
        (json!({ "dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true }), tcp, false),
    ] {
        let snapshot = shop(client, json!({ "podSelector": {}, "egress": [rule] }));
        let text = trace_web(&snapshot, "db", 80);
        assert_eq!(text.contains("DNS query to 10.96.0.10:53/udp: DROPPED"), is_dropped, "{rule}: {text}");
        let blocking = NamespacePolicies::new(&snapshot, "shop").blocking_dns(snapshot.get(&web()).unwrap());
        assert_eq!(blocking.len(), usize::from(is_dropped), "{rule}");
    }
}

#[test]
fn trace_and_reach_check_the_proxy() {
    for (rule, is_dropped) in [
        (json!({ "from": [{ "podSelector": {} }] }), true),
        (json!({ "from": [{ "namespaceSelector": {} }], "ports": [{ "port": "http" }] }), false),
        (json!({ "from": [{ "namespaceSelector": {} }], "ports": [{ "port": 80 }] }), true),
        (json!({ "from": [{ "ipBlock": { "cidr": "10.244.1.0/24" } }] }), false),
    ] {
        let snapshot = shop(json!({}), json!({ "podSelector": {}, "ingress": [rule] }));
        let packet = TracedPacket { to: "10.244.1.2", port: 8080, protocol: Protocol::Tcp };
        let lines = trace(&snapshot, "cluster.local", &ObjectKey::new(id::PODS, proxy::NAMESPACE, proxy::NAME), packet);
        assert_eq!(lines[1].contains("DROPPED"), is_dropped, "{rule}");
        let policies = NamespacePolicies::new(&snapshot, "shop");
        let blocking = policies.blocking_proxy(snapshot.get(&web()).unwrap(), Protocol::Tcp, 8080);
        assert_eq!(blocking.len(), usize::from(is_dropped), "{rule}");
    }
}

#[test]
fn trace_applies_policies_after_each_translation() {
    let pods = json!([{ "podSelector": {} }]);
    let policy = json!({ "podSelector": {}, "ingress": [{ "from": pods }], "egress": [{ "to": pods }] });
    let snapshot = shop(json!({ "hostAliases": [{ "ip": "10.244.2.2", "hostnames": ["alias"] }] }), policy);
    for (to, port, expected) in [
        ("db", 80, "declares port 8080, not 80; check the Service's targetPort"),
        ("db", 8080, "service shop/db does not have this port and protocol: refused"),
        ("db.", 80, "db is not a cluster name"),
        ("alias", 8080, "node a\nalias resolves to 10.244.2.2 in the pod's /etc/hosts"),
        ("10.96.0.10", 53, "(cluster DNS): egress DROPPED"),
        ("10.244.1.2", 8080, "(pod shop/web): egress no policy, ingress no policy"),
        ("192.0.2.1", 30080, "(pod shop/db): egress allowed, ingress allowed"),
        ("192.0.2.2", 30080, "(pod shop/db): egress DROPPED by policy, ingress DROPPED"),
        ("192.0.2.2", 81, "pod shop/db has this host port\n10.244.2.2:8080"),
        ("[fd00::1]", 80, "unreachable"),
    ] {
        let text = trace_web(&snapshot, to, port);
        assert!(text.contains(expected), "{to}:{port}: {text}");
    }
}

#[test]
fn trace_shows_the_wireguard_path() {
    let mut snapshot = shop(json!({}), json!({ "podSelector": {} }));
    let packet = TracedPacket { to: "db", port: 80, protocol: Protocol::Tcp };
    assert!(trace_visible(&snapshot, "cluster.local", &web(), packet, &|_| true).peers.is_empty());

    let record =
        TunnelRecord { key: TunnelKey([1; 32]), port: 1, stage: TunnelStage::Require, ..TunnelRecord::default() };
    let node = json!({ "metadata": { "name": "a", "annotations": { RECORD: record.to_annotation() } } });
    snapshot.put(Arc::new(Object::read(ObjectKey::new(id::NODES, "", "a"), Revision(99), node.to_string().into())));
    assert!(trace_visible(&snapshot, "cluster.local", &web(), packet, &|_| false).peers.is_empty());

    let peers =
        json!([{ "node": "b", "path": "relayed", "relay": "c", "lastHandshake": 5, "mtu": 1420 }, { "node": "c" }]);
    for (may_read_nodes, relay) in [(true, "c"), (false, "a voter")] {
        let mut trace = trace_visible(&snapshot, "cluster.local", &web(), packet, &|_| true);
        trace.add_paths(serde_json::from_value(json!({ "peers": peers })).ok(), Timestamp(9_000_000), may_read_nodes);
        let expected =
            format!("note: node a to node b: WireGuard, relayed by {relay}, last handshake 4s ago, MTU 1420");
        assert_eq!(trace.lines.last(), Some(&expected));
    }
}
