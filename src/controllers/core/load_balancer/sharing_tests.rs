//! Requested and shared pool addresses, addresses of the proxy, and ports that the proxy wants too.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::LoadBalancers;
use crate::networking::ingress_class::OwnIngressClass;
use crate::tests::TestCluster;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::{Cidr, ObjectKey};
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_plan::net::services::Services;
use shoal_plan::net::services::announce::announced;
use shoal_plan::net::services::table::ProxyRole;
use shoal_plan::net::trace::service_table;
use shoal_plan::{Command, write};

const REQUEST: &str = "metallb.io/loadBalancerIPs";
const SHARE: &str = "metallb.io/allow-shared-ip";
const POOLS: [&str; 2] = ["192.0.2.16/30", "2001:db8::10/126"];

/// A cluster in which each new object is a second younger than the last.
struct Lab {
    cluster: TestCluster,
    pools: Vec<Cidr>,
}

impl Lab {
    fn new(pools: &[&str]) -> Self {
        let mut cluster = TestCluster::new();
        cluster.snapshot.enable_failure_policy(FailurePolicy::default());
        cluster.settle(&[&OwnIngressClass]);
        Self { cluster, pools: pools.iter().map(|pool| pool.parse().unwrap()).collect() }
    }

    /// Runs the controller; `events` then has only those of this run.
    fn settle(&mut self) {
        self.cluster.events.clear();
        self.cluster.settle(&[&LoadBalancers { pools: self.pools.clone(), ..LoadBalancers::default() }]);
    }

    fn put(&mut self, object: Value) -> ObjectKey {
        self.cluster.pass(1);
        self.cluster.put(object)
    }

    fn add(&mut self, object: Value) -> ObjectKey {
        let key = self.put(object);
        self.settle();
        key
    }

    fn edit(&mut self, key: &ObjectKey, edit: impl FnOnce(&mut Value)) {
        self.cluster.edit(key, edit);
        self.settle();
    }

    fn addresses(&self, key: &ObjectKey) -> String {
        let service = self.cluster.value(key);
        let points = list(&service, "/status/loadBalancer/ingress").iter();
        points.map(|point| text(point, "/ip")).collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn assert_event(&self, reason: &str, part: &str) {
        let events = &self.cluster.events;
        assert!(events.iter().any(|event| event.starts_with(reason) && event.contains(part)), "{events:?}");
    }

    /// The nodes that announce any address.
    fn holders(&self) -> Vec<String> {
        let snapshot = &self.cluster.snapshot;
        let holds =
            |node: &String| !announced(snapshot, &snapshot.projection::<Services>(), &self.pools, node).is_empty();
        self.cluster.names(id::NODES).into_iter().filter(holds).collect()
    }

    /// The ports that a node's Service table has at an address.
    fn frontends(&self, address: &str) -> Vec<(u16, ProxyRole)> {
        let address: IpAddr = address.parse().unwrap();
        let table = service_table(&self.cluster.snapshot, "a");
        let found = table.all().filter(|(frontend, _)| frontend.address == address);
        found.map(|(frontend, backends)| (frontend.port, backends.proxy)).collect()
    }
}

fn service(name: &str, annotations: &Value, ports: &[u16], more: &Value) -> Value {
    let ports: Vec<_> = ports.iter().map(|port| json!({ "name": format!("p{port}"), "port": port })).collect();
    let mut spec = json!({ "type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": ports });
    json_patch::merge(&mut spec, more);
    let metadata = json!({ "name": name, "namespace": "shop", "annotations": annotations });
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec })
}

/// A Service with the status that 0.1.0 wrote.
fn released(mut service: Value, address: &str) -> Value {
    service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": address, "ipMode": "VIP" }] } });
    service
}

fn node(name: &str, address: &str, annotations: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "annotations": annotations },
        "status": {
            "addresses": [{ "type": "InternalIP", "address": address }],
            "conditions": [{ "type": "Ready", "status": "True" }],
        },
    })
}

fn listening() -> Value {
    json!({ "shoal.dev/ingress-ports": "80,443" })
}

fn ingress(name: &str) -> Value {
    let spec = json!({ "defaultBackend": { "service": { "name": "web", "port": { "number": 80 } } } });
    let metadata = json!({ "name": name, "namespace": "shop" });
    json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec })
}

