//! Policies as objects, and what becomes of them on a node.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;
use crate::net::Protocol;
use shoal_model::{ObjectKey, ResourceId, Revision};

fn put(snapshot: &mut Snapshot, kind: ResourceId, namespace: &str, name: &str, labels: Value, mut body: Value) {
    body["metadata"] =
        json!({ "name": name, "namespace": namespace, "labels": labels, "uid": format!("{namespace}-{name}") });
    let revision = Revision(snapshot.revision().0 + 1);
    let object = Object::read(ObjectKey::new(kind, namespace, name), revision, body.to_string().into());
    assert!(object.is_readable(), "{body}");
    snapshot.put(Arc::new(object));
}

fn pod(snapshot: &mut Snapshot, namespace: &str, name: &str, address: &str) {
    let ports = json!([{ "name": "web", "containerPort": 8080 }, { "containerPort": 9090 }]);
    let body = json!({
        "spec": { "nodeName": if name == "far" { "other" } else { "here" }, "containers": [{ "name": "c", "ports": ports }] },
        "status": { "podIPs": [{ "ip": address }], "phase": "Running" },
    });
    put(snapshot, id::PODS, namespace, name, json!({ "app": name }), body);
}

fn shop(policies: &[Value]) -> PolicyTable {
    let mut snapshot = Snapshot::default();
    for (name, team) in [("shop", "a"), ("lab", "b"), ("kube-system", "ops")] {
        let labels = json!({ "kubernetes.io/metadata.name": name, "team": team });
        put(&mut snapshot, id::NAMESPACES, "", name, labels, json!({}));
    }
    for (name, nth) in [("here", 0), ("other", 1)] {
        let addresses = json!([{ "type": "InternalIP", "address": format!("192.0.2.{}", nth + 1) }]);
        let body = json!({ "spec": { "podCIDR": format!("10.244.{nth}.0/24") }, "status": { "addresses": addresses } });
        put(&mut snapshot, id::NODES, "", name, json!({}), body);
    }
    pod(&mut snapshot, "shop", "db", "10.244.0.2");
    pod(&mut snapshot, "shop", "web", "10.244.0.3");
    pod(&mut snapshot, "shop", "far", "10.244.1.4");
    pod(&mut snapshot, "lab", "db", "10.244.0.5");
    for (nth, spec) in policies.iter().enumerate() {
        put(&mut snapshot, id::NETWORK_POLICIES, "shop", &format!("p{nth}"), json!({}), json!({ "spec": spec }));
    }
    let scope = PolicyScope { node: "here", dns: "10.96.0.10".parse().ok(), starting: &[] };
    let on_replica = table(&snapshot, &scope);
    let far = snapshot.remove(&ObjectKey::new(id::PODS, "shop", "far")).unwrap();
    let mut sent = crate::Directories::default();
    crate::Projection::put(Arc::make_mut(&mut sent.pods), &far);
    snapshot.set_sent(sent);
    assert_eq!(table(&snapshot, &scope), on_replica, "a worker has other nodes' pods in its directory");
    on_replica
}

fn side(table: &PolicyTable, allowed: &Allowed) -> String {
    let addresses = |name| table.peers[name].iter().map(ToString::to_string).collect::<Vec<_>>().join("+");
    let peer = match &allowed.peer {
        PolicyPeer::Anybody => "*".to_owned(),
        PolicyPeer::Block(range, except) => format!("{range}-{except:?}"),
        PolicyPeer::Pods(name) => addresses(name),
    };
    let ports = match &allowed.ports {
        Ports::All => String::new(),
        Ports::Of(protocol) => format!(" {protocol:?}"),
        Ports::Range(protocol, first, last) => format!(" {protocol:?} {first}-{last}"),
        Ports::Named(name) => format!(" {:?}", table.named[name]),
    };
    peer + &ports
}

/// What each pod of the node may take and send.
fn check(policies: &[Value], expect: &[&str]) {
    let table = shop(policies);
    let all = |allowed: &Option<BTreeSet<Allowed>>| match allowed {
        None => "open".to_owned(),
        Some(allowed) => allowed.iter().map(|one| side(&table, one)).collect::<Vec<_>>().join(", "),
    };
    let line = |(pod, isolation): (&IpAddr, &Isolation)| {
        format!("{pod} in [{}] out [{}] dns {:?}", all(&isolation.ingress), all(&isolation.egress), isolation.dns)
    };
    assert_eq!(table.pods.iter().map(line).collect::<Vec<_>>(), expect, "{policies:?}");
}

