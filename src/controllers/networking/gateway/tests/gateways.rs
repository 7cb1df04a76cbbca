//! Classes, listeners, conflicts and addresses.

use serde_json::{Value, json};

use super::rig::{NODE, Rig, connect, definitions, get, listener, settings, to, with};
use crate::networking::gateway::address::{IngressNodes, PORT_ERRORS};
use crate::networking::gateway::controller::Gateways;
use crate::networking::gateway::table::{hosts_before_ingresses, tls_hosts};
use crate::tests::TestCluster;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::worker_scope::gateway::GATEWAY_CLASSES;
use shoal_plan::net::proxy_settings::IngressSettings;
use shoal_route::table::{RouteTable, TlsListener};

#[test]
fn gateway_class_is_created_once_all_definitions_exist() {
    let mut cluster = TestCluster::new();
    for definition in definitions() {
        assert_eq!(cluster.writes, [""; 0]);
        cluster.put(definition);
        cluster.settle(&[&Gateways]);
    }
    let [class] = &cluster.list(GATEWAY_CLASSES)[..] else { panic!("{:?}", cluster.writes) };
    assert_eq!(class["status"]["conditions"][0]["status"], "True");
    let features = class["status"]["supportedFeatures"].as_array().unwrap();
    assert!(features.iter().map(|one| one["name"].as_str()).is_sorted() && features.len() <= 64);
}

#[test]
fn gateway_is_ignored_if_foreign_or_if_the_proxy_is_off() {
    for (class, is_enabled) in [("other", true), ("shoal", false)] {
        let mut rig = Rig::new();
        rig.cluster.snapshot.set_input(settings(&[], IngressSettings { is_enabled, ..IngressSettings::default() }));
        rig.add("GatewayClass", "/other", json!({ "controllerName": "example.com/other" }));
        rig.add("Gateway", "a/g", json!({ "gatewayClassName": class, "listeners": [listener("HTTP", 80, "")] }));
        rig.route("HTTPRoute", "a/r", &[], &[to("one")]);
        rig.cluster.writes.clear();
        assert_eq!(rig.settle(), RouteTable::default());
        assert_eq!(rig.cluster.writes, [""; 0]);
    }
}

#[test]
fn gateway_listener_reports_why_it_is_invalid() {
    let https = |secret: Value| with(listener("HTTPS", 443, ""), &json!({ "tls": { "certificateRefs": [secret] } }));
    let kinds = |kinds: Value| with(listener("HTTP", 80, ""), &json!({ "allowedRoutes": { "kinds": kinds } }));
    let rejected = |reason| format!("Accepted=False/{reason} Programmed=False/Invalid");
    let unresolved = |reason| format!("Programmed=False/Invalid ResolvedRefs=False/{reason}");
    for (spec, faults, ports) in [
        (listener("HTTPS", 443, ""), String::new(), 1),
        (listener("SCTP", 80, ""), rejected("UnsupportedProtocol"), 0),
        (listener("TCP", 10_250, ""), rejected("PortUnavailable"), 0),
        (listener("TCP", 30_000, ""), rejected("PortUnavailable"), 0),
        (listener("UDP", 6443, ""), rejected("PortUnavailable"), 0),
        (listener("UDP", 4789, ""), rejected("PortUnavailable"), 0),
        (listener("TCP", 22, ""), rejected("PortUnavailable"), 1),
        (
            with(listener("HTTPS", 443, ""), &json!({ "tls": { "options": { "a": "b" } } })),
            rejected("UnsupportedValue"),
            0,
        ),
        (https(json!({ "name": "none" })), unresolved("InvalidCertificateRef"), 0),
        (https(json!({ "name": "empty" })), unresolved("InvalidCertificateRef"), 0),
        (https(json!({ "name": "tls", "kind": "ConfigMap" })), unresolved("InvalidCertificateRef"), 0),
        (https(json!({ "name": "tls", "namespace": "b" })), unresolved("RefNotPermitted"), 0),
        (kinds(json!([{ "kind": "TCPRoute" }])), unresolved("InvalidRouteKinds"), 0),
        (
            kinds(json!([{ "kind": "TCPRoute" }, { "kind": "HTTPRoute" }])),
            "ResolvedRefs=False/InvalidRouteKinds".into(),
            1,
        ),
    ] {
        let mut rig = Rig::new();
        rig.node(&json!({ PORT_ERRORS: "tcp/22" }));
        rig.put("Secret", "a/empty", json!({}));
        rig.cluster.put(json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": [],
            "metadata": { "namespace": "default", "name": "kubernetes" }, "ports": [{ "port": 6443 }],
        }));
        let gateway = rig.gateway("a/g", std::slice::from_ref(&spec));
        assert_eq!(rig.settle().ports.len(), ports, "{spec}");
        assert_eq!(rig.faults(&gateway, "/listeners/0"), faults, "{spec}");
    }
}

