//! Sends requests through the route table that the proxy builds from the translated objects.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::{Value, json};
use shoal_kube::object::Object;
use shoal_model::Revision;
use shoal_plan::Snapshot;
use shoal_plan::net::ingress::{self, CONTROLLER, ROUTER, ownership::SHARED_HOSTS};
use shoal_plan::net::services::Services;
use shoal_route::backend::BackendTarget;
use shoal_route::filter::RouteFilter;
use shoal_route::path::RequestPath;
use shoal_route::rule::RequestView;
use shoal_route::table::Routed;

use super::config::{CLASSES, INGRESSES, TRAEFIK_CONTROLLER};
use crate::objects::{ClusterObjects, ImportContext, ImportOptions, object_key, of_resource};
use crate::report::ImportReport;

const ROUTES: &str = "ingressroutes.traefik.io";
const ADMIN: &str = "Host(`a.test`) && PathPrefix(`/admin`)";

struct Get;

impl RequestView for Get {
    fn method(&self) -> &'static str {
        "GET"
    }

    fn query(&self) -> &'static str {
        ""
    }

    fn header(&self, _name: &str, _separator: &str) -> Option<Cow<'_, [u8]>> {
        None
    }
}

fn put(objects: &mut ClusterObjects, resource: &str, place: &str, mut body: Value) {
    let (namespace, name) = place.split_once('/').unwrap();
    body["metadata"]["name"] = json!(name);
    body["metadata"]["namespace"] = json!(namespace);
    body["metadata"]["uid"] = json!(place);
    objects.insert(object_key(resource, namespace, name), body);
}

fn put_route(objects: &mut ClusterObjects, place: &str, rule: &str, middlewares: &str) {
    let middlewares: Value = middlewares.split_whitespace().map(|name| json!({ "name": name })).collect();
    let route = json!({ "match": rule, "middlewares": middlewares, "services": [{ "name": "web", "port": 80 }] });
    let body = json!({ "apiVersion": "traefik.io/v1alpha1", "kind": "IngressRoute", "spec": { "routes": [route] } });
    put(objects, ROUTES, place, body);
}

fn put_ingress(objects: &mut ClusterObjects, place: &str, path: &str, path_type: &str, middlewares: &str) {
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let rule =
        json!({ "host": "a.test", "http": { "paths": [{ "path": path, "pathType": path_type, "backend": backend }] } });
    let body = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "annotations": { "traefik.ingress.kubernetes.io/router.middlewares": middlewares } },
        "spec": { "ingressClassName": "traefik", "rules": [rule] },
    });
    put(objects, INGRESSES, place, body);
}

fn route_spec<'o>(objects: &'o mut ClusterObjects, name: &str) -> &'o mut Value {
    &mut objects.get_mut(&object_key(ROUTES, "shop", name)).unwrap()["spec"]
}

/// Two namespaces with middlewares, and an open Ingress for all of `a.test`.
fn cluster() -> ClusterObjects {
    let mut objects = ClusterObjects::new();
    put(&mut objects, CLASSES, "/traefik", json!({ "spec": { "controller": TRAEFIK_CONTROLLER } }));
    for namespace in ["shop", "team"] {
        put(&mut objects, "services", &format!("{namespace}/web"), json!({ "spec": { "ports": [{ "port": 80 }] } }));
        put(&mut objects, "secrets", &format!("{namespace}/users"), json!({ "data": { "users": "YTpi" } }));
        for (name, spec) in [
            ("auth", json!({ "basicAuth": { "secret": "users" } })),
            ("lan", json!({ "ipAllowList": { "sourceRange": ["10.0.0.0/8"] } })),
            ("office", json!({ "ipWhiteList": { "sourceRange": ["10.1.0.0/16", "192.0.2.1"] } })),
            ("depth", json!({ "ipAllowList": { "sourceRange": ["10.0.0.0/8"], "ipStrategy": { "depth": 1 } } })),
            ("strip", json!({ "stripPrefix": { "prefixes": ["/admin/v1", "/admin"] } })),
            ("add", json!({ "addPrefix": { "prefix": "/app" } })),
            ("https", json!({ "redirectScheme": { "scheme": "https" } })),
            ("token", json!({ "headers": { "customRequestHeaders": { "Authorization": "x" } } })),
            ("hosts", json!({ "headers": { "allowedHosts": ["b.test"] } })),
            ("sso", json!({ "forwardAuth": { "address": "http://sso.test" } })),
            ("chain", json!({ "chain": { "middlewares": [{ "name": "auth" }, { "name": "strip" }] } })),
            ("loop", json!({ "chain": { "middlewares": [{ "name": "loop" }] } })),
        ] {
            put(&mut objects, "middlewares.traefik.io", &format!("{namespace}/{name}"), json!({ "spec": spec }));
        }
    }
    put_ingress(&mut objects, "shop/site", "/", "Prefix", "");
    objects
}

