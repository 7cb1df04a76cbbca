//! The boundary of a node, the survey and the trace of an outside source.

use std::sync::Arc;

use serde_json::{Value, json};

use super::survey::{condense, outside_sources};
use super::*;
use crate::net::Protocol;
use crate::net::trace::{TracedPacket, trace};
use shoal_model::{ResourceId, Revision};

fn put(snapshot: &mut Snapshot, kind: ResourceId, namespace: &str, name: &str, labels: &Value, mut body: Value) {
    body["metadata"] = json!({ "name": name, "namespace": namespace, "labels": labels, "uid": name });
    let revision = Revision(snapshot.revision().0 + 1);
    snapshot.put(Arc::new(Object::read(ObjectKey::new(kind, namespace, name), revision, body.to_string().into())));
}

fn cluster(kube_system: &Value) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let none = json!({});
    put(&mut snapshot, id::NAMESPACES, "", "kube-system", kube_system, json!({}));
    put(&mut snapshot, id::NAMESPACES, "", "cloud", &json!({ ALLOW_LINK_LOCAL: "true" }), json!({}));
    put(&mut snapshot, id::NAMESPACES, "", "shop", &none, json!({}));
    let status = json!({ "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }] });
    put(&mut snapshot, id::NODES, "", "a", &none, json!({ "spec": { "podCIDR": "10.244.0.0/24" }, "status": status }));
    let ports = json!([{ "port": 80, "nodePort": 30080 }]);
    let ranges = json!(["192.0.2.0/24"]);
    let spec =
        json!({ "type": "LoadBalancer", "clusterIP": "10.43.0.7", "ports": ports, "loadBalancerSourceRanges": ranges });
    let condition = json!({
        "type": "shoal.dev/AddressAssigned", "status": "True",
        "reason": "PoolAddress", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    put(
        &mut snapshot,
        id::SERVICES,
        "shop",
        "db",
        &none,
        json!({ "spec": spec, "status": { "conditions": [condition] } }),
    );
    let data = json!({ "data": { ROUTED_FROM: "198.51.100.0/24, 203.0.113.4-203.0.113.5" } });
    put(&mut snapshot, id::CONFIG_MAPS, settings::NAMESPACE, settings::NAME, &none, data);
    snapshot
}

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn boundary_exempts_kube_system_and_labelled_namespaces_from_link_local() {
    let pods = [("kube-system", "10.244.0.2"), ("cloud", "10.244.0.3"), ("shop", "10.244.0.4"), ("gone", "10.244.0.5")];
    let pods = pods.map(|(namespace, own)| AttachedPod {
        uid: own.to_owned(),
        namespace: Some(namespace.to_owned()),
        addresses: vec![address(own)],
    });
    let found = boundary(&cluster(&defaults::initial_labels()), &pods, false);
    assert_eq!(found.link_local_clients, ["10.244.0.2", "10.244.0.3"].map(address).into());
    assert_eq!((found.members, found.cluster_ips), ([address("192.0.2.1")].into(), [address("10.43.0.7")].into()));
    assert_eq!(format_ranges(&found.restrictions.routed_from), "198.51.100.0/24,203.0.113.4/31");
}

#[test]
fn boundary_restrictions_follow_the_record_and_the_cloud() {
    for (labels, is_routed_by_cloud, expect) in [
        (defaults::initial_labels(), false, (true, true)),
        (defaults::initial_labels(), true, (false, true)),
        (json!({}), false, (false, false)),
    ] {
        let found = boundary(&cluster(&labels), &[], is_routed_by_cloud).restrictions;
        assert_eq!((found.has_private_ranges, found.blocks_link_local), expect);
    }
}

#[test]
fn boundary_lists_its_effects_before_and_its_exemptions_after_the_upgrade() {
    let (before, after) = (cluster(&json!({})), cluster(&defaults::initial_labels()));
    assert!(upgrade_effects(&before)[1].ends_with("node ports of these Services: shop/db"));
    assert!(exemptions(&before).is_empty() && upgrade_effects(&after).is_empty());
    let lines = exemptions(&after);
    assert!(lines[0].ends_with(": 198.51.100.0/24, 203.0.113.4/31") && lines[1].ends_with(": cloud"), "{lines:?}");
}

#[test]
fn survey_finds_only_outside_sources_of_private_destinations() {
    let connections = [
        ("192.0.2.50", "10.244.0.2"),
        ("192.0.2.51", "10.43.0.7"),
        ("192.0.2.52", "192.0.2.1"),
        ("192.0.2.1", "10.244.0.2"),
        ("10.244.1.2", "10.43.0.7"),
    ];
    let connections = connections.map(|(from, to)| (address(from), address(to))).into();
    let sources = outside_sources(&cluster(&json!({})), "10.244.0.0/16".parse().unwrap(), &connections);
    assert_eq!(format_ranges(&sources), "192.0.2.50/32,192.0.2.51/32");
}

#[test]
fn survey_widens_sources_only_until_they_fit_the_setting() {
    let sources = |count: u8| (0..count).map(|nth| Cidr::single([192, 0, 2, nth].into())).collect::<Vec<_>>();
    assert_eq!(condense(sources(64)), sources(64));
    let widened = condense(sources(200));
    assert_eq!((widened.len(), widened[0].prefix()), (50, 30));
    assert!(sources(200).iter().all(|source| widened.iter().any(|range| range.covers(*source))));
}

#[test]
fn trace_from_an_outside_address_names_routed_from() {
    let snapshot = cluster(&defaults::initial_labels());
    for (source, to, expect) in [
        ("192.0.2.50", "db", "10.43.0.7 is private, and network.routed_from does not contain 192.0.2.50: DROPPED"),
        ("198.51.100.9", "10.244.0.2", "10.244.0.2 is private, and network.routed_from contains 198.51.100.9: allowed"),
        ("192.0.2.1", "10.43.0.7", "10.43.0.7 admits pods and members: allowed"),
        ("192.0.2.50", "192.0.2.1", "192.0.2.1 is no pod address or cluster IP, so network.routed_from does not apply"),
    ] {
        let packet = TracedPacket { to, port: 80, protocol: Protocol::Tcp };
        let lines = trace(&snapshot, "cluster.local", &ObjectKey::new(id::PODS, "shop", source), packet);
        assert!(lines.iter().any(|line| line == expect), "{lines:?}");
    }
}