#[test]
fn gateway_listener_without_certificate_does_not_fall_back_to_a_wider_one() {
    let mut rig = Rig::new();
    let foreign = json!({ "tls": { "certificateRefs": [{ "name": "tls", "namespace": "b" }] } });
    let gateway = rig.gateway("a/g", &[listener("HTTPS", 443, ""), with(listener("HTTPS", 443, "x.test"), &foreign)]);
    let table = rig.settle();
    assert_eq!(["x.test", "y.test"].map(|name| connect(&table, name)), ["closed", "https"]);
    assert_eq!(rig.faults(&gateway, ""), "Accepted=True/ListenersNotValid ResolvedRefs=False/ListenersNotResolved");
    rig.grant("b", "Gateway", "a", "Secret");
    assert_eq!(connect(&rig.settle(), "x.test"), "https");
    assert_eq!(rig.faults(&gateway, "/listeners/1"), "OverlappingTLSConfig=True/OverlappingHostnames");
}

#[test]
fn gateway_client_validation_fails_closed() {
    for (name, mode, enforced) in
        [("ca", "", Some(true)), ("ca", "AllowInsecureFallback", Some(false)), ("none", "", None)]
    {
        let mut rig = Rig::new();
        let validation = json!({ "mode": mode, "caCertificateRefs": [{ "kind": "ConfigMap", "name": name }] });
        let gateway = rig.gateway("a/g", &[listener("HTTPS", 443, "")]);
        let tls = json!({ "frontend": { "perPort": [{ "port": 443, "tls": { "validation": validation } }] } });
        rig.cluster.edit(&gateway, |gateway| gateway["spec"]["tls"] = tls);
        let table = rig.settle();
        let found = table.tls_listeners().find_map(TlsListener::termination);
        assert_eq!(found.map(|one| one.client_validation.as_ref().unwrap().is_enforced), enforced);
        assert_eq!(rig.faults(&gateway, "").contains("InsecureFrontendValidationMode=True"), enforced == Some(false));
        assert_eq!(rig.faults(&gateway, "/listeners/0").contains("NoValidCACertificate"), enforced.is_none());
    }
}

#[test]
fn gateway_conflicts_are_won_by_the_older_and_within_one_gateway_by_none() {
    let mut rig = Rig::new();
    let older = rig.gateway("a/g", &[listener("HTTP", 80, ""), listener("HTTP", 81, ""), listener("TCP", 81, "")]);
    rig.route("HTTPRoute", "a/r", &["shop.test"], &[to("one")]);
    let listeners =
        [("HTTP", ""), ("HTTP", "shop.test"), ("HTTP", "*.test")].map(|(one, host)| listener(one, 80, host));
    let newer = rig.gateway("b/g", &listeners);
    let stream = rig.gateway("b/tcp", &[listener("TCP", 80, "")]);
    rig.add("HTTPRoute", "b/r", json!({ "parentRefs": [{ "name": "g" }], "rules": [to("one")] }));
    let table = rig.settle();
    assert_eq!(["GET shop.test/", "GET x.test/"].map(|request| get(&table, request)), ["a/one", "b/one"]);
    for (gateway, position, reason) in [
        (&older, 1, "ProtocolConflict"),
        (&older, 2, "ProtocolConflict"),
        (&newer, 0, "HostnameConflict"),
        (&newer, 1, "HostnameConflict"),
        (&stream, 0, "ProtocolConflict"),
    ] {
        let expected = format!("Accepted=False/{reason} Programmed=False/{reason} Conflicted=True/{reason}");
        assert_eq!(rig.faults(gateway, &format!("/listeners/{position}")), expected);
    }
    assert_eq!(rig.status(&older)["addresses"], json!([{ "type": "IPAddress", "value": NODE }]));
}

