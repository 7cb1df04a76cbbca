//! A cluster with the CRDs, one ingress node and two Services, and short forms of objects, statuses and requests.

use std::borrow::Cow;
use std::time::Duration;

use serde_json::{Value, json};

use crate::networking::gateway::controller::Gateways;
use crate::networking::gateway::table::table;
use crate::networking::ingress_status::LISTENS;
use crate::tests::TestCluster;
use shoal_kube::json::{list, text};
use shoal_model::ObjectKey;
use shoal_plan::Controller;
use shoal_plan::cluster::quorum::QuorumPolicy;
use shoal_plan::cluster::settings::LiveValues;
use shoal_plan::cluster::worker_scope::gateway::{GROUP, RESOURCES};
use shoal_plan::net::proxy_settings::IngressSettings;
use shoal_plan::net::services::Services;
use shoal_route::backend::{BackendTarget, RouteBackend};
use shoal_route::path::RequestPath;
use shoal_route::rule::{RequestView, RouteRule};
use shoal_route::table::{PortMode, RouteTable, Routed, TlsListener};

pub const NODE: &str = "192.0.2.1";
pub const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
const KINDS: &str =
    "GatewayClass Gateway ListenerSet HTTPRoute GRPCRoute TLSRoute TCPRoute UDPRoute ReferenceGrant BackendTLSPolicy";

pub struct Rig {
    pub cluster: TestCluster,
}

pub fn definitions() -> Vec<Value> {
    let definition = |(kind, plural): (&str, &str)| {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let names = json!({ "plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List") });
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{GROUP}") },
            "spec": {
                "group": GROUP, "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" }, "names": names,
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
            "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
        })
    };
    KINDS.split(' ').zip(RESOURCES.iter().map(|resource| resource.plural)).map(definition).collect()
}

pub fn settings(pools: &[&str], ingress: IngressSettings) -> LiveValues {
    LiveValues {
        failure_policy: shoal_plan::cluster::failure_policy::FailurePolicy::default(),
        pools: pools.iter().map(|pool| pool.parse().unwrap()).collect(),
        routed_from: Vec::new(),
        ingress,
        acme: shoal_plan::net::proxy_settings::AcmeSettings::default(),
        decide_after: Duration::ZERO,
        quorum: QuorumPolicy { voters_max: 3, replace_after: Duration::ZERO },
        standbys: 0,
        replace_before_eviction: false,
        replace_standby_after: Duration::ZERO,
    }
}

impl Rig {
    pub fn new() -> Self {
        let mut rig = Self { cluster: TestCluster::new() };
        for definition in definitions() {
            rig.cluster.put(definition);
        }
        rig.node(&json!({ LISTENS: "80" }));
        let ports = json!([{ "name": "web", "port": 80 }, { "name": "dns", "port": 53, "protocol": "UDP" }]);
        for name in ["a/one", "a/two", "b/one"] {
            rig.put("Service", name, json!({ "spec": { "ports": ports } }));
        }
        // The PEM markers of a certificate and of a private key.
        let data = json!({ "tls.crt": "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t", "tls.key": "UFJJVkFURSBLRVktLS0tLQ==" });
        for name in ["a/tls", "b/tls"] {
            rig.put("Secret", name, json!({ "data": data }));
        }
        rig.put("ConfigMap", "a/ca", json!({ "data": { "ca.crt": CERTIFICATE } }));
        rig.settle();
        rig
    }

    pub fn node(&mut self, annotations: &Value) {
        let status = json!({
            "addresses": [{ "type": "InternalIP", "address": NODE }], "conditions": [{ "type": "Ready", "status": "True" }],
        });
        self.put("Node", "/n", json!({ "metadata": { "annotations": annotations }, "status": status }));
    }

    /// Each object is newer than the one before. `name` is `NAMESPACE/NAME`.
    pub fn put(&mut self, kind: &str, name: &str, mut body: Value) -> ObjectKey {
        let (namespace, name) = name.split_once('/').unwrap();
        body["apiVersion"] = match kind {
            "Ingress" | "IngressClass" => "networking.k8s.io/v1".into(),
            _ if KINDS.split(' ').any(|one| one == kind) => format!("{GROUP}/v1").into(),
            _ => "v1".into(),
        };
        body["kind"] = kind.into();
        body["metadata"]["name"] = name.into();
        if !namespace.is_empty() {
            body["metadata"]["namespace"] = namespace.into();
        }
        self.cluster.pass(1);
        self.cluster.put(body)
    }

    pub fn add(&mut self, kind: &str, name: &str, spec: Value) -> ObjectKey {
        self.put(kind, name, Value::from_iter([("spec", spec)]))
    }

    pub fn gateway(&mut self, name: &str, listeners: &[Value]) -> ObjectKey {
        self.add("Gateway", name, json!({ "gatewayClassName": "shoal", "listeners": listeners }))
    }

    /// A route of the Gateway `a/g`.
    pub fn route(&mut self, kind: &str, name: &str, hostnames: &[&str], rules: &[Value]) -> ObjectKey {
        let parents = json!([{ "name": "g", "namespace": "a" }]);
        self.add(kind, name, json!({ "parentRefs": parents, "hostnames": hostnames, "rules": rules }))
    }