#[test]
fn requested_addresses_are_assigned_or_reported() {
    let dual = json!({ "ipFamilies": ["IPv4", "IPv6"] });
    let none = json!({});
    for (annotations, spec, expect, event) in [
        (json!({ REQUEST: "192.0.2.18" }), &none, "192.0.2.18", ""),
        (json!({ "metallb.universe.tf/loadBalancerIPs": "192.0.2.19" }), &none, "192.0.2.19", ""),
        (json!({ REQUEST: "2001:db8::12, 192.0.2.18" }), &dual, "192.0.2.18 2001:db8::12", ""),
        (json!({ REQUEST: "2001:db8::12" }), &dual, "192.0.2.17 2001:db8::12", ""),
        (json!({ REQUEST: "192.0.2.18" }), &json!({ "loadBalancerIP": "192.0.2.19" }), "192.0.2.19", "is ignored"),
        (json!({ REQUEST: "192.0.2.16" }), &none, "", "already allocated to Service shop/first"),
        (json!({ REQUEST: "198.51.100.1" }), &none, "", "not in any pool"),
        (json!({ REQUEST: "2001:db8::12" }), &none, "", "ipFamilies"),
        (json!({ REQUEST: "192.0.2.17,192.0.2.18" }), &none, "", "one of each family"),
        (json!({ REQUEST: "pool" }), &none, "", "invalid"),
    ] {
        let mut lab = Lab::new(&POOLS);
        let first = lab.add(service("first", &none, &[80], &none));
        let second = lab.add(service("second", &annotations, &[81], spec));
        assert_eq!([lab.addresses(&first), lab.addresses(&second)], ["192.0.2.16", expect], "{annotations}");
        let events = &lab.cluster.events;
        assert!(
            events.first().map_or(event.is_empty(), |first| !event.is_empty() && first.contains(event)),
            "{events:?}"
        );
    }
}

#[test]
fn failed_request_keeps_the_current_address() {
    let (mut lab, none) = (Lab::new(&POOLS), json!({}));
    let [older, newer] = ["older", "newer"].map(|name| lab.add(service(name, &none, &[80], &none)));
    lab.edit(&older, |service| service["metadata"]["annotations"][REQUEST] = "192.0.2.17".into());
    assert_eq!([lab.addresses(&older), lab.addresses(&newer)], ["192.0.2.16", "192.0.2.17"]);
    lab.assert_event("AllocationFailed", "keeps its address");
    lab.cluster.remove(&newer);
    lab.settle();
    assert_eq!(lab.addresses(&older), "192.0.2.17");
}

#[test]
fn upgrade_keeps_an_address_until_the_request_changes() {
    let mut lab = Lab::new(&POOLS);
    let web = service("web", &json!({ REQUEST: "192.0.2.19" }), &[80], &json!({}));
    let web = lab.add(released(web, "192.0.2.16"));
    lab.edit(&web, |service| service["metadata"]["labels"] = json!({ "edited": "yes" }));
    assert_eq!(lab.addresses(&web), "192.0.2.16");
    lab.assert_event("AddressRequestIgnored", "keeps its address");
    lab.edit(&web, |service| service["metadata"]["annotations"][REQUEST] = "192.0.2.18".into());
    assert_eq!(lab.addresses(&web), "192.0.2.18");
}

#[test]
fn sharing_needs_one_key_distinct_ports_and_the_same_local_pods() {
    let local = |app: &str| json!({ "externalTrafficPolicy": "Local", "selector": { "app": app } });
    let udp = json!({ "ports": [{ "port": 53, "protocol": "UDP" }] });
    let proxy = json!({ "loadBalancerClass": "shoal.dev/l2" });
    let none = json!({});
    for (first, key, port, second, conflict) in [
        (&none, "k", 54, &none, ""),
        (&none, "k", 53, &udp, ""),
        (&local("a"), "k", 54, &local("a"), ""),
        (&none, "other", 54, &none, "same key"),
        (&none, "", 54, &none, "same key"),
        (&none, "k", 53, &none, "port 53/TCP"),
        (&local("a"), "k", 54, &local("b"), "externalTrafficPolicy"),
        (&local("a"), "k", 54, &none, "externalTrafficPolicy"),
        (&none, "k", 54, &proxy, "built-in proxy"),
    ] {
        let mut lab = Lab::new(&["192.0.2.16/32"]);
        let one = lab.add(service("one", &json!({ "metallb.universe.tf/allow-shared-ip": "k" }), &[53], first));
        let annotations = json!({ SHARE: key, REQUEST: "192.0.2.16", "shoal.dev/served-by-proxy": "true" });
        let two = lab.add(service("two", &annotations, &[port], second));
        assert_eq!(lab.addresses(&one), "192.0.2.16");
        assert_eq!(lab.addresses(&two), if conflict.is_empty() { "192.0.2.16" } else { "" }, "{conflict}");
        if !conflict.is_empty() {
            lab.assert_event("AllocationFailed", conflict);
        }
    }
}