#[test]
fn gateway_does_not_take_the_host_of_an_ingress() {
    let mut rig = Rig::new();
    rig.add("IngressClass", "/shoal", json!({ "controller": "shoal.dev/ingress" }));
    let rules = json!([{ "host": "b.test" }, { "host": "*.b.test" }]);
    rig.add("Ingress", "b/i", json!({ "ingressClassName": "shoal", "rules": rules }));
    let https = |host| listener("HTTPS", 443, host);
    let gateway = rig.gateway("a/g", &[listener("HTTP", 80, ""), https("b.test"), https("a.test"), https("*.test")]);
    let route = rig.route("HTTPRoute", "a/r", &["b.test", "x.b.test"], &[to("one")]);
    assert_eq!(get(&rig.settle(), "GET x.b.test/"), "404");
    assert_eq!(rig.faults(&route, "/parents/0"), "Accepted=False/HostnameConflict");
    assert!(rig.faults(&gateway, "/listeners/1").starts_with("Accepted=False/HostnameConflict"));

    // At addresses of their own, the listeners are valid. Still, ACME must not certify the hosts of other namespaces.
    rig.cluster.snapshot.set_input(settings(&["192.0.2.64/28"], IngressSettings::default()));
    rig.gateway("b/g", &[https("a.test")]);
    let orders: Vec<_> =
        tls_hosts(&rig.cluster.snapshot).into_iter().map(|(_, secret, hosts)| (secret, hosts)).collect();
    assert_eq!(orders, [(ObjectKey::new(id::SECRETS, "a", "tls"), vec!["a.test".to_owned()])]);

    // A newer Ingress neither stops the renewal nor gets a certificate for the host.
    rig.add("Ingress", "b/newer", json!({ "ingressClassName": "shoal", "rules": [{ "host": "a.test" }] }));
    assert_eq!(tls_hosts(&rig.cluster.snapshot)[0].2, ["a.test"]);
    assert_eq!(hosts_before_ingresses(&rig.cluster.snapshot), [("a.test".to_owned(), "a".into())].into());
}

#[test]
fn gateway_listener_sets_need_permission_and_yield_to_older_listeners() {
    let mut rig = Rig::new();
    let gateway = rig.gateway("a/g", &[listener("HTTP", 80, "g.test")]);
    let mut set = |name, host| {
        let spec = json!({ "parentRef": { "name": "g", "namespace": "a" }, "listeners": [listener("HTTP", 80, host)] });
        rig.add("ListenerSet", name, spec)
    };
    let [valid, conflicted, foreign] = [set("a/z", "s.test"), set("a/y", "s.test"), set("b/x", "x.test")];
    rig.add(
        "HTTPRoute",
        "a/r",
        json!({ "parentRefs": [{ "kind": "ListenerSet", "name": "z" }], "rules": [to("one")] }),
    );
    assert_eq!(get(&rig.settle(), "GET s.test/"), "404");
    rig.cluster
        .edit(&gateway, |gateway| gateway["spec"]["allowedListeners"] = json!({ "namespaces": { "from": "Same" } }));
    let table = rig.settle();
    assert_eq!(["GET s.test/", "GET g.test/"].map(|request| get(&table, request)), ["a/one", "404"]);
    assert_eq!(rig.faults(&valid, ""), "");
    assert_eq!(rig.faults(&conflicted, ""), "Accepted=False/ListenersNotValid Programmed=False/ListenersNotValid");
    assert_eq!(rig.faults(&foreign, ""), "Accepted=False/NotAllowed Programmed=False/NotAllowed");
    assert_eq!(rig.status(&gateway)["attachedListenerSets"], 1);
}

