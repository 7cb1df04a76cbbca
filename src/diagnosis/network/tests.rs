//! Changes one thing at a time in a working site.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::fixture::{ago, run};
use crate::traffic::Traffic;
use crate::wire::{Application, ApplicationState, DiagnosisRequest};
use shoal_kube::resource::id;
use shoal_model::ResourceId;
use shoal_route::backend::RouteOwner;
use shoal_route::failure::{BackendFailure, BackendFault, LookupFailure};

const BACKEND: &str = "/ingress/spec/rules/0/http/paths/0/backend/service";
const TARGET_PORT: &str = "/service/spec/ports/0/targetPort";
const ARGUMENTS: &str = "/pod/spec/containers/0/args";

struct Site {
    objects: Value,
    traffic: Traffic,
    hidden: Vec<ResourceId>,
}

impl Site {
    fn new() -> Self {
        let ready = json!([{ "type": "Ready", "status": "True" }]);
        let objects = json!({
            "class": object("IngressClass", "shoal", json!({ "controller": "shoal.dev/ingress" })),
            "node": object("Node", "n1", json!({})),
            "ingress": ingress("default", "web"),
            "service": object("Service", "web", json!({
                "type": "NodePort", "clusterIP": "10.96.0.7", "selector": { "app": "web" },
                "ports": [{ "port": 80, "targetPort": 8080, "nodePort": 30080 }],
            })),
            "pod": object("Pod", "web", json!({
                "nodeName": "n1", "containers": [{ "name": "c", "ports": [{ "name": "http", "containerPort": 8080 }] }],
            })),
        });
        Self { objects, traffic: Traffic::default(), hidden: Vec::new() }
            .with("/node/metadata/annotations", json!({ "shoal.dev/ingress-ports": "80,443" }))
            .with("/class/metadata/annotations", json!({ "shoal.dev/shared-hosts": "" }))
            .with("/node/status", json!({ "conditions": ready }))
            .with("/pod/metadata/labels", json!({ "app": "web" }))
            .with("/pod/status", json!({ "phase": "Running", "podIP": "10.244.0.2", "conditions": ready }))
    }

    fn with(mut self, pointer: &str, value: Value) -> Self {
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        self.objects.pointer_mut(parent).unwrap()[field] = value;
        self
    }