#[test]
fn rules_become_what_is_let_through() {
    check(&[], &[]);
    check(
        &[json!({ "podSelector": {}, "policyTypes": ["Ingress"] })],
        &["10.244.0.2 in [] out [open] dns {}", "10.244.0.3 in [] out [open] dns {}"],
    );
    let of = |app: &str| json!({ "matchLabels": { "app": app } });
    let from = json!([
        { "podSelector": { "matchExpressions": [{ "key": "app", "operator": "In", "values": ["web", "far"] }] } },
        { "namespaceSelector": { "matchLabels": { "team": "b" } }, "podSelector": {} },
        { "ipBlock": { "cidr": "192.0.2.0/24", "except": ["192.0.2.9/32"] } },
    ]);
    let ports = json!([{ "port": "web" }, { "port": 9000, "endPort": 9010, "protocol": "UDP" }]);
    check(
        &[
            json!({ "podSelector": of("db"), "policyTypes": ["Ingress"], "ingress": [{ "from": from, "ports": ports }] }),
        ],
        &["10.244.0.2 in [192.0.2.0/24-[Cidr { network: 192.0.2.9, prefix: 32 }] Tcp 8080-8080, \
           192.0.2.0/24-[Cidr { network: 192.0.2.9, prefix: 32 }] Udp 9000-9010, \
           10.244.0.5 Tcp 8080-8080, 10.244.0.5 Udp 9000-9010, \
           10.244.0.1+10.244.1.1 Tcp 8080-8080, 10.244.0.1+10.244.1.1 Udp 9000-9010, \
           10.244.0.3+10.244.1.4 Tcp 8080-8080, 10.244.0.3+10.244.1.4 Udp 9000-9010] out [open] dns {}"],
    );
    check(
        &[
            json!({ "podSelector": of("web"), "policyTypes": ["Ingress"], "ingress": [{}] }),
            json!({ "podSelector": of("web"), "policyTypes": ["Egress"], "egress": [{ "to": [{ "podSelector": of("db") }], "ports": [{ "port": "web" }] }] }),
        ],
        &["10.244.0.3 in [*] out [* {(10.244.0.2, Tcp, 8080)}] dns {}"],
    );
}

#[test]
fn every_way_to_write_dns_opens_it() {
    let system = json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } });
    let pods = json!({ "matchLabels": { "k8s-app": "kube-dns" } });
    let udp = json!([{ "port": 53, "protocol": "UDP" }]);
    let both = json!([{ "port": 53, "protocol": "UDP" }, { "port": 53, "protocol": "TCP" }]);
    for (to, ports, expect) in [
        (json!([{ "namespaceSelector": system, "podSelector": pods }]), &udp, "{Udp}"),
        (json!([{ "namespaceSelector": {}, "podSelector": pods }]), &both, "{Tcp, Udp}"),
        (json!([{ "namespaceSelector": {} }]), &json!([{ "port": "dns", "protocol": "UDP" }]), "{Udp}"),
        (json!([{ "ipBlock": { "cidr": "10.96.0.10/32" } }]), &both, "{Tcp, Udp}"),
        (json!([]), &udp, "{Udp}"),
        (json!([{ "podSelector": pods }]), &both, "{}"),
        (json!([{ "namespaceSelector": system }]), &json!([{ "port": 443 }]), "{}"),
        (json!([{ "ipBlock": { "cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"] } }]), &both, "{}"),
    ] {
        let spec = json!({ "podSelector": {}, "policyTypes": ["Egress"], "egress": [{ "to": to, "ports": ports }] });
        let table = shop(std::slice::from_ref(&spec));
        assert_eq!(format!("{:?}", table.pods[&"10.244.0.2".parse::<IpAddr>().unwrap()].dns), expect, "{spec}");
    }
}

