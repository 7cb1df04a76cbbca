//! Names of all forms, as the specification lists them.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::Projection as _;
use shoal_kube::object::Object;
use shoal_model::{ResourceId, Revision};

fn put(services: &mut Services, kind: ResourceId, name: &str, service: Option<&str>, mut body: Value) {
    let labels = service.map(|service| json!({ "kubernetes.io/service-name": service }));
    body["metadata"] = json!({ "name": name, "namespace": "shop", "labels": labels });
    let object = Object::read(ObjectKey::new(kind, "shop", name), Revision(1), body.to_string().into());
    assert!(object.is_readable(), "{body}");
    services.put(&Arc::new(object));
}

fn shop() -> Services {
    let mut services = Services::default();
    let ports = json!([{ "name": "sql", "port": 5432 }, { "name": "gossip", "port": 7000, "protocol": "UDP" }]);
    put(&mut services, id::SERVICES, "db", None, json!({ "spec": { "clusterIP": "10.96.0.9", "ports": ports } }));
    put(&mut services, id::SERVICES, "set", None, json!({ "spec": { "clusterIP": "None", "ports": ports } }));
    let external = json!({ "type": "ExternalName", "externalName": "DB.example.com." });
    put(&mut services, id::SERVICES, "far", None, json!({ "spec": external }));
    let endpoint = |address: &str, hostname: Value, ready: bool| json!({ "addresses": [address], "hostname": hostname, "conditions": { "ready": ready } });
    let endpoints = [
        endpoint("10.244.0.5", json!("set-0"), true),
        endpoint("10.244.1.6", Value::Null, true),
        endpoint("10.244.1.7", json!("set-2"), false),
    ];
    let ports = json!([{ "name": "sql", "port": 15432 }, { "name": "gossip", "port": 7000, "protocol": "UDP" }]);
    let slice = json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": ports });
    put(&mut services, id::ENDPOINT_SLICES, "set-x", Some("set"), slice);
    services
}

fn shown(known: Known) -> String {
    let record = |record| match record {
        NameRecord::Address(address) => address.to_string(),
        NameRecord::Service { port, target, addresses } => format!("{target}:{port} {addresses:?}"),
        NameRecord::Pointer(name) => name,
        NameRecord::Text(text) => format!("{text:?}"),
    };
    match known {
        Known::Foreign => "foreign".into(),
        Known::Absent => "absent".into(),
        Known::Alias(name) => format!("-> {name}"),
        Known::Records(records) => records.into_iter().map(record).collect::<Vec<_>>().join(", "),
    }
}

#[test]
fn every_form_of_a_name_has_its_records() {
    use RecordKind::{Pointer, Service, Text, V4, V6};
    let services = shop();
    let table = [
        ("db.shop.svc.cluster.local", V4, "10.96.0.9"),
        ("db.shop.svc.cluster.local", V6, ""),
        ("set.shop.svc.cluster.local", V4, "10.244.0.5, 10.244.1.6"),
        ("set-0.set.shop.svc.cluster.local", V4, "10.244.0.5"),
        ("set-2.set.shop.svc.cluster.local", V4, "absent"),
        ("10-244-1-6.set.shop.svc.cluster.local", V4, "10.244.1.6"),
        ("10-244-1-6.shop.pod.cluster.local", V4, "10.244.1.6"),
        ("nobody.shop.pod.cluster.local", V4, "absent"),
        ("far.shop.svc.cluster.local", V4, "-> db.example.com"),
        ("_sql._tcp.db.shop.svc.cluster.local", Service, "db.shop.svc.cluster.local:5432 [10.96.0.9]"),
        ("_sql._udp.db.shop.svc.cluster.local", Service, ""),
        ("_web._tcp.db.shop.svc.cluster.local", Service, "absent"),
        (
            "_sql._tcp.set.shop.svc.cluster.local",
            Service,
            "10-244-1-6.set.shop.svc.cluster.local:15432 [10.244.1.6], set-0.set.shop.svc.cluster.local:15432 [10.244.0.5]",
        ),
        ("9.0.96.10.in-addr.arpa", Pointer, "db.shop.svc.cluster.local"),
        ("5.0.244.10.in-addr.arpa", Pointer, "set-0.set.shop.svc.cluster.local"),
        ("1.2.0.192.in-addr.arpa", Pointer, "foreign"),
        ("dns-version.cluster.local", Text, "\"1.1.0\""),
        ("shop.svc.cluster.local", V4, ""),
        ("bar.svc.cluster.local", V4, "absent"),
        ("nothing.shop.svc.cluster.local", V4, "absent"),
        ("example.com.shop.svc.cluster.local", V4, "absent"),
        ("mycluster.local", V4, "foreign"),
        ("example.com", V4, "foreign"),
        ("cluster.local", V4, ""),
    ];
    for (name, kind, expect) in table {
        assert_eq!(shown(resolve(&services, "cluster.local", name, kind)), expect, "{name} {kind:?}");
    }
}
