//! Services as objects, and what a node makes of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::Services;
use super::table::{Backends, Clients, Frontend, NodeLocation, ServiceTable};
use crate::Projection as _;
use crate::net::Protocol;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};

fn object(kind: shoal_model::ResourceId, name: &str, mut body: Value, labels: Value) -> Arc<Object> {
    body["metadata"] = json!({ "name": name, "namespace": "shop", "labels": labels });
    let object = Object::read(ObjectKey::new(kind, "shop", name), Revision(1), body.to_string().into());
    assert!(object.is_readable(), "{body}");
    Arc::new(object)
}

fn service(spec: Value) -> Arc<Object> {
    let mut whole = json!({ "clusterIP": "10.96.0.5", "ports": [{ "name": "web", "port": 80, "nodePort": 30080 }] });
    spec.as_object().unwrap().iter().for_each(|(field, value)| whole[field] = value.clone());
    object(id::SERVICES, "db", json!({ "spec": whole }), json!({}))
}

/// A slice from words such as `a1+`: on node `a`, address 10.0.0.1, ready (`-` not, `~` serving while it is going).
fn slice(name: &str, endpoints: &str, hints: Value) -> Arc<Object> {
    let endpoint = |word: &str| {
        let (node, rest) = word.split_at(1);
        let (number, state) = rest.split_at(rest.len() - 1);
        json!({
            "addresses": [format!("10.0.0.{number}")], "nodeName": node, "hints": hints.get(node),
            "conditions": { "ready": state == "+", "serving": state != "-", "terminating": state == "~" },
        })
    };
    let endpoints: Vec<Value> = endpoints.split_whitespace().map(endpoint).collect();
    let body = json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": [{ "name": "web", "port": 8080 }] });
    object(id::ENDPOINT_SLICES, name, body, json!({ "kubernetes.io/service-name": "db" }))
}

fn place(doubted: &[&str]) -> NodeLocation {
    let doubted = Arc::new(doubted.iter().map(|node| (*node).to_owned()).collect());
    let (mut reserved, [own, other]) = (
        crate::cluster::directory::NodeAddresses::default(),
        ["192.0.2.1:6443", "192.0.2.9:1"].map(|at| [at.parse().unwrap()]),
    );
    // Two nodes have named one address, and one of them has moved.
    [(&[][..], &own), (&[], &own), (&own, &other)]
        .into_iter()
        .for_each(|(before, after)| reserved.replace(before, after));
    NodeLocation { node: "a".into(), zone: Some("west".into()), doubted, reserved }
}

#[test]
fn the_address_of_a_new_node_changes_only_services_with_addresses_outside_and_no_port_of_nodes() {
    let key = ObjectKey::new(id::SERVICES, "shop", "db");
    let (before, mut after) = (place(&[]), place(&[]));
    after.reserved.replace(&[], &["0.0.0.0:30080", "192.0.2.7:80"].map(|at| at.parse().unwrap()));
    for (external, fronts) in [(json!([]), [2, 2]), (json!(["192.0.2.7"]), [3, 2])] {
        let (mut services, mut table) = (Services::default(), ServiceTable::default());
        let ports = json!([{ "name": "web", "port": 80, "nodePort": 30080 }]);
        services.put(&service(json!({ "type": "NodePort", "externalIPs": external, "ports": ports })));
        let counts = [&before, &after].map(|place| {
            table.update(&key, &services, place);
            table.all().count()
        });
        assert_eq!(counts, fronts);
        assert_eq!(after.changes(&before, &services).unwrap().len(), fronts[0] - fronts[1]);
        assert_eq!(before.changes(&before, &services), Some(Vec::new()));
        assert_eq!(place(&["b"]).changes(&before, &services), None);
    }
}

fn shown(lead: &Backends) -> String {
    let targets: Vec<String> =
        lead.targets.iter().map(|(address, _)| address.to_string().replace("10.0.0.", "")).collect();
    let none = if lead.silent { "silence" } else { "refusal" };
    if targets.is_empty() { none.to_owned() } else { targets.join(" ") }
}

/// Where each front of the service leads on node `a`, which suspects `doubted`.
fn check(spec: Value, endpoints: &str, hints: Value, doubted: &[&str], expect: &[(&str, &str)]) {
    let mut services = Services::default();
    services.put(&service(spec.clone()));
    services.put(&slice("one", endpoints, hints));
    let mut table = ServiceTable::default();
    table.update(&ObjectKey::new(id::SERVICES, "shop", "db"), &services, &place(doubted));
    let name = |front: &Frontend| {
        let inside = if front.clients == Clients::Cluster { "inside " } else { "" };
        format!("{inside}{}:{}", front.address, front.port)
    };
    let got: BTreeMap<String, String> = table.all().map(|(front, lead)| (name(front), shown(lead))).collect();
    let expect: BTreeMap<String, String> =
        expect.iter().map(|(front, lead)| ((*front).to_owned(), (*lead).to_owned())).collect();
    assert_eq!(got, expect, "{spec} {endpoints} {doubted:?}");
}