#[test]
fn gateway_gets_a_pool_address_through_its_service() {
    let mut rig = Rig::new();
    rig.cluster.snapshot.set_input(settings(&["192.0.2.64/28"], IngressSettings::default()));
    let gateway = rig.gateway("a/g.v1", &[listener("HTTP", 80, ""), listener("UDP", 53, "")]);
    rig.cluster.edit(&gateway, |gateway| gateway["spec"]["infrastructure"] = json!({ "labels": { "team": "x" } }));
    assert!(rig.settle().ports.is_empty());
    assert_eq!(rig.faults(&gateway, ""), "Programmed=False/AddressNotAssigned");
    let name = rig.cluster.names(id::SERVICES).into_iter().find(|name| name.starts_with("gateway-g-v1-")).unwrap();
    let service = ObjectKey::new(id::SERVICES, "a", &name);
    assert_eq!(rig.cluster.value(&service)["metadata"]["labels"]["team"], "x");
    rig.cluster.edit(&service, |service| {
        service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.64" }] } });
    });
    let addresses: Vec<_> = rig.settle().ports.keys().map(|key| key.address.unwrap().to_string()).collect();
    assert_eq!(addresses, ["192.0.2.64"; 2]);
    assert_eq!(rig.faults(&gateway, ""), "");

    for (address, faults) in [
        (json!({ "type": "Hostname", "value": "x" }), "Accepted=False/UnsupportedAddress Programmed=False/Invalid"),
        (json!({ "value": "198.51.100.1" }), "Programmed=False/AddressNotUsable"),
        (json!({ "value": "192.0.2.70" }), "Programmed=False/AddressNotAssigned"),
    ] {
        let spec =
            json!({ "gatewayClassName": "shoal", "addresses": [address], "listeners": [listener("TCP", 25, "")] });
        rig.cluster.edit(&gateway, |gateway| gateway["spec"] = spec);
        rig.settle();
        assert_eq!(rig.faults(&gateway, ""), faults);
    }
    let updated = rig.cluster.value(&service);
    assert_eq!(updated["metadata"]["annotations"]["metallb.io/loadBalancerIPs"], "192.0.2.70");
    assert_eq!(updated["metadata"]["labels"], json!({ "gateway.networking.k8s.io/gateway-name": "g.v1" }));
    assert_eq!(updated["spec"]["ports"], json!([{ "name": "tcp-25", "protocol": "TCP", "port": 25 }]));

    rig.cluster.edit(&gateway, |gateway| gateway["spec"]["gatewayClassName"] = "other".into());
    rig.settle();
    assert!(rig.cluster.snapshot.get(&service).is_some(), "a missing class must not release the address");
    rig.add("GatewayClass", "/other", json!({ "controllerName": "example.com/other" }));
    rig.settle();
    assert!(rig.cluster.snapshot.get(&service).is_none());
}

#[test]
fn gateway_ignores_the_reports_of_a_node_that_was_not_chosen() {
    let mut rig = Rig::new();
    rig.node(&json!({ PORT_ERRORS: "tcp/22" }));
    for (voter, expected) in [("n", 1), ("other", 0)] {
        rig.cluster.snapshot.set_input(crate::core::kubernetes_service::ApiServers([voter.to_owned()].into()));
        let nodes = IngressNodes::read(&rig.cluster.snapshot);
        assert_eq!([nodes.addresses.len(), nodes.failed_to_bind((false, 22)).len()], [expected; 2]);
    }
}