    pub fn grant(&mut self, namespace: &str, from_kind: &str, from_namespace: &str, to_kind: &str) -> ObjectKey {
        let from = json!([{ "group": GROUP, "kind": from_kind, "namespace": from_namespace }]);
        let spec = json!({ "from": from, "to": [{ "group": "", "kind": to_kind }] });
        self.add("ReferenceGrant", &format!("{namespace}/grant"), spec)
    }

    /// Runs the controller, checks that it has converged, and returns the table.
    pub fn settle(&mut self) -> RouteTable {
        self.cluster.settle(&[&Gateways]);
        let snapshot = self.cluster.snapshot.narrowed(Gateways.follows());
        let all: Vec<_> = snapshot.all().map(|object| &**object).collect();
        assert_eq!(Gateways.wakes(&all, &snapshot), []);
        table(&snapshot, &snapshot.projection::<Services>())
    }

    /// The conditions at `pointer` of a status that differ from those of a healthy object, as `TYPE=STATUS/REASON`.
    pub fn faults(&self, key: &ObjectKey, pointer: &str) -> String {
        let object = self.cluster.value(key);
        let conditions = list(&object, &format!("/status{pointer}/conditions"));
        assert!(!conditions.is_empty(), "{key} has no conditions at {pointer}: {object}");
        for condition in conditions {
            assert_eq!(condition["observedGeneration"], object["metadata"]["generation"]);
            assert!(condition["lastTransitionTime"].is_string());
        }
        let is_fault = |one: &&Value| one["reason"] != one["type"] && one["reason"] != "NoConflicts";
        let short = |one: &Value| format!("{}={}/{}", text(one, "/type"), text(one, "/status"), text(one, "/reason"));
        conditions.iter().filter(is_fault).map(short).collect::<Vec<_>>().join(" ")
    }

    pub fn status(&self, key: &ObjectKey) -> Value {
        self.cluster.value(key)["status"].take()
    }
}

/// A listener that admits routes of all namespaces. One that terminates TLS uses the Secret `tls`.
pub fn listener(protocol: &str, port: u16, hostname: &str) -> Value {
    let tls = match protocol {
        "HTTPS" => json!({ "certificateRefs": [{ "name": "tls" }] }),
        "TLS" => json!({ "mode": "Passthrough" }),
        _ => json!({}),
    };
    json!({
        "name": format!("{protocol}-{port}-{hostname}"), "protocol": protocol, "port": port, "hostname": hostname, "tls": tls,
        "allowedRoutes": { "namespaces": { "from": "All" } },
    })
}

/// `base`, with the fields of `patch`.
pub fn with(mut base: Value, patch: &Value) -> Value {
    json_patch::merge(&mut base, patch);
    base
}

/// A rule that forwards everything to port 80 of a Service.
pub fn to(service: &str) -> Value {
    json!({ "backendRefs": [{ "name": service, "port": 80 }] })
}

/// `METHOD HOST/PATH?QUERY`, followed by headers as `NAME:VALUE`.
struct Request<'a>(Vec<&'a str>);

impl RequestView for Request<'_> {
    fn method(&self) -> &str {
        self.0[0]
    }

    fn query(&self) -> &str {
        self.0[1].split_once('?').unwrap_or_default().1
    }

    fn header(&self, name: &str, _separator: &str) -> Option<Cow<'_, [u8]>> {
        self.0[2..].iter().find_map(|header| Some(header.strip_prefix(name)?.strip_prefix(':')?.as_bytes().into()))
    }
}

/// The rule that serves a request to port 80 of the node.
pub fn rule<'a>(table: &'a RouteTable, request: &str) -> Option<&'a RouteRule> {
    let request = Request(request.split(' ').collect());
    let url = request.0[1].split('?').next().unwrap();
    let (host, path) = url.split_at(url.find('/').unwrap());
    let PortMode::Http(hosts) = table.port(false, 80, NODE.parse().unwrap())? else { return None };
    match table.routers[hosts.get(host)?].route(host, &RequestPath::parse(path).unwrap(), &request) {
        Routed::Rule(rule) => Some(rule),
        _ => None,
    }
}

/// The backends of a request, or `404`.
pub fn get(table: &RouteTable, request: &str) -> String {
    rule(table, request).map_or("404".into(), |rule| describe(&rule.backends))
}

/// What happens to a connection to port 443 of the node.
pub fn connect(table: &RouteTable, name: &str) -> String {
    let Some(PortMode::Tls(hosts)) = table.port(false, 443, NODE.parse().unwrap()) else { return "closed".into() };
    match hosts.get(name) {
        Some(TlsListener::Https(..)) => "https".into(),
        Some(TlsListener::Terminate(_, backends)) => format!("terminate {}", describe(backends)),
        Some(TlsListener::Passthrough(backends)) if !backends.is_empty() => describe(backends),
        _ => "closed".into(),
    }
}

pub fn describe(backends: &[RouteBackend]) -> String {
    let one = |backend: &RouteBackend| match &backend.target {
        BackendTarget::Service(port) => format!("{}/{}", port.service.namespace, port.service.name),
        BackendTarget::External(host) => format!("{}:{}", host.name, host.port),
        BackendTarget::Unavailable(status) => status.to_string(),
        BackendTarget::Dashboard(_) => unreachable!(),
    };
    backends.iter().map(one).collect::<Vec<_>>().join(" ")
}
