//! Attachment, precedence, filters, backends and policies.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::rig::{NODE, Rig, connect, describe, get, listener, rule, settings, to, with};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::proxy_settings::IngressSettings;
use shoal_route::backend::Trust;
use shoal_route::filter::{Redirect, RouteFilter};
use shoal_route::rewrite::PathRewrite;
use shoal_route::table::PortMode;

fn http() -> (Rig, ObjectKey) {
    let mut rig = Rig::new();
    let gateway = rig.gateway("a/g", &[listener("HTTP", 80, "")]);
    (rig, gateway)
}

fn matching(service: &str, matches: &Value) -> Value {
    with(to(service), &json!({ "matches": [matches] }))
}

fn path(kind: &str, value: &str) -> Value {
    json!({ "path": { "type": kind, "value": value } })
}

#[test]
fn gateway_route_reports_why_it_is_not_attached() {
    let selector = |team| json!({ "from": "Selector", "selector": { "matchLabels": { "team": team } } });
    for (kind, parent, host, namespaces, faults) in [
        ("HTTPRoute", json!({}), "x.a.test", selector("b"), ""),
        ("HTTPRoute", json!({ "port": 80 }), "*.test", json!({ "from": "All" }), ""),
        ("HTTPRoute", json!({ "port": 81 }), "x.a.test", selector("b"), "Accepted=False/NoMatchingParent"),
        ("HTTPRoute", json!({ "sectionName": "x" }), "x.a.test", selector("b"), "Accepted=False/NoMatchingParent"),
        ("HTTPRoute", json!({}), "x.a.test", selector("c"), "Accepted=False/NotAllowedByListeners"),
        ("HTTPRoute", json!({}), "x.a.test", json!({ "from": null }), "Accepted=False/NotAllowedByListeners"),
        ("TLSRoute", json!({}), "x.a.test", selector("b"), "Accepted=False/NotAllowedByListeners"),
        ("HTTPRoute", json!({}), "a.test", selector("b"), "Accepted=False/NoMatchingListenerHostname"),
    ] {
        let mut rig = Rig::new();
        rig.put("Namespace", "/b", json!({ "metadata": { "labels": { "team": "b" } } }));
        let allowed = json!({ "allowedRoutes": { "namespaces": namespaces } });
        let gateway = rig.gateway("a/g", &[with(listener("HTTP", 80, "*.a.test"), &allowed)]);
        let parents = [with(json!({ "name": "g", "namespace": "a" }), &parent)];
        let route = rig.add(kind, "b/r", json!({ "parentRefs": parents, "hostnames": [host], "rules": [to("one")] }));
        assert_eq!(get(&rig.settle(), "GET x.a.test/"), if faults.is_empty() { "b/one" } else { "404" });
        assert_eq!(rig.faults(&route, "/parents/0"), faults);
        assert_eq!(rig.status(&gateway)["listeners"][0]["attachedRoutes"], u8::from(faults.is_empty()));
    }
}

#[test]
fn gateway_matches_follow_the_precedence_of_the_specification() {
    let header = json!({ "headers": [{ "name": "X", "value": "1" }, { "name": "x", "value": "ignored" }] });
    let query = json!({ "queryParams": [{ "name": "q", "type": "RegularExpression", "value": "[0-9]" }] });
    let ascending = [
        json!({}),
        query,
        header,
        json!({ "method": "PUT" }),
        path("PathPrefix", "/a"),
        path("PathPrefix", "/a/b/"),
        path("RegularExpression", "/a/."),
        path("Exact", "/a/b"),
    ];
    for pair in ascending.windows(2) {
        let (mut rig, _) = http();
        rig.route("HTTPRoute", "a/older", &[], &[matching("one", &pair[0])]);
        assert_eq!(get(&rig.settle(), "PUT h/a/b?q=1 x:1"), "a/one", "{}", pair[0]);
        rig.route("HTTPRoute", "a/newer", &[], &[matching("two", &pair[1])]);
        rig.route("HTTPRoute", "a/a-tie", &[], &[matching("one", &pair[1])]);
        assert_eq!(get(&rig.settle(), "PUT h/a/b?q=1 x:1"), "a/two", "{}", pair[1]);
    }
}