#[test]
fn proxy_is_admitted_by_its_identity_or_by_an_address_of_its_node() {
    let system = json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } });
    let named = |name: &str| json!({ "matchLabels": { "app.kubernetes.io/name": name } });
    // The proxy of this node on the bridge, and that of the other node on a direct route and in the tunnel.
    let sources = ["10.244.0.1", "192.0.2.2", "10.244.1.0"].map(|address| address.parse::<IpAddr>().unwrap());
    let pod = "10.244.0.2".parse().unwrap();
    for (peer, expect) in [
        (json!({ "namespaceSelector": system, "podSelector": named("shoal-ingress") }), [true; 3]),
        (json!({ "namespaceSelector": {} }), [true; 3]),
        (json!({ "namespaceSelector": system, "podSelector": named("other") }), [false; 3]),
        (json!({ "namespaceSelector": { "matchLabels": { "team": "a" } } }), [false; 3]),
        (json!({ "podSelector": named("shoal-ingress") }), [false; 3]),
        (json!({ "ipBlock": { "cidr": "192.0.2.0/24" } }), [true; 3]),
        (json!({ "ipBlock": { "cidr": "10.244.0.0/16" } }), [true; 3]),
        (json!({ "ipBlock": { "cidr": "192.0.2.0/24", "except": ["192.0.2.1/32"] } }), [false, true, true]),
        (json!({ "ipBlock": { "cidr": "198.51.100.0/24" } }), [false; 3]),
    ] {
        let table =
            shop(&[json!({ "podSelector": {}, "ingress": [{ "from": [peer], "ports": [{ "port": "web" }] }] })]);
        let admits = |port| sources.map(|from| table.proxy_ingress(pod, from, Protocol::Tcp, port) == Some(true));
        assert_eq!((admits(8080), admits(9090)), (expect, [false; 3]), "{peer}");
        assert_eq!(sources.iter().all(|from| table.proxy_sources.contains(from)), expect != [false; 3], "{peer}");
        if peer.get("ipBlock").is_none() {
            assert_eq!(table.ingress(pod, sources[1], Protocol::Tcp, 8080), Some(false), "the node's other traffic");
        }
    }
}

#[test]
fn ip_block_treats_the_bridge_address_like_its_node() {
    // The other node's address, its bridge, and one of its pods.
    let sources = ["192.0.2.2", "10.244.1.1", "10.244.1.4"].map(|address| address.parse::<IpAddr>().unwrap());
    let pod = "10.244.0.2".parse().unwrap();
    for (block, expect) in [
        (json!({ "cidr": "192.0.2.2/32" }), [true, true, false]),
        (json!({ "cidr": "192.0.2.0/24", "except": ["192.0.2.2/32"] }), [false, false, false]),
        (json!({ "cidr": "0.0.0.0/0", "except": ["10.244.0.0/16"] }), [true, true, false]),
        (json!({ "cidr": "0.0.0.0/0", "except": ["192.0.2.0/24"] }), [false, false, true]),
        (json!({ "cidr": "10.244.0.0/16" }), [false, true, true]),
    ] {
        let peers = json!([{ "ipBlock": block }]);
        let table = shop(&[json!({ "podSelector": {}, "ingress": [{ "from": peers }], "egress": [{ "to": peers }] })]);
        assert_eq!(sources.map(|from| table.ingress(pod, from, Protocol::Tcp, 80) == Some(true)), expect, "{block}");
        let [_, to_bridge, to_pod] = sources.map(|to| table.egress(pod, to, Protocol::Tcp, 80));
        assert_eq!(to_bridge, to_pod, "the tunnel does not change a destination: {block}");
    }
}

#[test]
fn policies_keep_applying_to_a_pod_that_the_store_does_not_list() {
    let [db, web, far] = ["10.244.0.2", "10.244.0.3", "10.244.1.4"].map(|address| address.parse::<IpAddr>().unwrap());
    let attached = |uid: &str| {
        [(uid, db), ("shop-web", web)].map(|(uid, address)| crate::net::boundary::AttachedPod {
            uid: uid.to_owned(),
            namespace: None,
            addresses: vec![address],
        })
    };
    let mut old = Snapshot::default();
    pod(&mut old, "shop", "web", "10.244.0.3");
    let without_policy = old.clone();
    let spec = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": {} }] }] });
    put(&mut old, id::NETWORK_POLICIES, "shop", "own", json!({}), json!({ "spec": spec }));
    let mut current = old.clone();
    pod(&mut current, "shop", "db", "10.244.0.2");
    let before = kept::enforced(&current, "here", None, &attached("shop-db"), &EnforcedPolicies::default());
    let saved: EnforcedPolicies = serde_json::from_value(json!(before)).unwrap();

    assert_eq!(kept::enforced(&old, "here", None, &attached("shop-db"), &saved), before);
    let table = kept::enforced(&without_policy, "here", None, &attached("shop-db"), &saved).table;
    assert_eq!([web, far].map(|from| table.ingress(db, from, Protocol::Tcp, 80)), [Some(true), Some(false)]);
    let table = kept::enforced(&old, "here", None, &attached("successor"), &saved).table;
    assert_eq!(table.ingress(db, far, Protocol::Tcp, 80), None, "another pod has the address now");
    assert_eq!(table.ingress(web, db, Protocol::Tcp, 80), Some(false));
}