#[test]
fn who_is_led_where() {
    let none = json!({});
    let plain = |endpoints, doubted: &[&str], lead| {
        check(json!({}), endpoints, json!({}), doubted, &[("10.96.0.5:80", lead), ("0.0.0.0:30080", lead)]);
    };
    plain("a1+ b2+ b3-", &[], "1 2");
    plain("a1- b2~", &[], "2");
    plain("a1-", &[], "refusal");
    plain("", &[], "refusal");
    plain("a1+ b2+ b3+", &["b"], "1");
    plain("b2+ b3+", &["b"], "2 3");
    let local = json!({ "internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local" });
    let both = |lead| [("10.96.0.5:80", lead), ("0.0.0.0:30080", lead), ("inside 0.0.0.0:30080", "1 2")];
    check(local.clone(), "a1+ b2+", none.clone(), &[], &both("1"));
    check(local.clone(), "b1+ b2+", none.clone(), &[], &both("silence"));
    check(local, "a1~ b2~", none, &[], &both("1"));
}

#[test]
fn hints_count_where_all_endpoints_have_them_and_one_is_for_this_node() {
    let zone = |name: &str| json!({ "forZones": [{ "name": name }] });
    let node = |name: &str| json!({ "forNodes": [{ "name": name }], "forZones": [{ "name": "west" }] });
    let lead = |endpoints, hints, lead| {
        check(json!({}), endpoints, hints, &[], &[("10.96.0.5:80", lead), ("0.0.0.0:30080", lead)]);
    };
    lead("b1+ c2+", json!({ "b": zone("west"), "c": zone("east") }), "1");
    lead("b1+ c2+", json!({ "b": zone("north"), "c": zone("east") }), "1 2");
    lead("b1+ c2+", json!({ "b": zone("west") }), "1 2");
    lead("a1+ b2+", json!({ "a": node("a"), "b": node("b") }), "1");
    lead("b1- c2+", json!({ "b": zone("west"), "c": zone("east") }), "2");
}

#[test]
fn of_two_services_at_one_address_the_older_one_has_it_until_it_goes() {
    let claim = |name: &str, created: &str| {
        let spec = json!({ "ports": [{ "port": 80 }], "externalIPs": ["192.0.2.9"] });
        let body = json!({
            "metadata": { "name": name, "namespace": "shop", "creationTimestamp": created }, "spec": spec,
        });
        Arc::new(Object::read(ObjectKey::new(id::SERVICES, "shop", name), Revision(1), body.to_string().into()))
    };
    let (old, new) = (claim("old", "2026-01-01T00:00:00Z"), claim("new", "2026-02-01T00:00:00Z"));
    let (mut services, mut table) = (Services::default(), ServiceTable::default());
    services.put(&new);
    assert_eq!(table.update(&new.key, &services, &place(&[])).len(), 1);
    services.put(&old);
    assert_eq!(table.update(&old.key, &services, &place(&[])).len(), 0, "both lead to nobody");
    let front = *table.all().next().unwrap().0;
    assert_eq!((table.owner(&front), front.protocol), (Some(&old.key), Protocol::Tcp));
    services.remove(&old);
    table.update(&old.key, &services, &place(&[]));
    assert_eq!(table.owner(&front), Some(&new.key));
    services.remove(&new);
    let gone = table.update(&new.key, &services, &place(&[]));
    assert_eq!((gone.get(&front), table.all().count()), (Some(&None), 0));
}

#[test]
fn nobody_takes_a_nodes_api_or_another_services_own_address() {
    let external =
        |address: &str, port: u16| json!({ "externalIPs": [address], "ports": [{ "name": "web", "port": port }] });
    let refused = "refusal";
    check(external("192.0.2.1", 6443), "", json!({}), &[], &[("10.96.0.5:6443", refused)]);
    check(external("192.0.2.1", 80), "", json!({}), &[], &[("10.96.0.5:80", refused), ("192.0.2.1:80", refused)]);
    let (mut services, mut table) = (Services::default(), ServiceTable::default());
    let of = |name: &str, created: &str, spec: Value| {
        let metadata = json!({ "name": name, "namespace": "shop", "creationTimestamp": created });
        let body = json!({ "metadata": metadata, "spec": spec });
        Arc::new(Object::read(ObjectKey::new(id::SERVICES, "shop", name), Revision(1), body.to_string().into()))
    };
    let thief = of("thief", "2026-01-01T00:00:00Z", json!({ "externalIPs": ["10.96.0.7"], "ports": [{ "port": 80 }] }));
    let owner = of("owner", "2026-02-01T00:00:00Z", json!({ "clusterIP": "10.96.0.7", "ports": [{ "port": 80 }] }));
    for service in [&thief, &owner] {
        services.put(service);
        table.update(&service.key, &services, &place(&[]));
    }
    let front = *table.all().next().unwrap().0;
    assert_eq!(table.owner(&front), Some(&owner.key));
}