fn import(source: &ClusterObjects, options: &ImportOptions) -> (ClusterObjects, ImportReport) {
    let mut objects = source.clone();
    objects.retain(|key, _| {
        !options.skip.contains(key) && options.namespace.as_deref().is_none_or(|only| only == &*key.namespace)
    });
    let mut report = ImportReport::default();
    super::translate(&ImportContext { source, target: &ClusterObjects::new(), options }, &mut objects, &mut report);
    (objects, report)
}

/// The filters of the route for a path of `a.test`, or the status.
fn request(objects: &ClusterObjects, path: &str) -> String {
    let mut objects = objects.clone();
    let class = json!({ "metadata": { "annotations": { SHARED_HOSTS: "" } }, "spec": { "controller": CONTROLLER } });
    put(&mut objects, CLASSES, "/shoal", class);
    let mut snapshot = Snapshot::default();
    for resource in [CLASSES, INGRESSES, "services"] {
        for (key, body) in of_resource(&objects, resource) {
            let revision = Revision(snapshot.revision().0 + 1);
            snapshot.put(Arc::new(Object::read(key.clone(), revision, body.to_string().into())));
        }
    }
    let table = ingress::translate(&snapshot, &snapshot.projection::<Services>()).unwrap();
    let Routed::Rule(rule) = table.routers[ROUTER].route("a.test", &RequestPath::parse(path).unwrap(), &Get) else {
        return "404".to_owned();
    };
    if rule.backends.iter().any(|backend| matches!(backend.target, BackendTarget::Unavailable(_))) {
        return "503".to_owned();
    }
    let mut words = Vec::new();
    for filter in &rule.filters {
        match filter {
            RouteFilter::BasicAuth(_) => words.push("auth".to_owned()),
            RouteFilter::RedirectToHttps { .. } => words.push("https".to_owned()),
            RouteFilter::SourceRanges { allow, .. } => words.extend(allow.iter().flatten().map(ToString::to_string)),
            RouteFilter::RewritePath(rewrite) => words.push(rewrite.apply(path, None, |_, _| {}).unwrap()),
            _ => {}
        }
    }
    words.extend(rule.backends.iter().filter(|_| rule.backends.len() > 1).map(|backend| backend.weight.to_string()));
    if words.is_empty() { "open".to_owned() } else { words.join(" ") }
}

fn served(source: &ClusterObjects, path: &str) -> String {
    request(&import(source, &ImportOptions::default()).0, path)
}

