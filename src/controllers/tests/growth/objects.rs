//! The objects of the growth test. If work could be the product of two lists, both have `n` items.

use serde_json::{Map, Value, json};

use crate::tests::node;

/// Builds objects with `n` items.
pub type Build = fn(usize) -> Vec<Value>;

/// The name of each case, its size in percent of `SHOAL_GROWTH_ITEMS`, and its objects. Cheap items get larger sizes.
pub const ROWS: &[(&str, usize, Build)] = &[
    ("environment of a template", 60, environment),
    ("claim templates and volumes", 30, claim_templates),
    ("resourceClaims", 40, resource_claims),
    ("extended resources", 400, extended_resources),
    ("resource names and init containers", 100, init_containers),
    ("host ports of two pods", 200, host_ports),
    ("pod affinity terms", 100, affinity_terms),
    ("ownerReferences of a custom resource", 100, owner_references),
    ("revision-history", 40_000, revision_history),
    ("shoal.dev/after, repeated", 400, |n| after(&joined(n, |_| "deploy/a".to_owned()))),
    ("shoal.dev/after, distinct", 400, |n| after(&joined(n, |i| format!("deploy.g{i}/a,job/j{i}")))),
    ("shoal.dev/config-digests", 100, config_digests),
    ("index lists of a Job", 800, job_indexes),
    ("cron schedule", 2000, cron_schedule),
    ("load-balancer-source-ranges", 1000, source_ranges),
    ("shoal.dev/share-host and hosts", 100, shared_hosts),
    ("nginx list annotations", 400, nginx_lists),
    ("addresses and ports of Endpoints", 100, endpoints),
    ("externalIPs of two Services", 400, external_ips),
];

/// The objects that exist in every case.
pub fn background() -> Vec<Value> {
    let mut first = node("a", "64", "64Gi", 110);
    first["metadata"]["uid"] = json!("node-a");
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.example.com" },
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            "names": { "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" },
        },
    });
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "default" } });
    vec![first, node("b", "64", "64Gi", 110), definition, namespace]
}

/// A workload with the default number of replicas.
pub fn workload(kind: &str, name: &str) -> Value {
    let labels = json!({ "app": "a" });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod("a")["spec"] });
    let mut body =
        object("apps/v1", kind, name, json!({ "selector": { "matchLabels": labels }, "template": template }));
    if kind == "Job" {
        body["apiVersion"] = json!("batch/v1");
        body["spec"]["manualSelector"] = json!(true);
        body["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");
    }
    body
}

/// A StatefulSet with `n` claim templates and `n` other volumes.
pub fn claim_templates(n: usize) -> Vec<Value> {
    let mut set = workload("StatefulSet", "a");
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    set["spec"]["volumeClaimTemplates"] = list(n, |i| json!({ "metadata": { "name": format!("c{i}") }, "spec": spec }));
    set["spec"]["template"]["spec"]["volumes"] = list(n, |i| json!({ "name": format!("v{i}"), "emptyDir": {} }));
    vec![set]
}

/// A ResourceClaimTemplate, and a pod that uses it `n` times.
pub fn resource_claims(n: usize) -> Vec<Value> {
    let devices = json!({ "requests": [{ "name": "r", "exactly": { "deviceClassName": "gpu" } }] });
    let mut pod = pod("a");
    pod["spec"]["resourceClaims"] = list(n, |i| json!({ "name": format!("c{i}"), "resourceClaimTemplateName": "t" }));
    vec![object("resource.k8s.io/v1", "ResourceClaimTemplate", "t", json!({ "spec": { "devices": devices } })), pod]
}

fn environment(n: usize) -> Vec<Value> {
    let mut body = workload("Deployment", "a");
    body["spec"]["template"]["spec"]["containers"][0]["env"] = list(n, |i| json!({ "name": format!("V{i}") }));
    vec![body]
}