#[test]
fn ranges_that_others_cover_and_addresses_of_every_machine_are_left_out() {
    let facts = |spec: Value| super::facts::read_service(&service(spec)).unwrap();
    let ranges = json!(["10.1.0.0/16", " 10.0.0.0/8 ", "192.0.2.0/24", "10.0.0.0/8"]);
    let balanced = facts(json!({ "type": "LoadBalancer", "loadBalancerSourceRanges": ranges }));
    let sources: Vec<String> = balanced.sources.iter().map(ToString::to_string).collect();
    assert_eq!(sources, ["10.0.0.0/8", "192.0.2.0/24"]);
    let external = facts(json!({ "externalIPs": ["127.0.0.1", "0.0.0.0", "192.0.2.7"] })).external;
    assert_eq!(external, ["192.0.2.7".parse::<std::net::IpAddr>().unwrap()]);
}

/// The object with one more label or annotation.
fn with_metadata(object: &Object, kind: &str, key: &str, value: &str) -> Arc<Object> {
    let mut body = object.value().unwrap();
    body["metadata"][kind][key] = value.into();
    Arc::new(Object::read(object.key.clone(), Revision(2), body.to_string().into()))
}

#[test]
fn the_source_ranges_annotation_applies_if_the_field_is_empty() {
    for (field, annotation, expect) in [
        (json!([]), " 203.0.113.0/24, 2001:db8::/32 ", &["203.0.113.0/24", "2001:db8::/32"][..]),
        (json!(["10.0.0.0/8"]), "203.0.113.0/24", &["10.0.0.0/8"]),
        (json!(null), " ", &[]),
    ] {
        let plain = service(json!({ "type": "LoadBalancer", "loadBalancerSourceRanges": field }));
        let key = "service.beta.kubernetes.io/load-balancer-source-ranges";
        let facts = super::facts::read_service(&with_metadata(&plain, "annotations", key, annotation)).unwrap();
        assert_eq!(facts.sources.iter().map(ToString::to_string).collect::<Vec<_>>(), expect);
    }
}

#[test]
fn services_of_another_proxy_and_headless_slices_get_no_rules_but_keep_their_endpoints() {
    let (mut services, mut table, plain) = (Services::default(), ServiceTable::default(), service(json!({})));
    services.put(&slice("one", "a1+", json!({})));
    services.put(&with_metadata(&slice("two", "a2+", json!({})), "labels", "service.kubernetes.io/headless", ""));
    let delegated = with_metadata(&plain, "labels", "service.kubernetes.io/service-proxy-name", "other");
    for (object, expect) in [(&plain, &["1", "1"][..]), (&delegated, &["delegated"]), (&plain, &["1", "1"])] {
        services.put(object);
        table.update(&plain.key, &services, &place(&[]));
        let show = |backends: &Backends| if backends.is_delegated { "delegated".to_owned() } else { shown(backends) };
        assert_eq!(table.all().map(|(_, backends)| show(backends)).collect::<Vec<_>>(), expect);
        assert_eq!(services.behind(&plain.key, "web").count(), 2);
    }
}

#[test]
fn the_health_check_counts_each_ready_local_endpoint_once() {
    for (one, two, expect) in [("a1+ a2+ b3+", "a1+", 2), ("a1~ b3+", "a2-", 0), ("a1~", "a2+", 1)] {
        let (mut services, service) = (Services::default(), service(json!({})));
        for object in [&service, &slice("one", one, json!({})), &slice("two", two, json!({}))] {
            services.put(object);
        }
        assert_eq!(services.ready_on_node(&service.key, "a"), expect, "{one} / {two}");
    }
}

#[test]
fn external_ips_of_one_family_share_their_backends() {
    let external = ["192.0.2.7", "192.0.2.8", "2001:db8::1"];
    let object = service(json!({ "externalIPs": external }));
    let mut services = Services::default();
    services.put(&object);
    services.put(&slice("one", "a1+", json!({})));
    let mut table = ServiceTable::default();
    table.update(&object.key, &services, &place(&[]));
    let [first, second, ipv6] =
        external.map(|ip| table.all().find(|(front, _)| front.address.to_string() == ip).unwrap().1);
    assert!(Arc::ptr_eq(first, second));
    assert_eq!((first.targets.len(), ipv6.targets.len()), (1, 0));
}

#[test]
fn source_ranges_cover_node_ports_only_under_the_built_in_load_balancer() {
    for (class, is_default_balancer, is_covered) in
        [(None, true, true), (None, false, false), (Some("shoal.dev/l2"), false, true), (Some("a/b"), true, false)]
    {
        let ranges = json!(["192.0.2.0/24"]);
        let object =
            service(json!({ "type": "LoadBalancer", "loadBalancerClass": class, "loadBalancerSourceRanges": ranges }));
        let mut services = Services::default();
        services.put(&object);
        let mut table = ServiceTable::default().with_default_balancer(is_default_balancer);
        table.update(&object.key, &services, &place(&[]));
        let guarded: Vec<_> = table.all().map(|(front, backends)| (front.port, !backends.sources.is_empty())).collect();
        assert_eq!(guarded, [(30080, is_covered), (80, false)], "{class:?}");
    }
}