#[test]
fn gateway_grpc_route_matches_methods_and_shares_no_host_with_http() {
    let (mut rig, _) = http();
    let method = |service, method: Value| matching(service, &json!({ "method": method }));
    let rules = [method("one", json!({ "method": "Get" })), method("two", json!({ "service": "p.S" }))];
    rig.route("GRPCRoute", "a/grpc", &["g.test"], &rules);
    let newer = rig.route("HTTPRoute", "a/http", &["g.test"], &[to("one")]);
    let table = rig.settle();
    let requests = ["POST g.test/p.S/Get", "POST g.test/p.T/Get", "POST g.test/p.T/GetAll"];
    assert_eq!(requests.map(|request| get(&table, request)), ["a/two", "a/one", "404"]);
    assert_eq!(rig.faults(&newer, "/parents/0"), "Accepted=False/HostnameConflict");
}

#[test]
fn gateway_invalid_backend_fails_only_its_share() {
    for (backend, served, faults) in [
        (json!({ "name": "none" }), "500", "ResolvedRefs=False/BackendNotFound"),
        (json!({ "port": 53 }), "500", "ResolvedRefs=False/BackendNotFound"),
        (json!({ "kind": "Bucket" }), "500", "ResolvedRefs=False/InvalidKind"),
        (json!({ "namespace": "b" }), "b/one", ""),
        (json!({ "namespace": "c" }), "500", "ResolvedRefs=False/RefNotPermitted"),
        (json!({ "namespace": "default", "name": "kubernetes" }), "500", "ResolvedRefs=False/RefNotPermitted"),
        (json!({ "name": "outside" }), "example.com:80", ""),
        (json!({ "name": "api" }), "500", "ResolvedRefs=False/RefNotPermitted"),
        (json!({ "name": "alias" }), "500", "ResolvedRefs=False/RefNotPermitted"),
    ] {
        let (mut rig, _) = http();
        rig.grant("b", "HTTPRoute", "a", "Service");
        rig.grant("default", "HTTPRoute", "a", "Service");
        rig.grant("c", "GRPCRoute", "a", "Service");
        rig.add("Service", "a/outside", json!({ "type": "ExternalName", "externalName": "example.com" }));
        rig.add("Service", "a/alias", json!({ "type": "ExternalName", "externalName": "db-0.db.c.svc.cluster.local" }));
        rig.add("Service", "a/api", json!({ "type": "ExternalName", "externalName": "kubernetes.default.svc" }));
        let valid = json!({ "name": "one", "port": 80 });
        let route =
            rig.route("HTTPRoute", "a/r", &[], &[json!({ "backendRefs": [valid, with(valid.clone(), &backend)] })]);
        assert_eq!(get(&rig.settle(), "GET h/"), format!("a/one {served}"), "{backend}");
        assert_eq!(rig.faults(&route, "/parents/0"), faults, "{backend}");
    }
}

#[test]
fn gateway_obeys_the_setting_that_forbids_external_names() {
    let (mut rig, _) = http();
    let ingress = IngressSettings { allows_external_names: false, ..IngressSettings::default() };
    rig.cluster.snapshot.set_input(settings(&[], ingress));
    rig.add("Service", "a/outside", json!({ "type": "ExternalName", "externalName": "example.com" }));
    let route = rig.route("HTTPRoute", "a/r", &[], &[to("outside")]);
    assert_eq!(get(&rig.settle(), "GET h/"), "500");
    assert_eq!(rig.faults(&route, "/parents/0"), "ResolvedRefs=False/RefNotPermitted");
}