#[test]
fn sharing_edit_takes_no_address_from_the_other_service() {
    let (mut lab, key, none) = (Lab::new(&POOLS), json!({ SHARE: "k" }), json!({}));
    for (name, address) in [("a", "192.0.2.1"), ("b", "192.0.2.2")] {
        lab.put(node(name, address, &none));
    }
    // Both are allocated in one batch.
    let [older, newer] =
        [("older", 80), ("newer", 81)].map(|(name, port)| lab.put(service(name, &key, &[port], &none)));
    lab.settle();
    let both = |lab: &Lab| [lab.addresses(&older), lab.addresses(&newer)];
    assert_eq!((both(&lab), lab.holders().len()), (["192.0.2.16"; 2].map(String::from), 1));
    lab.edit(&older, |service| service["metadata"]["annotations"][SHARE] = "other".into());
    assert_eq!(both(&lab), ["192.0.2.16"; 2]);
    lab.assert_event("AddressInUse", "both keep the address");
    lab.edit(&older, |service| service["metadata"]["annotations"] = json!({}));
    assert_eq!(both(&lab), ["192.0.2.17", "192.0.2.16"]);
}

#[test]
fn sharing_waits_until_all_replicas_are_upgraded() {
    let mut lab = Lab { cluster: TestCluster::new(), ..Lab::new(&POOLS) };
    let annotations = json!({ SHARE: "k", REQUEST: "192.0.2.16" });
    let [_, two] =
        [("one", 80), ("two", 81)].map(|(name, port)| lab.add(service(name, &annotations, &[port], &json!({}))));
    assert_eq!(lab.addresses(&two), "");
    lab.assert_event("AllocationFailed", "until all nodes are upgraded");
}

#[test]
fn proxy_address_is_held_by_a_node_whose_proxy_listens() {
    let (mut lab, none) = (Lab::new(&POOLS), json!({}));
    let nodes = ["a", "b", "c", "d"].map(|name| lab.put(node(name, "192.0.2.1", &none)));
    let class = json!({ "loadBalancerClass": "shoal.dev/l2" });
    lab.add(service("gateway", &json!({ "shoal.dev/served-by-proxy": "true" }), &[8080], &class));
    assert_eq!((lab.holders().len(), lab.frontends("192.0.2.16")), (1, vec![(8080, ProxyRole::Serves)]));
    lab.edit(&nodes[0], |node| node["metadata"]["labels"] = json!({ "node-role.kubernetes.io/control-plane": "true" }));
    assert_eq!(lab.holders(), ["a"]);
    lab.edit(&nodes[1], |node| node["metadata"]["labels"] = json!({ "shoal.dev/ingress": "true" }));
    assert_eq!(lab.holders(), ["b"]);
    for node in &nodes[2..] {
        lab.edit(node, |node| node["metadata"]["annotations"] = listening());
    }
    assert_eq!(lab.holders(), ["b"], "a report without the label has no effect");
    for node in &nodes[2..] {
        lab.edit(node, |node| node["metadata"]["labels"] = json!({ "shoal.dev/ingress": "true" }));
    }
    // A suspicion moves the address without a write.
    for (suspected, holder) in [("c", "d"), ("d", "c")] {
        lab.cluster.doubt(vec![suspected.to_owned()]);
        assert_eq!(lab.holders(), [holder]);
    }
}

#[test]
fn older_service_keeps_its_port_from_the_proxy() {
    let (mut lab, none) = (Lab::new(&[]), json!({}));
    lab.put(node("a", "192.0.2.1", &none));
    let web = lab.add(service("web", &none, &[80], &none));
    lab.put(ingress("site"));
    lab.add(node("a", "192.0.2.1", &listening()));
    assert_eq!(
        (lab.addresses(&web).as_str(), lab.frontends("192.0.2.1")),
        ("192.0.2.1", vec![(80, ProxyRole::Yields)])
    );
    lab.assert_event("PortInUse", "older Service shop/web");
}