#[test]
fn routes_of_a_tls_host_keep_their_http_clients() {
    let key = object_key(INGRESSES, "shop", "site");
    for (entry_points, expected) in [
        ("web,websecure", "shoal.dev/allow-http-writes"),
        ("web", "nginx.ingress.kubernetes.io/ssl-redirect"),
        ("websecure", "nginx.ingress.kubernetes.io/force-ssl-redirect"),
    ] {
        let mut source = cluster();
        let site = source.get_mut(&key).unwrap();
        site["metadata"]["annotations"] = json!({ "traefik.ingress.kubernetes.io/router.entrypoints": entry_points });
        site["spec"]["tls"] = json!([{ "secretName": "tls" }]);
        let (objects, _) = import(&source, &ImportOptions::default());
        let names = objects[&key]["metadata"]["annotations"].as_object().unwrap().keys();
        assert_eq!(names.filter(|name| !name.starts_with("traefik")).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn middlewares_apply_in_order_or_close_the_route() {
    for (middlewares, path, expected) in [
        ("auth", "/admin.php", "auth"),
        ("chain", "/admin/v1/a", "auth /a"),
        ("strip add", "/admin/a", "/app/a"),
        ("strip add", "/admin", "/app"),
        ("add strip", "/admin/a", "/app/admin/a"),
        ("lan office", "/admin", "10.1.0.0/16"),
        ("office lan", "/admin", "10.1.0.0/16"),
        ("https auth token", "/admin", "https auth"),
        ("token auth", "/admin", "503"),
        ("strip https", "/admin", "503"),
        ("auth sso", "/admin", "503"),
        ("depth", "/admin", "503"),
        ("hosts", "/admin", "503"),
        ("loop", "/admin", "503"),
        ("auth@file", "/admin", "503"),
        ("team-auth@kubernetescrd", "/admin", "503"),
    ] {
        let mut source = cluster();
        put_route(&mut source, "shop/admin", ADMIN, middlewares);
        let (objects, report) = import(&source, &ImportOptions::default());
        assert_eq!(request(&objects, path), expected, "{middlewares}");
        assert_eq!(report.is_blocked(), expected == "503", "{middlewares}");
        assert_eq!(request(&objects, "/"), "open", "{middlewares}");
    }
}

#[test]
fn rules_cover_every_request_that_traefik_matches() {
    let nested = "(".repeat(10_000);
    for (syntax, rule, path, expected) in [
        ("v3", "Host(`A.test`) && (Path(`/a`) || Path(\"/b\"))", "/b", "auth"),
        ("v3", "Host(`a.test`) && Path(`/a`)", "/a/b", "open"),
        ("v3", "PathPrefix(`/a`)", "/a", "auth"),
        ("v3", "Host(`*.test`)", "/a", "auth"),
        ("v3", r"PathRegexp(`\.php$`)", "/a/b.php", "auth"),
        ("v2", "Host(`b.test`, `a.test`) && Path(`/u/{id:[0-9]{2}}`)", "/u/12", "auth"),
        ("v2", "HostRegexp(`{any:.+}`)", "/", "auth"),
        ("v2", "HostRegexp(`{name}.test`)", "/", "503"),
        ("v3", "HostRegexp(`^b`)", "/", "open"),
        ("v3", "Host(`a.test`) && Method(`POST`)", "/", "503"),
        ("v3", "Host(`a.test`) && !Path(`/a`)", "/b", "503"),
        ("v3", nested.as_str(), "/", "503"),
    ] {
        let mut source = cluster();
        put_route(&mut source, "shop/admin", rule, "auth");
        let route = &mut route_spec(&mut source, "admin")["routes"][0];
        route["syntax"] = json!(syntax);
        route["priority"] = json!(100);
        assert_eq!(served(&source, path), expected, "{rule}");
    }
}

#[test]
fn priority_wins_over_a_longer_path() {
    for path_type in ["Exact", "Prefix"] {
        let mut source = cluster();
        put_route(&mut source, "shop/admin", ADMIN, "auth");
        put_ingress(&mut source, "team/open", "/admin/a/long/open/path", path_type, "");
        assert_eq!(served(&source, "/admin/a/long/open/path"), "open");
        assert_eq!(served(&source, "/admin/a/long/OPEN/path"), "auth");
        route_spec(&mut source, "admin")["routes"][0]["priority"] = json!(1000);
        assert_eq!(served(&source, "/admin/a/long/open/path"), "auth");
    }
}

#[test]
fn annotated_ingress_keeps_the_fields_that_helm_manages() {
    for (path, path_type) in [("/dashboard", "Exact"), ("/dashboard", "ImplementationSpecific"), ("/", "Prefix")] {
        let mut source = cluster();
        put_ingress(&mut source, "team/admin", path, path_type, "shop-auth@kubernetescrd");
        let (mut objects, _) = import(&source, &ImportOptions::default());
        assert_eq!(request(&objects, path), "auth", "{path_type}");
        let key = object_key(INGRESSES, "team", "admin");
        assert_eq!(objects[&key]["spec"], source[&key]["spec"]);
        objects.retain(|key, _| !key.name.contains("-traefik-"));
        assert_eq!(request(&objects, path), "503", "{path_type}");
    }
}

#[test]
fn omitted_protected_route_does_not_fall_to_its_sibling() {
    let mut source = cluster();
    put_route(&mut source, "team/admin", ADMIN, "sso");
    for options in [
        ImportOptions { skip: vec![object_key(ROUTES, "team", "admin")], ..ImportOptions::default() },
        ImportOptions { namespace: Some("shop".to_owned()), ..ImportOptions::default() },
    ] {
        let (objects, report) = import(&source, &options);
        assert!(!report.is_blocked());
        assert_eq!(request(&objects, "/admin/a"), "503");
        assert_eq!(request(&objects, "/"), "open");
        assert!(import(&source, &ImportOptions { keep_traefik: true, ..options }).1.is_blocked());
    }
}

#[test]
fn entry_point_settings_apply_to_plain_ingresses() {
    for (values, expected) in [
        ("ports: {web: {redirectTo: {port: websecure}}}", "https"),
        ("ports: {websecure: {middlewares: [team-auth@kubernetescrd]}}", "https auth"),
        ("ports: {websecure: {http: {middlewares: [team-sso@kubernetescrd]}}}", "503"),
        (
            "additionalArguments: ['--entryPoints.websecure.http.middlewares=team-lan@kubernetescrd']",
            "https 10.0.0.0/8",
        ),
        ("ports: {websecure: {tls: {options: mutual@file}}}", "503"),
        ("ports: {vpn: {asDefault: true}}", "404"),
        ("providers: {file: {enabled: true}}", "503"),
        ("ports: {", "503"),
    ] {
        let mut source = cluster();
        let config = json!({ "spec": { "valuesContent": values } });
        put(&mut source, "helmchartconfigs.helm.cattle.io", "kube-system/traefik", config);
        assert_eq!(served(&source, "/"), expected, "{values}");
    }
}

#[test]
fn client_certificates_close_the_route() {
    for (name, tls) in [("default", json!({})), ("mutual", json!({ "options": { "name": "mutual" } }))] {
        let mut source = cluster();
        put_route(&mut source, "shop/admin", ADMIN, "");
        route_spec(&mut source, "admin")["tls"] = tls;
        let options = json!({ "spec": { "clientAuth": { "secretNames": ["ca"] } } });
        put(&mut source, "tlsoptions.traefik.containo.us", &format!("shop/{name}"), options);
        assert_eq!(served(&source, "/admin"), "503", "{name}");
    }
}

#[test]
fn http_route_does_not_open_a_protected_https_route() {
    let mut source = cluster();
    put_route(&mut source, "shop/admin", ADMIN, "auth");
    put_route(&mut source, "shop/plain", "Host(`a.test`) && PathPrefix(`/admin/a`)", "");
    route_spec(&mut source, "plain")["entryPoints"] = json!(["web"]);
    assert_eq!(served(&source, "/admin/a"), "503");
}

#[test]
fn weights_keep_their_ratio() {
    let mut source = cluster();
    put_route(&mut source, "shop/admin", ADMIN, "auth");
    let services = json!([{ "name": "web", "port": 80, "weight": 3 }, { "name": "web", "port": 80 }]);
    route_spec(&mut source, "admin")["routes"][0]["services"] = services;
    assert_eq!(served(&source, "/admin"), "auth 300 100");
}

#[test]
fn kept_traefik_gets_its_objects_unchanged() {
    let mut source = cluster();
    put_route(&mut source, "shop/admin", ADMIN, "sso");
    let (objects, report) = import(&source, &ImportOptions { keep_traefik: true, ..ImportOptions::default() });
    assert!(!report.is_blocked());
    assert_eq!(objects, source);
}
