//! Cluster names with the answers that CoreDNS gives for the same objects, and the entries of the DNS ConfigMap.

use serde_json::{Value, json};

use super::RecordKind::{Alias, Authority, NameServer, Other, Pointer, Service, Text, V4, V6};
use super::*;
use crate::net::services::delta_of;
use shoal_kube::object::Object;
use shoal_model::{ResourceId, Revision};

const DOMAIN: &str = "cluster.local";

fn put(snapshot: &mut Snapshot, kind: ResourceId, path: &str, mut body: Value) -> Arc<Object> {
    let (namespace, name) = path.split_once('/').unwrap();
    let service = name.split('.').next();
    body["metadata"]["name"] = json!(name);
    body["metadata"]["namespace"] = json!(namespace);
    body["metadata"]["labels"] = json!({ "kubernetes.io/service-name": service });
    let object = Arc::new(Object::read(ObjectKey::new(kind, namespace, name), Revision(1), body.to_string().into()));
    assert!(object.is_readable(), "{body}");
    snapshot.put(Arc::clone(&object));
    object
}

/// An EndpointSlice of endpoints given as address, hostname and readiness.
fn slice(ports: &Value, endpoints: &[(&str, &str, bool)]) -> Value {
    let endpoint = |&(address, hostname, ready): &(&str, &str, bool)| json!({ "addresses": [address], "hostname": hostname, "conditions": { "ready": ready } });
    json!({ "addressType": "IPv4", "ports": ports, "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>() })
}

fn shop() -> Snapshot {
    let mut snapshot = Snapshot::default();
    let ports = json!([{ "name": "sql", "port": 5432 }, { "name": "gossip", "port": 7000, "protocol": "UDP" }]);
    for (path, spec) in [
        ("kube-system/kube-dns", json!({ "clusterIP": "10.96.0.10", "ports": [{ "port": 53 }] })),
        ("shop/db", json!({ "clusterIP": "10.96.0.9", "ports": ports })),
        ("shop/dual", json!({ "clusterIPs": ["10.96.0.8", "fd00::8"], "ports": [{ "port": 80 }] })),
        ("shop/set", json!({ "clusterIP": "None", "ports": ports })),
        ("shop/portless", json!({ "clusterIP": "None" })),
        ("shop/unready", json!({ "clusterIP": "None", "ports": ports })),
        ("shop/far", json!({ "type": "ExternalName", "externalName": "DB.example.com." })),
        ("shop/numeric", json!({ "type": "ExternalName", "externalName": "192.0.2.1" })),
    ] {
        put(&mut snapshot, id::SERVICES, path, json!({ "spec": spec }));
    }
    let ports = json!([{ "name": "sql", "port": 15432 }, { "name": "gossip", "port": 7000, "protocol": "UDP" }]);
    let set = [("10.244.0.5", "set-0", true), ("10.244.1.6", "", true), ("10.244.1.7", "set-2", false)];
    for (path, body) in [
        ("shop/set.a", slice(&ports, &set)),
        ("shop/db.a", slice(&ports, &[("10.244.0.4", "db-0", true), ("10.244.0.5", "", true)])),
        ("shop/portless.a", slice(&json!([]), &[("10.244.2.1", "", true), ("fd00:1::", "", true)])),
        ("shop/unready.a", slice(&ports, &[("10.244.3.1", "", false)])),
    ] {
        put(&mut snapshot, id::ENDPOINT_SLICES, path, body);
    }
    put(&mut snapshot, id::NAMESPACES, "/shop", json!({}));
    put(&mut snapshot, id::NAMESPACES, "/empty", json!({}));
    snapshot
}

fn configured(data: &Value) -> DnsZone {
    let mut snapshot = shop();
    put(&mut snapshot, id::CONFIG_MAPS, "kube-system/cluster-dns", json!({ "data": data }));
    zone_of(&snapshot)
}

/// Compares lookups with a table. `@` stands for the cluster domain.
fn check(zone: &DnsZone, table: &[(&str, RecordKind, &str)]) {
    let show = |record| match record {
        NameRecord::Address(address) => address.to_string(),
        NameRecord::Service { port, weight, target, addresses } => format!("{weight} {target}:{port} {addresses:?}"),
        NameRecord::Pointer(text) | NameRecord::Text(text) => text,
        NameRecord::NameServer(server, addresses) => format!("{server} {addresses:?}"),
        NameRecord::Authority => "SOA".to_owned(),
    };
    for &(name, kind, expected) in table {
        let name = name.replace('@', DOMAIN);
        let name = zone.rewrite(DOMAIN, &name).unwrap_or(name);
        let found = match zone.resolve(DOMAIN, &name, kind) {
            Known::Foreign => format!("forward {name} to {}", zone.config().stub_domain_of(&name).unwrap_or("default")),
            Known::Absent => "NXDOMAIN".to_owned(),
            Known::Alias(target) => format!("CNAME {target}"),
            Known::Records(records) => records.into_iter().map(show).collect::<Vec<_>>().join(", "),
        };
        assert_eq!(found.replace(DOMAIN, "@"), expected, "{name} {kind:?}");
    }
}

#[test]
fn services_endpoints_and_pods_have_addresses() {
    let table = [
        ("db.shop.svc.@", V4, "10.96.0.9"),
        ("db.shop.svc.@", V6, ""),
        ("db.shop.svc.@", Other, ""),
        ("dual.shop.svc.@", V6, "fd00::8"),
        ("db-0.db.shop.svc.@", V4, "10.244.0.4"),
        ("10-244-0-5.db.shop.svc.@", V4, "10.244.0.5"),
        ("10-244-0-4.db.shop.svc.@", V4, "NXDOMAIN"),
        ("set.shop.svc.@", V4, "10.244.0.5, 10.244.1.6"),
        ("set-0.set.shop.svc.@", V4, "10.244.0.5"),
        ("set-0.set.shop.svc.@", V6, ""),
        ("set-2.set.shop.svc.@", V4, "NXDOMAIN"),
        ("10-244-1-6.set.shop.svc.@", V4, "10.244.1.6"),
        ("portless.shop.svc.@", V4, "10.244.2.1"),
        ("fd00-1--0.portless.shop.svc.@", V6, "fd00:1::"),
        ("unready.shop.svc.@", V4, "NXDOMAIN"),
        ("_sql._tcp.db.shop.svc.@", V4, "10.96.0.9"),
        ("10-244-1-6.empty.pod.@", V4, "10.244.1.6"),
        ("fd00--6.empty.pod.@", V6, "fd00::6"),
        ("10-244-1-6.missing.pod.@", V4, "NXDOMAIN"),
        ("nobody.shop.pod.@", V4, "NXDOMAIN"),
        ("far.shop.svc.@", V4, "CNAME db.example.com"),
        ("far.shop.svc.@", Alias, "CNAME db.example.com"),
        ("far.shop.svc.@", Service, ""),
        ("x.far.shop.svc.@", V4, "NXDOMAIN"),
        ("numeric.shop.svc.@", V4, "NXDOMAIN"),
        ("nothing.shop.svc.@", V4, "NXDOMAIN"),
        ("example.com.shop.svc.@", V4, "NXDOMAIN"),
        ("my@", V4, "forward my@ to default"),
    ];
    check(&zone_of(&shop()), &table);
}

#[test]
fn srv_records_share_a_weight_of_100() {
    let table = [
        ("_sql._tcp.db.shop.svc.@", Service, "100 db.shop.svc.@:5432 [10.96.0.9]"),
        ("sql.tcp.db.shop.svc.@", Service, "100 db.shop.svc.@:5432 [10.96.0.9]"),
        ("db.shop.svc.@", Service, "50 db.shop.svc.@:5432 [10.96.0.9], 50 db.shop.svc.@:7000 []"),
        ("dual.shop.svc.@", Service, "50 dual.shop.svc.@:80 [10.96.0.8, fd00::8]"),
        ("_sql._udp.db.shop.svc.@", Service, "NXDOMAIN"),
        ("_web._tcp.db.shop.svc.@", Service, "NXDOMAIN"),
        ("_tcp.db.shop.svc.@", Service, "NXDOMAIN"),
        (
            "_sql._tcp.set.shop.svc.@",
            Service,
            "50 10-244-1-6.set.shop.svc.@:15432 [10.244.1.6], 50 set-0.set.shop.svc.@:15432 [10.244.0.5]",
        ),
        ("db-0.db.shop.svc.@", Service, "50 db-0.db.shop.svc.@:7000 [10.244.0.4], 50 db-0.db.shop.svc.@:15432 []"),
        ("portless.shop.svc.@", Service, ""),
        ("_sql._tcp.unready.shop.svc.@", Service, "NXDOMAIN"),
    ];
    check(&zone_of(&shop()), &table);
}

#[test]
fn the_zone_has_an_soa_a_name_server_and_empty_non_terminals() {
    let table = [
        ("@", Authority, "SOA"),
        ("@", NameServer, "kube-dns.kube-system.svc.@ [10.96.0.10]"),
        ("@", V4, ""),
        ("ns.dns.@", V4, "10.96.0.10"),
        ("dns-version.@", Text, "1.1.0"),
        ("svc.@", V4, ""),
        ("empty.svc.@", V4, ""),
        ("empty.pod.@", V4, ""),
        ("missing.svc.@", V4, "NXDOMAIN"),
        ("shop.other.@", V4, "NXDOMAIN"),
        ("nothing.shop.svc.@", Authority, ""),
        ("nothing.shop.svc.@", Text, "NXDOMAIN"),
    ];
    check(&zone_of(&shop()), &table);
}

#[test]
fn cluster_ips_and_ready_endpoints_have_ptr_records() {
    let v6 = format!("8.{}0.0.d.f.ip6.arpa", "0.".repeat(27));
    let table = [
        ("9.0.96.10.in-addr.arpa", Pointer, "db.shop.svc.@"),
        (&v6, Pointer, "dual.shop.svc.@"),
        ("5.0.244.10.in-addr.arpa", Pointer, "set-0.set.shop.svc.@, 10-244-0-5.db.shop.svc.@"),
        ("7.1.244.10.in-addr.arpa", Pointer, "forward 7.1.244.10.in-addr.arpa to default"),
        ("9.0.96.10.in-addr.arpa", V4, "forward 9.0.96.10.in-addr.arpa to default"),
    ];
    check(&zone_of(&shop()), &table);
}

#[test]
fn ptr_records_follow_changes_of_endpoint_slices() {
    let mut snapshot = shop();
    let mut zone = zone_of(&snapshot);
    let endpoints = [("10.244.1.6", "", false), ("10.244.1.7", "set-2", true)];
    let changed = put(&mut snapshot, id::ENDPOINT_SLICES, "shop/set.a", slice(&json!([]), &endpoints));
    let services = snapshot.projection::<Services>();
    let delta = delta_of(&services, &changed).unwrap();
    zone.update_services(services, &[delta]);
    let table = [
        ("5.0.244.10.in-addr.arpa", Pointer, "10-244-0-5.db.shop.svc.@"),
        ("6.1.244.10.in-addr.arpa", Pointer, "forward 6.1.244.10.in-addr.arpa to default"),
        ("7.1.244.10.in-addr.arpa", Pointer, "set-2.set.shop.svc.@"),
    ];
    check(&zone, &table);
}

#[test]
fn static_records_rewrites_and_stub_domains_apply_most_specific_first() {
    let zone = configured(&json!({
        "hosts": "# storage\r\n192.0.2.7 NAS.example. nas.old.example\r\n2001:db8::7 nas.example\n\
                  not an entry\n192.0.2.8 *.apps.example\n192.0.2.9 *.beta.apps.example # newer",
        "rewrites": "sql.example db.shop.svc.cluster.local\n*.shop.example *.shop.svc.cluster.local\n\
                     *.old.example www.corp.example\na.example b.example\nb.example a.example",
        "stubDomains": "corp.example 192.0.2.53\nlab.corp.example [2001:db8::53]:5353\n2.0.192.in-addr.arpa 192.0.2.53",
    }));
    let table = [
        ("nas.example", V4, "192.0.2.7"),
        ("nas.example", V6, "2001:db8::7"),
        ("nas.example", Text, ""),
        ("7.2.0.192.in-addr.arpa", Pointer, "nas.example, nas.old.example"),
        ("8.2.0.192.in-addr.arpa", Pointer, "forward 8.2.0.192.in-addr.arpa to 2.0.192.in-addr.arpa"),
        ("a.b.apps.example", V4, "192.0.2.8"),
        ("a.beta.apps.example", V4, "192.0.2.9"),
        ("apps.example", V4, "forward apps.example to default"),
        ("sql.example", V4, "10.96.0.9"),
        ("set-0.set.shop.example", V4, "10.244.0.5"),
        ("nas.old.example", V4, "192.0.2.7"),
        ("x.old.example", V4, "forward www.corp.example to corp.example"),
        ("a.example", V4, "forward b.example to default"),
        ("x.lab.corp.example", V4, "forward x.lab.corp.example to lab.corp.example"),
        ("notcorp.example", V4, "forward notcorp.example to default"),
    ];
    check(&zone, &table);
}

#[test]
fn wildcards_and_stub_domains_never_hide_cluster_names() {
    let zone = configured(&json!({
        "hosts": "192.0.2.1 *.local *.shop.svc.cluster.local",
        "rewrites": "*.local x.example\n*.old.svc.cluster.local *.shop.svc.cluster.local",
        "stubDomains": ". 192.0.2.53\nlocal 192.0.2.53\nconsul.cluster.local 192.0.2.54",
    }));
    let table = [
        ("db.shop.svc.@", V4, "10.96.0.9"),
        ("db.shop.svc.@", V6, ""),
        ("example.com.empty.svc.@", V4, "NXDOMAIN"),
        ("nothing.shop.svc.@", V4, "192.0.2.1"),
        ("db.old.svc.@", V4, "10.96.0.9"),
        ("web.consul.@", V4, "forward web.consul.@ to consul.@"),
        ("printer.local", V4, "forward x.example to "),
    ];
    check(&zone, &table);
}

#[test]
fn invalid_entries_are_reported_with_their_line_and_cause() {
    let many_domains = (0..65).map(|index| format!("d{index} 192.0.2.1")).collect::<Vec<_>>().join("\n");
    for (key, text, reason) in [
        ("Corefile", ".:53 {}", "unknown key"),
        ("hosts", "\nnas.example 192.0.2.7", "line 2: \"nas.example\" is not an IP address"),
        ("hosts", "192.0.2.7", "line 1: expected ADDRESS NAME"),
        ("hosts", "192.0.2.7 ok.example a..b", "line 1: \"a..b\" is not a DNS name"),
        ("hosts", "192.0.2.7 *", "line 1: \"*\" is not a DNS name"),
        ("rewrites", "rewrite name a.example b.example", "line 1: expected NAME TARGET"),
        ("rewrites", "a.example 192.0.2.7", "line 1: \"192.0.2.7\" is an IP address"),
        ("rewrites", "a.example *.b.example", "line 1: the target may start with"),
        ("rewrites", "a.example b.example\nA.example. c.example", "line 2: a.example already has a rewrite"),
        ("stubDomains", "corp.example", "line 1: expected DOMAIN SERVER"),
        ("stubDomains", "*.corp.example 192.0.2.53", "line 1: a stub domain includes its subdomains"),
        ("stubDomains", "corp.example ns.example", "line 1: \"ns.example\" is not a server address"),
        ("stubDomains", "corp.example 0.0.0.0", "line 1: \"0.0.0.0\" is not a server address"),
        ("stubDomains", "a 192.0.2.1\na 192.0.2.2", "line 2: a is already a stub domain"),
        ("stubDomains", &many_domains, "line 65: at most 64 stub domains"),
    ] {
        let (config, invalid) = DnsConfig::parse([(key, text)]);
        assert!(matches!(&*invalid, [entry] if entry.reason.starts_with(reason)), "{text}: {invalid:?}");
        assert!(config.hosts.exact.is_empty(), "an invalid line is left out as a whole");
    }
}

#[test]
fn dns_aliases_resolve_in_their_namespace_and_hide_no_service() {
    let mut snapshot = shop();
    let mut annotate = |path: &str, address: &str, aliases: &str| {
        let metadata = json!({ "annotations": { "shoal.dev/dns-aliases": aliases } });
        put(&mut snapshot, id::SERVICES, path, json!({ "metadata": metadata, "spec": { "clusterIP": address } }));
        zone_of(&snapshot)
    };
    annotate("shop/portless", "None", "both");
    let table = [
        ("my_db.shop.svc.@", V4, "10.96.0.7"),
        ("my_db.shop.svc.@", V6, ""),
        ("a.example.shop.svc.@", V4, "10.96.0.7"),
        ("both.shop.svc.@", V4, "10.96.0.7, 10.244.2.1"),
        ("my_db.empty.svc.@", V4, "NXDOMAIN"),
        ("db.shop.svc.@", V4, "10.96.0.9"),
        ("unready.shop.svc.@", V4, "NXDOMAIN"),
    ];
    check(&annotate("shop/a", "10.96.0.7", "My_DB, a.example,both,db,unready"), &table);
    check(&annotate("shop/a", "10.96.0.7", ""), &[("my_db.shop.svc.@", V4, "NXDOMAIN")]);
}

#[test]
fn node_names_resolve_and_hide_no_other_name() {
    let mut snapshot = shop();
    let addresses = ["192.0.2.1", "192.0.2.2", "fd00::1"].map(|ip| json!({ "type": "InternalIP", "address": ip }));
    for name in ["db", "pinned", "consul", "localhost", "example.com", "db.shop.svc.cluster.local", "a.cluster.local"] {
        put(&mut snapshot, id::NODES, &format!("/{name}"), json!({ "status": { "addresses": addresses } }));
    }
    put(&mut snapshot, id::NODES, "/new", json!({}));
    let data = json!({ "hosts": "192.0.2.9 pinned", "rewrites": "*.home.test db", "stubDomains": "consul 192.0.2.53" });
    put(&mut snapshot, id::CONFIG_MAPS, "kube-system/cluster-dns", json!({ "data": data }));
    let table = [
        ("db", V4, "192.0.2.1"),
        ("db", V6, "fd00::1"),
        ("git.home.test", V4, "192.0.2.1"),
        ("db", NameServer, "forward db to default"),
        ("www.db", V4, "forward www.db to default"),
        ("db.shop.svc.@", V4, "10.96.0.9"),
        ("a.@", V4, "NXDOMAIN"),
        ("pinned", V4, "192.0.2.9"),
        ("consul", V4, "forward consul to consul"),
        ("localhost", V4, "forward localhost to default"),
        ("example.com", V4, "forward example.com to default"),
        ("new", V4, "forward new to default"),
    ];
    check(&zone_of(&snapshot), &table);
}