#[test]
fn proxy_keeps_its_port_from_a_newer_service_until_it_closes() {
    let (mut lab, none) = (Lab::new(&[]), json!({}));
    lab.put(node("a", "192.0.2.1", &listening()));
    lab.put(node("b", "192.0.2.2", &none));
    let first = lab.put(ingress("first"));
    let git = lab.add(service("git", &none, &[22, 80], &none));
    let tls = lab.add(service("tls", &none, &[443], &none));
    lab.assert_event("PortInUse", "port 80/TCP is used by the built-in proxy for Ingress shop/first");
    let second = lab.put(ingress("second"));
    lab.cluster.remove(&first);
    lab.settle();
    assert_eq!([lab.addresses(&git), lab.addresses(&tls)], ["192.0.2.1 192.0.2.2", "192.0.2.2"]);
    assert_eq!((lab.frontends("192.0.2.1"), lab.frontends("192.0.2.2").len()), (vec![(22, ProxyRole::Yields)], 3));
    lab.cluster.remove(&second);
    lab.add(node("a", "192.0.2.1", &none));
    assert_eq!((lab.frontends("192.0.2.1").len(), lab.cluster.events.len()), (3, 0));
}

#[test]
fn upgrade_leaves_a_contested_port_with_the_proxy() {
    let (mut lab, none) = (Lab::new(&[]), json!({}));
    lab.put(node("a", "192.0.2.1", &listening()));
    let web = lab.put(released(service("web", &none, &[80], &none), "192.0.2.1"));
    lab.put(ingress("site"));
    assert_eq!(lab.frontends("192.0.2.1"), [(80, ProxyRole::None)], "before the controller is upgraded");
    lab.settle();
    assert_eq!(lab.addresses(&web), "");
    lab.assert_event("PortInUse", "used by the built-in proxy");
}

#[test]
fn gateway_listener_claims_its_port_by_age() {
    for (is_gateway_older, expect, event) in
        [(true, "", "for Gateway shop/edge"), (false, "192.0.2.1", "older Service")]
    {
        let (mut lab, none) = (Lab::new(&[]), json!({}));
        let created = if is_gateway_older { "2020-01-01T00:00:00Z" } else { "2030-01-01T00:00:00Z" };
        let web = lab.add(service("web", &none, &[8080], &none));
        let class = json!({ "metadata": { "name": "shoal" }, "spec": { "controllerName": "shoal.dev/gateway" } });
        lab.cluster.plant(&ObjectKey::new(super::GATEWAY_CLASSES, "", "shoal"), &class.to_string());
        let gateway = json!({
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
            "metadata": { "name": "edge", "namespace": "shop", "creationTimestamp": created },
            "spec": { "gatewayClassName": "shoal", "listeners": [{ "protocol": "HTTP", "port": 8080 }] },
        });
        let key = ObjectKey::new(super::GATEWAYS, "shop", "edge");
        lab.cluster.plant(&key, &gateway.to_string());
        let sample = write::event(lab.cluster.snapshot.get(&key).unwrap(), true, "PortInUse", "");
        assert!(matches!(sample, Command::Event { regarding, .. } if regarding.kind == "Gateway"));
        lab.add(node("a", "192.0.2.1", &json!({ "shoal.dev/proxy-ports": "tcp/8080" })));
        assert_eq!(lab.addresses(&web), expect);
        lab.assert_event("PortInUse", event);
    }
}

#[test]
fn edited_older_service_takes_no_port_from_the_proxy() {
    let (mut lab, none) = (Lab::new(&[]), json!({}));
    let web = lab.add(service("web", &none, &[22], &none));
    lab.put(ingress("site"));
    lab.add(node("a", "192.0.2.1", &listening()));
    lab.edit(&web, |service| service["spec"]["ports"] = json!([{ "port": 22 }, { "port": 80 }]));
    assert_eq!(lab.frontends("192.0.2.1"), [(22, ProxyRole::Yields)]);
    lab.assert_event("PortInUse", "used by the built-in proxy");
    // The controller of 0.1.0 rewrites the addresses without their ports, and leaves the condition.
    lab.cluster.edit(&web, |service| service["status"]["loadBalancer"]["ingress"] = json!([{ "ip": "192.0.2.1" }]));
    assert_eq!(lab.frontends("192.0.2.1"), [(22, ProxyRole::Yields), (80, ProxyRole::None)]);
}

#[test]
fn proxy_ports_of_a_node_that_was_not_chosen_take_no_port_from_a_service() {
    let (mut lab, none) = (Lab::new(&[]), json!({}));
    lab.cluster.snapshot.set_input(crate::core::kubernetes_service::ApiServers(["a".to_owned()].into()));
    lab.put(node("a", "192.0.2.1", &none));
    lab.put(node("b", "192.0.2.2", &listening()));
    let web = lab.add(service("web", &none, &[80], &none));
    assert_eq!(lab.addresses(&web), "192.0.2.1 192.0.2.2");
}