fn extended_resources(n: usize) -> Vec<Value> {
    let mut pod = pod("a");
    pod["spec"]["containers"][0]["resources"] = json!({ "limits": map(n, "example.com/r") });
    vec![pod]
}

fn init_containers(n: usize) -> Vec<Value> {
    let mut pod = pod("a");
    pod["spec"]["resources"] = json!({ "requests": { "cpu": "1" } });
    pod["spec"]["initContainers"] = list(n, |i| json!({ "name": format!("c{i}"), "image": "a" }));
    pod["spec"]["initContainers"][0]["restartPolicy"] = json!("Always");
    pod["spec"]["initContainers"][0]["resources"] = json!({ "limits": map(n, "example.com/r") });
    vec![pod, object("v1", "ResourceQuota", "a", json!({ "hard": { "requests.cpu": "10" } }))]
}

fn host_ports(n: usize) -> Vec<Value> {
    let with_ports = |name: &str, first: usize| {
        let mut pod = pod(name);
        pod["spec"]["containers"][0]["ports"] =
            list(n, |i| json!({ "containerPort": 80, "hostPort": 80, "hostIP": address(first + i) }));
        pod
    };
    vec![with_ports("a", 0), with_ports("b", n)]
}

fn affinity_terms(n: usize) -> Vec<Value> {
    // Descending keys are the worst case for a sorted vector.
    let terms = list(n, |i| json!({ "topologyKey": format!("k{:06}", n - i), "labelSelector": {} }));
    let mut pod = pod("a");
    pod["spec"]["affinity"] = json!({ "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } });
    vec![pod]
}

/// Each reference causes an event, because its name does not match its uid.
fn owner_references(n: usize) -> Vec<Value> {
    let mut widget = object("example.com/v1", "Widget", "a", json!({}));
    widget["metadata"]["ownerReferences"] =
        list(n, |i| json!({ "apiVersion": "v1", "kind": "Node", "name": format!("n{i}"), "uid": "node-a" }));
    vec![widget]
}

/// A rollback to a ReplicaSet, which appends to its history.
fn revision_history(n: usize) -> Vec<Value> {
    let set = |name: &str, revision: &str| {
        let mut set = workload("ReplicaSet", name);
        set["metadata"]["labels"] = json!({ "app": "a" });
        set["spec"]["replicas"] = json!(0);
        set["spec"]["template"]["spec"]["containers"][0]["image"] = json!(name);
        annotated(set, "deployment.kubernetes.io/revision", revision)
    };
    let old = annotated(set("a", "1"), "deployment.kubernetes.io/revision-history", &",".repeat(n));
    vec![old, set("b", "2"), idle_deployment()]
}

fn after(entries: &str) -> Vec<Value> {
    vec![annotated(idle_deployment(), "shoal.dev/after", entries)]
}

fn config_digests(n: usize) -> Vec<Value> {
    let mut body = annotated(idle_deployment(), "shoal.dev/restart-on-change", "true");
    body["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        list(n, |i| json!({ "configMapRef": { "name": format!("m{i}") } }));
    vec![annotated(body, "shoal.dev/config-digests", &map(n, "configmaps/m").to_string())]
}

fn job_indexes(n: usize) -> Vec<Value> {
    let mut job = workload("Job", "a");
    job["spec"]["completionMode"] = json!("Indexed");
    job["spec"]["completions"] = json!(2 * n);
    job["spec"]["successPolicy"] = json!({ "rules": [{ "succeededIndexes": joined(n, |i| (2 * i + 1).to_string()) }] });
    job["status"] = json!({ "succeeded": n, "completedIndexes": joined(n, |i| (2 * i).to_string()) });
    vec![job]
}

fn cron_schedule(n: usize) -> Vec<Value> {
    let schedule = format!("{} * * * *", joined(n, |i| (i % 60).to_string()));
    let job = json!({ "spec": { "template": workload("Job", "a")["spec"]["template"] } });
    vec![object("batch/v1", "CronJob", "a", json!({ "schedule": schedule, "jobTemplate": job }))]
}

fn source_ranges(n: usize) -> Vec<Value> {
    let mut body = service("a", 20);
    body["spec"]["type"] = json!("LoadBalancer");
    vec![annotated(body, "service.beta.kubernetes.io/load-balancer-source-ranges", &ranges(n))]
}

fn shared_hosts(n: usize) -> Vec<Value> {
    vec![service("a", 20), annotated(ingress(n), "shoal.dev/share-host", &joined(n, |i| format!("n{i}")))]
}

fn nginx_lists(n: usize) -> Vec<Value> {
    let mut body = ingress(1);
    for (name, value) in [
        ("whitelist-source-range", ranges(n)),
        ("denylist-source-range", ranges(n)),
        ("enable-cors", "true".to_owned()),
        ("cors-allow-origin", joined(n, |i| format!("https://o{i}.test"))),
        ("cors-allow-headers", joined(n, |i| format!("x-h{i}"))),
        ("server-alias", joined(n, |i| format!("a{i}.test"))),
    ] {
        body = annotated(body, &format!("nginx.ingress.kubernetes.io/{name}"), &value);
    }
    vec![service("a", 20), body]
}

fn endpoints(n: usize) -> Vec<Value> {
    let addresses = list(n, |i| json!({ "ip": address(i) }));
    let ports = list(n, |i| json!({ "name": format!("p{i}"), "port": i + 1 }));
    let body = json!({
        "apiVersion": "v1", "kind": "Endpoints", "metadata": { "name": "a", "namespace": "default" },
        "subsets": [{ "addresses": addresses, "ports": ports }],
    });
    vec![service("a", 20), body]
}

/// Half of the addresses conflict.
fn external_ips(n: usize) -> Vec<Value> {
    let with_addresses = |mut body: Value, first: usize| {
        body["spec"]["externalIPs"] = list(n, |i| json!(address(first + i)));
        body
    };
    vec![with_addresses(service("a", 20), 0), with_addresses(service("b", 21), n / 2)]
}

fn idle_deployment() -> Value {
    let mut body = workload("Deployment", "a");
    body["spec"]["replicas"] = json!(0);
    body
}

fn pod(name: &str) -> Value {
    crate::tests::pod(name, json!({}))
}

fn service(name: &str, last_octet: u8) -> Value {
    let ip = format!("10.96.0.{last_octet}");
    let spec = json!({
        "clusterIP": ip, "clusterIPs": [ip], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
        "ports": [{ "port": 8080 }],
    });
    object("v1", "Service", name, spec)
}

fn ingress(hosts: usize) -> Value {
    let backend = json!({ "service": { "name": "a", "port": { "number": 8080 } } });
    let http = json!({ "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] });
    let rules = list(hosts, |i| json!({ "host": format!("h{i}.test"), "http": http }));
    object("networking.k8s.io/v1", "Ingress", "a", json!({ "ingressClassName": "shoal", "rules": rules }))
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    let mut body = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "namespace": "default" } });
    body["spec"] = spec;
    body
}

fn annotated(mut body: Value, name: &str, value: &str) -> Value {
    body["metadata"]["annotations"][name] = json!(value);
    body
}

fn list(n: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..n).map(item).collect()
}

fn map(n: usize, prefix: &str) -> Value {
    Value::Object((0..n).map(|i| (format!("{prefix}{i}"), json!("1"))).collect::<Map<String, Value>>())
}

fn joined(n: usize, item: impl Fn(usize) -> String) -> String {
    (0..n).map(item).collect::<Vec<_>>().join(",")
}

fn ranges(n: usize) -> String {
    joined(n, |i| format!("{}/32", address(2 * i)))
}

fn address(index: usize) -> String {
    format!("10.{}.{}.{}", 128 + index / 65_536, index / 256 % 256, index % 256)
}