#[test]
fn gateway_rule_that_cannot_be_obeyed_fails_closed() {
    let injection = json!({ "set": [{ "name": "x", "value": "a\r\nb: c" }] });
    for (patch, served) in [
        (json!({ "filters": [{ "type": "ExternalAuth" }] }), "500"),
        (json!({ "filters": [{ "type": "RequestHeaderModifier", "requestHeaderModifier": injection }] }), "500"),
        (json!({ "timeouts": { "request": "soon" } }), "500"),
        (json!({ "sessionPersistence": { "type": "Header" } }), "500"),
        (json!({ "matches": [path("RegularExpression", "/admin(")] }), "b/one"),
    ] {
        let (mut rig, _) = http();
        let healthy = rig.route("HTTPRoute", "b/healthy", &[], &[to("one")]);
        let invalid = with(matching("one", &path("PathPrefix", "/admin")), &patch);
        let whole = rig.route("HTTPRoute", "a/whole", &["w.test"], std::slice::from_ref(&invalid));
        let partly = rig.route("HTTPRoute", "a/partly", &["p.test"], &[invalid, matching("two", &path("Exact", "/x"))]);
        let table = rig.settle();
        let requests = ["GET w.test/admin", "GET p.test/admin", "GET p.test/x", "GET p.test/"];
        assert_eq!(requests.map(|request| get(&table, request)), [served, served, "a/two", "b/one"], "{patch}");
        let faults = [&healthy, &whole, &partly].map(|route| rig.faults(route, "/parents/0"));
        assert_eq!(faults, ["", "Accepted=False/UnsupportedValue", "PartiallyInvalid=True/UnsupportedValue"]);
    }
}

#[test]
fn gateway_rule_carries_filters_timeouts_and_retries() {
    let (mut rig, _) = http();
    let redirect = json!({ "path": { "type": "ReplacePrefixMatch", "replacePrefixMatch": "/new" } });
    let more = json!({
        "filters": [
            { "type": "RequestRedirect", "requestRedirect": redirect },
            { "type": "RequestMirror", "requestMirror": { "backendRef": { "name": "two", "port": 80 }, "percent": 20 } },
        ],
        "timeouts": { "request": "1m30s", "backendRequest": "500ms" },
        "retry": { "codes": [503], "attempts": 1000 },
        "sessionPersistence": { "absoluteTimeout": "1h", "cookieConfig": { "lifetimeType": "Permanent" } },
    });
    rig.route("HTTPRoute", "a/r", &["*.test"], &[with(matching("one", &path("PathPrefix", "/old/")), &more)]);
    let table = rig.settle();
    let rule = rule(&table, "GET x.y.test/old").unwrap();
    let [RouteFilter::Mirror(mirror), redirect] = &rule.filters[..] else { panic!("{rule:?}") };
    let shoal_route::backend::BackendTarget::Service(to) = &mirror.target else { panic!("{mirror:?}") };
    assert_eq!((mirror.numerator, mirror.denominator, &*to.service.name), (20, 100, "two"));
    let path = Some(PathRewrite::Prefix { matched: "/old".into(), replacement: "/new".into() });
    assert_eq!(*redirect, RouteFilter::Redirect(Arc::new(Redirect { path, status: 302, ..Redirect::default() })));
    let policy = rule.policy.as_ref().unwrap();
    assert_eq!(
        policy.request_timeout.zip(policy.attempt_timeout),
        Some((Duration::from_secs(90), Duration::from_millis(500)))
    );
    assert_eq!(policy.retry.as_ref().unwrap().attempts, 10);
    assert_eq!(policy.affinity.as_ref().unwrap().attributes, "; Path=/; HttpOnly; Max-Age=3600");
    assert_eq!([&*rule.owner.ingress, &*rule.owner.host], ["HTTPRoute/r", "*.test"]);
}

#[test]
fn gateway_streams_go_to_the_oldest_route_of_the_most_specific_listener() {
    let mut rig = Rig::new();
    let terminate = json!({ "tls": { "mode": "Terminate", "certificateRefs": [{ "name": "tls" }] } });
    let closed = json!({ "allowedRoutes": { "namespaces": { "from": "Same" } } });
    let tls = |host| listener("TLS", 443, host);
    rig.gateway(
        "a/g",
        &[tls(""), with(tls("t.test"), &terminate), with(tls("*.own.test"), &closed), listener("UDP", 53, "")],
    );
    rig.route("TLSRoute", "b/r", &["p.test", "t.test", "x.own.test"], &[to("one")]);
    rig.route("TLSRoute", "a/r", &["p.test", "y.own.test"], &[to("two")]);
    for name in ["two", "one"] {
        rig.route("UDPRoute", &format!("a/{name}"), &[], &[json!({ "backendRefs": [{ "name": name, "port": 53 }] })]);
    }
    let table = rig.settle();
    let names = ["p.test", "t.test", "x.own.test", "y.own.test", "other.test"];
    assert_eq!(names.map(|name| connect(&table, name)), ["b/one", "terminate b/one", "closed", "a/two", "closed"]);
    let Some(PortMode::Stream(backends)) = table.port(true, 53, NODE.parse().unwrap()) else { panic!("{table:?}") };
    assert_eq!(describe(backends), "a/two");
}