    /// Diagnoses a URL, or the object `web` of a kind. `expected` is `REASON` or `REASON: TEXT`, or empty for no fault.
    #[track_caller]
    fn check(&self, subject: &str, expected: &str) -> Application {
        let mut request = DiagnosisRequest { namespace: Some("default".into()), ..DiagnosisRequest::default() };
        if subject.starts_with(char::is_uppercase) {
            request.kind = Some(subject.into());
            request.name = Some("web".into());
        } else {
            request.url = Some(subject.into());
        }
        let objects: Vec<Value> = self.objects.as_object().unwrap().values().cloned().collect();
        let application = run(&objects, &self.traffic, &self.hidden, &request).applications.remove(0);
        let (reason, text) = expected.split_once(": ").unwrap_or((expected, ""));
        let first = application.findings.first();
        assert_eq!(first.map_or("", |fault| fault.reason.as_str()), reason, "{subject}: {application:#?}");
        assert!(format!("{first:?}").contains(text), "{text}: {first:#?}");
        application
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// An Ingress for `shop.test/app`, named after its Service.
fn ingress(namespace: &str, name: &str) -> Value {
    let backend = json!({ "service": { "name": name, "port": { "number": 80 } } });
    let paths = json!([{ "path": "/app", "pathType": "Prefix", "backend": backend }]);
    let rules = json!([{ "host": "shop.test", "http": { "paths": paths } }]);
    let mut ingress = object("Ingress", name, json!({ "ingressClassName": "shoal", "rules": rules }));
    ingress["metadata"]["namespace"] = json!(namespace);
    ingress
}

fn tls_secret(host: &str, last_year: i32) -> Value {
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let chain =
        parameters.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem();
    json!({ "kind": "Secret", "metadata": { "name": "tls" }, "data": { "tls.crt": STANDARD.encode(chain) } })
}

#[test]
fn traffic_mistakes_are_named_for_the_ingress_and_its_url() {
    let policy = |spec: Value| object("NetworkPolicy", "strict", spec);
    let egress = |port: Value| policy(json!({ "policyTypes": ["Egress"], "egress": [{ "ports": [port] }] }));
    let middleware = json!({ "traefik.ingress.kubernetes.io/router.middlewares": "auth" });
    let auth =
        json!({ "nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users" });
    for (pointer, value, expected) in [
        (TARGET_PORT, json!("http"), ""),
        (TARGET_PORT, json!(80), "TargetPortMismatch: 8080/TCP (http)"),
        (TARGET_PORT, json!("www"), "TargetPortNotFound: www"),
        ("/pod/spec/containers/0/ports", json!([]), ""),
        ("/pod/spec/containers/0/ports", json!([{ "name": "metrics", "containerPort": 9090 }]), ""),
        ("/pod/spec/containers/0/ports/0/protocol", json!("UDP"), "PortProtocolMismatch"),
        ("/service/spec/selector", json!({ "app": "wbe" }), "SelectorMismatch: app=web"),
        ("/service/spec/selector", json!({}), "NoEndpoints"),
        ("/service/spec/type", json!("LoadBalancer"), "LoadBalancerPending"),
        (
            "/service/spec",
            json!({ "type": "ExternalName", "externalName": "a.b.svc.cluster.local" }),
            "ExternalNameNotFound",
        ),
        ("/service/spec/ports/0/protocol", json!("UDP"), "ServicePortNotFound: 80/UDP"),
        (BACKEND, json!({ "name": "web", "port": { "number": 8080 } }), "ServicePortNotFound: 80/TCP"),
        (BACKEND, json!({ "name": "www", "port": { "number": 80 } }), "ServiceNotFound: namespace: web"),
        ("/ingress/spec/ingressClassName", json!("nginx"), "IngressClassNotFound: serve_nginx_class"),
        ("/ingress/metadata/annotations", middleware, "UnsupportedAccessControl: middlewares"),
        ("/ingress/metadata/annotations", auth, "InvalidAuthSecret: users"),
        ("/node/metadata/annotations", json!({}), "ProxyNotListening"),
        ("/policy", policy(json!({ "policyTypes": ["Ingress"] })), "PolicyBlocksProxy: 8080"),
        ("/policy", policy(json!({ "ingress": [{ "ports": [{ "port": 80 }] }] })), "PolicyBlocksProxy"),
        ("/policy", policy(json!({ "ingress": [{ "ports": [{ "port": 8080 }] }] })), ""),
        ("/policy", policy(json!({ "policyTypes": ["Egress"] })), ""),
        ("/policy", egress(json!({ "port": 5432 })), "PolicyBlocksDns: strict"),
        ("/policy", egress(json!({ "port": 53, "protocol": "UDP" })), ""),
    ] {
        let site = Site::new().with(pointer, value);
        site.check("Ingress", expected);
        site.check("http://shop.test/app", expected);
    }
}

#[test]
fn plausible_or_new_services_are_no_fault() {
    Site::new().with(TARGET_PORT, json!(81)).with(ARGUMENTS, json!(["--listen=:81"])).check("Service", "");
    let new = Site::new().with("/service/metadata/creationTimestamp", json!(ago(1)));
    new.with("/service/spec/selector", json!({ "app": "next" })).check("Service", "");
    let owners = json!([{ "apiVersion": "a/v1", "kind": "Database", "name": "a", "uid": "a", "controller": true }]);
    let managed = Site::new().with("/service/metadata/ownerReferences", owners);
    managed.with("/service/spec/selector", json!({ "role": "replica" })).check("Service", "");
    let isolated = Site::new().with("/policy", object("NetworkPolicy", "a", json!({ "policyTypes": ["Egress"] })));
    isolated.with(ARGUMENTS, json!(["--listen=http://0.0.0.0:8080"])).check("Service", "");
}

#[test]
fn duplicate_hosts_name_the_winner() {
    // Of two Ingresses of the same age, the first key wins.
    Site::new().with("/other", ingress("default", "old")).check("Ingress", "RouteShadowed: default/old");
    Site::new().with("/other", ingress("blog", "old")).check("Ingress", "HostInUse: blog");
    Site::new().with("/other", ingress("default", "www")).check("Ingress", "");
}

#[test]
fn urls_resolve_to_routes_and_services() {
    for (url, kind, expected) in [
        ("shop.TEST./app/x?y=1", "Ingress", ""),
        ("https://shop.test/app", "Ingress", "TlsHostNotListed"),
        ("http://shop.test/", "URL", "PathNotRouted: http://shop.test/app"),
        ("http://shop.test:81/app", "URL", "PortNotServed"),
        ("http://blog.test/", "URL", "HostNotRouted"),
        ("http://192.0.2.1:30080/", "Service", ""),
        ("http://10.96.0.7", "Service", ""),
        ("tcp://web.default.svc.cluster.local:80", "Service", ""),
        ("web:8080", "URL", "ServicePortNotFound"),
        ("http://db.default.svc", "URL", "ServiceNotFound"),
        ("http://shop.test:99999/", "URL", "InvalidUrl"),
    ] {
        assert_eq!(Site::new().check(url, expected).object.kind, kind, "{url}");
    }
    let hidden = Site { hidden: vec![id::INGRESSES], ..Site::new() };
    assert!(!format!("{:?}", hidden.check("http://shop.test/app", "")).contains("web"));
    assert_eq!(hidden.check("http://blog.test/", "").summary, hidden.check("http://shop.test/app", "").summary);
}

#[test]
fn certificates_must_be_current_and_name_the_host() {
    let site = |host: &str| Site::new().with("/ingress/spec/tls", json!([{ "hosts": [host], "secretName": "tls" }]));
    site("shop.test").check("Ingress", "TlsSecretNotFound");
    site("shpo.test").check("Ingress", "TlsHostNotListed");
    for (secret, expected) in [
        (tls_secret("*.test", 9999), ""),
        (tls_secret("shop.test", 1976), "CertificateExpired: 1976"),
        (tls_secret("*.shop.test", 9999), "CertificateHostMismatch: *.shop.test"),
        (json!({ "kind": "Secret", "metadata": { "name": "tls" } }), "InvalidCertificate"),
    ] {
        let mut site = site("shop.test").with("/secret", secret);
        assert_eq!(site.check("Ingress", expected).urls[0], "https://shop.test/app");
        site.hidden.push(id::SECRETS);
        assert!(site.check("Ingress", "").certificates.is_empty());
    }
}

#[test]
fn backend_failures_count_only_while_they_last() {
    for (cause, first, last, success, expected) in [
        (BackendFault::Refused, 10, 1, None, "BackendConnectionRefused: localhost"),
        (BackendFault::Handshake, 10, 10, None, "BackendHandshakeFailed"),
        (BackendFault::Refused, 2, 1, None, ""),
        (BackendFault::Refused, 20, 5, Some(1), ""),
        (BackendFault::Refused, 250, 200, None, ""),
    ] {
        let mut site = Site::new();
        site.traffic.failures.backends.push(BackendFailure {
            owner: RouteOwner {
                namespace: "default".into(),
                ingress: "web".into(),
                service: "web".into(),
                host: "shop.test".into(),
            },
            cause,
            since_first: Duration::from_secs(first),
            since_last: Duration::from_secs(last),
            since_success: success.map(Duration::from_secs),
            ..BackendFailure::default()
        });
        site.check("Ingress", expected);
    }
}

#[test]
fn failed_lookups_count_only_for_names_that_the_pod_needs() {
    for (name, expected) in
        [("db", "NameNotResolved: db"), ("db.web", "NameNotResolved"), ("web", ""), ("metadata.internal", "")]
    {
        let mut site = Site::new().with(ARGUMENTS, json!(["postgres://db:5432", "http://web", "db.web"]));
        site.traffic.failures.lookups.push(LookupFailure {
            client: "10.244.0.2".parse().unwrap(),
            name: name.into(),
            since_first: Duration::from_secs(10),
            ..LookupFailure::default()
        });
        site.check("Service", expected);
    }
}

#[test]
fn gateway_routes_report_their_parents_and_current_conditions() {
    let unresolved = |reason: &str, generation: i64| json!([{ "type": "ResolvedRefs", "status": "False", "reason": reason, "observedGeneration": generation }]);
    let denied = |generation| json!({ "parents": [{ "conditions": unresolved("RefNotPermitted", generation) }] });
    let invalid = unresolved("InvalidCertificateRef", 1);
    let invalid = json!({ "name": "https", "supportedKinds": [{ "kind": "HTTPRoute" }], "conditions": invalid });
    for (pointer, value, expected) in [
        ("/route/status", denied(2), "RefNotPermitted: ReferenceGrant"),
        ("/route/status", denied(1), ""),
        ("/gateway/metadata/namespace", json!("infra"), "GatewayNotFound"),
        ("/gateway/spec/gatewayClassName", json!("istio"), "GatewayClassNotFound"),
        ("/gateway/status", json!({ "listeners": [invalid] }), "TlsSecretNotFound"),
    ] {
        let listeners = json!([{ "name": "https", "tls": { "certificateRefs": [{ "name": "tls" }] } }]);
        Site::new()
            .with("/gateway-class", object("GatewayClass", "shoal", json!({})))
            .with(
                "/gateway",
                object("Gateway", "public", json!({ "gatewayClassName": "shoal", "listeners": listeners })),
            )
            .with("/route", object("HTTPRoute", "web", json!({ "parentRefs": [{ "name": "public" }] })))
            .with("/route/metadata/generation", json!(2))
            .with(pointer, value)
            .check("HTTPRoute", expected);
    }
}

#[test]
fn missing_backend_of_a_shared_ingress_breaks_only_the_ingress() {
    let backend = json!({ "service": { "name": "api", "port": { "number": 80 } } });
    let mut site = Site::new();
    let paths = site.objects.pointer_mut("/ingress/spec/rules/0/http/paths").unwrap().as_array_mut().unwrap();
    paths.push(json!({ "path": "/api", "pathType": "Prefix", "backend": backend }));
    site.check("Service", "");
    site.check("http://shop.test/api", "ServiceNotFound");
    let objects: Vec<Value> = site.objects.as_object().unwrap().values().cloned().collect();
    let all = run(&objects, &site.traffic, &[], &DiagnosisRequest::default()).applications;
    let faults: Vec<_> = all.iter().map(|one| (one.object.kind.as_str(), one.findings.len())).collect();
    assert_eq!(faults, [("Ingress", 1), ("Service", 0)]);
}

#[test]
fn route_with_hidden_backends_is_not_called_healthy() {
    for hidden in [id::SERVICES, id::PODS] {
        let site = Site { hidden: vec![hidden], ..Site::new() };
        assert_eq!(site.check("Ingress", "").state, ApplicationState::Unknown);
    }
}

#[test]
fn connections_to_named_services_need_the_port_and_a_policy_rule() {
    let peer = |app: &str| json!([{ "podSelector": { "matchLabels": { "app": app } } }]);
    let from = |app: &str| json!({ "podSelector": peer("db")[0]["podSelector"], "ingress": [{ "from": peer(app) }] });
    let dns = json!({ "ports": [{ "port": 53, "protocol": "UDP" }] });
    let to = |app: &str| json!({ "policyTypes": ["Egress"], "egress": [dns, { "to": peer(app) }] });
    for (argument, policy, expected) in [
        ("sql://jane:1234@db:5432/shop", from("web"), ""),
        ("sql://db/shop", to("db"), ""),
        ("--image=db:15", from("api"), ""),
        ("http://web:8080", from("api"), ""),
        ("--database=db:8080", from("web"), "ServicePortNotFound: 5432"),
        ("sql://db/shop", from("api"), "PolicyBlocksService: strict"),
        ("db.default:5432", to("api"), "PolicyBlocksService: strict"),
    ] {
        let site = Site::new();
        let pod = site.objects["pod"].clone();
        let service = json!({ "clusterIP": "10.96.0.8", "selector": { "app": "db" }, "ports": [{ "port": 5432 }] });
        site.with("/db", pod)
            .with("/db/metadata", json!({ "name": "db", "labels": { "app": "db" } }))
            .with("/db/status/podIP", json!("10.244.0.3"))
            .with("/db-service", object("Service", "db", service))
            .with("/policy", object("NetworkPolicy", "strict", policy))
            .with(ARGUMENTS, json!([argument]))
            .check("Service", expected);
    }
}