#[test]
fn gateway_backend_tls_policy_never_falls_back_to_plain_text() {
    let (mut rig, gateway) = http();
    rig.route("HTTPRoute", "a/r", &[], &[to("one")]);
    let mut policy = |name: &str, section: Option<&str>| {
        let target = json!({ "group": "", "kind": "Service", "name": "one", "sectionName": section });
        let validation = json!({ "hostname": name, "caCertificateRefs": [{ "kind": "ConfigMap", "name": "ca" }] });
        rig.add("BackendTLSPolicy", &format!("a/{name}"), json!({ "targetRefs": [target], "validation": validation }))
    };
    let all =
        [policy("whole", None), policy("port", Some("web")), policy("newer", Some("web")), policy("no", Some("x"))];
    rig.cluster.edit(&gateway, |gateway| {
        gateway["spec"]["tls"] = json!({ "backend": { "clientCertificateRef": { "name": "tls" } } });
    });
    let table = rig.settle();
    let tls = rule(&table, "GET h/").unwrap().backends[0].tls.as_ref().unwrap();
    let bundle = ObjectKey::new(id::CONFIG_MAPS, "a", "ca");
    assert_eq!((tls.server_name.as_deref(), &tls.trust), (Some("port"), &Trust::Bundles(vec![bundle.clone()])));
    assert_eq!(tls.client_certificate, Some(ObjectKey::new(id::SECRETS, "a", "tls")));
    let faults = all.each_ref().map(|policy| rig.faults(policy, "/ancestors/0"));
    assert_eq!(faults, ["", "", "Accepted=False/Conflicted", "Accepted=False/TargetNotFound"]);
    let ports = json!([{ "name": "web", "port": 80 }]);
    rig.add("Service", "a/one", json!({ "type": "ExternalName", "externalName": "example.com", "ports": ports }));
    assert_eq!(rule(&rig.settle(), "GET h/").unwrap().backends[0].tls.as_ref(), Some(tls));
    rig.cluster.remove(&bundle);
    assert_eq!(get(&rig.settle(), "GET h/"), "500");
    assert_eq!(
        rig.faults(&all[1], "/ancestors/0"),
        "Accepted=False/NoValidCACertificate ResolvedRefs=False/InvalidCACertificateRef"
    );
}

#[test]
fn gateway_route_status_keeps_other_controllers_and_transition_times() {
    let (mut rig, gateway) = http();
    let route = rig.route("HTTPRoute", "a/r", &[], &[to("one")]);
    let foreign = json!({ "parentRef": { "name": "mesh" }, "controllerName": "example.com/other", "conditions": [] });
    rig.cluster.edit(&route, |route| route["status"] = json!({ "parents": [foreign] }));
    rig.settle();
    let times =
        |rig: &Rig| [0, 1].map(|at| rig.status(&route)["parents"][1]["conditions"][at]["lastTransitionTime"].take());
    let before = times(&rig);
    rig.cluster.pass(60);
    rig.cluster.edit(&route, |route| route["spec"]["rules"] = json!([to("none")]));
    rig.settle();
    assert!(times(&rig)[0] == before[0] && times(&rig)[1] != before[1]);
    rig.cluster.remove(&gateway);
    rig.settle();
    assert_eq!(rig.status(&route)["parents"], json!([foreign]));
}

#[test]
fn gateway_with_5000_routes_writes_only_the_changed_statuses() {
    let (mut rig, gateway) = http();
    for number in 0..5000 {
        rig.route("HTTPRoute", &format!("a/r{number}"), &[&format!("h{number}.test")], &[to("one")]);
    }
    assert_eq!(get(&rig.settle(), "GET h4999.test/"), "a/one");
    rig.cluster.writes.clear();
    let added = rig.route("HTTPRoute", "a/added", &[], &[to("two")]);
    rig.settle();
    rig.cluster.writes.sort();
    assert_eq!(rig.cluster.writes, [&gateway, &added].map(|key| format!("update {key}/status")));
    assert_eq!(rig.status(&gateway)["listeners"][0]["attachedRoutes"], 5001);
}
