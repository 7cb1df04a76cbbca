//! Workloads in the shapes of Kubernetes' scheduler benchmark: nodes of 4 cores and 32 Gi, pods of 100m and 500 Mi.

use serde_json::{Value, json};
use shoal::kube::patch::{self, Kind};

const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

pub struct Workload {
    pub name: &'static str,
    /// Pods a second that Kubernetes demands of its scheduler, with a tenth of the nodes scored.
    pub floor: Option<f64>,
    pub nodes: usize,
    /// Pods that are to be bound, and what each has in its spec.
    pub pods: usize,
    pub spec: fn(usize) -> Value,
    /// Pods that are there besides.
    pub others: usize,
    pub other_spec: fn(usize) -> Value,
    pub arrival: Arrival,
}

/// When the pods are made.
#[derive(Clone, Copy, PartialEq)]
pub enum Arrival {
    Before,
    Meanwhile,
    /// Before, while nodes, services and pods that fit nowhere come and go.
    WithChurn,
    ByDeployment,
}

const BASIC: Workload = Workload {
    name: "basic",
    floor: None,
    nodes: 5_000,
    pods: 10_000,
    spec: |_| json!({}),
    others: 0,
    other_spec: |_| json!({}),
    arrival: Arrival::Before,
};

pub const ALL: &[Workload] = &[
    Workload { floor: Some(270.0), ..BASIC },
    Workload { name: "basic, created meanwhile", floor: Some(270.0), arrival: Arrival::Meanwhile, ..BASIC },
    Workload { name: "node affinity", spec: |_| on_nodes("matchExpressions", ZONE, json!(["z0", "z1"])), ..BASIC },
    Workload { name: "pod affinity", floor: Some(35.0), spec: |_| near("podAffinity", ZONE, false), ..BASIC },
    Workload { name: "pod affinity, namespaces", spec: |_| near("podAffinity", ZONE, true), ..BASIC },
    Workload { name: "anti-affinity", pods: 5_000, spec: |_| near("podAntiAffinity", HOST, false), ..BASIC },
    Workload {
        name: "anti-affinity, namespaces",
        floor: Some(24.0),
        pods: 5_000,
        spec: |_| near("podAntiAffinity", HOST, true),
        ..BASIC
    },
    Workload { name: "spreading, hard", floor: Some(85.0), spec: |_| spread("DoNotSchedule"), ..BASIC },
    Workload { name: "spreading, soft", spec: |_| spread("ScheduleAnyway"), ..BASIC },
    Workload {
        name: "preemption",
        pods: 5_000,
        spec: |_| merged(&cores("3"), &json!({ "priorityClassName": "high", "priority": 10 })),
        others: 20_000,
        other_spec: |nth| merged(&cores("900m"), &json!({ "nodeName": format!("node-{}", nth / 4) })),
        ..BASIC
    },
    Workload { name: "unschedulable", others: 1_000, other_spec: |_| cores("9"), ..BASIC },
    Workload {
        name: "daemon set",
        nodes: 15_000,
        pods: 15_000,
        spec: |nth| on_nodes("matchFields", "metadata.name", json!([format!("node-{nth}")])),
        ..BASIC
    },
    Workload { name: "mixed churn", arrival: Arrival::WithChurn, ..BASIC },
    Workload { name: "deployment", nodes: 1_000, arrival: Arrival::ByDeployment, ..BASIC },
];

pub fn object(version: &str, kind: &str, name: &str, rest: &Value) -> Value {
    merged(
        &json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "labels": { "app": "bench" } } }),
        rest,
    )
}

pub fn node(nth: usize) -> Value {
    let (name, room) = (format!("node-{nth}"), json!({ "cpu": "4", "memory": "32Gi", "pods": "110" }));
    let labels = json!({ HOST: name, ZONE: format!("z{}", nth % 3) });
    object(
        "v1",
        "Node",
        &name,
        &json!({ "metadata": { "labels": labels }, "status": { "capacity": room, "allocatable": room } }),
    )
}

pub fn pod(name: &str, spec: &Value) -> Value {
    object("v1", "Pod", name, &json!({ "spec": merged(&cores("100m"), spec) }))
}

pub fn deployment(replicas: usize) -> Value {
    let template = json!({ "metadata": { "labels": { "app": "bench" } }, "spec": cores("100m") });
    object(
        "apps/v1",
        "Deployment",
        "pod",
        &json!({ "spec": { "replicas": replicas, "selector": ours(), "template": template } }),
    )
}

pub fn cores(cpu: &str) -> Value {
    let container =
        json!({ "name": "c", "image": "pause:1", "resources": { "requests": { "cpu": cpu, "memory": "500Mi" } } });
    json!({ "containers": [container], "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false })
}

fn ours() -> Value {
    json!({ "matchLabels": { "app": "bench" } })
}

fn on_nodes(by: &str, key: &str, values: Value) -> Value {
    let term = json!({ by: [{ "key": key, "operator": "In", "values": values }] });
    json!({ "affinity": { "nodeAffinity": { REQUIRED: { "nodeSelectorTerms": [term] } } } })
}

fn near(kind: &str, key: &str, by_namespace: bool) -> Value {
    let term = json!({ "topologyKey": key, "labelSelector": ours(), "namespaceSelector": by_namespace.then(ours) });
    json!({ "affinity": { kind: { REQUIRED: [term] } } })
}

fn spread(action: &str) -> Value {
    json!({ "topologySpreadConstraints": [{ "maxSkew": 5, "topologyKey": ZONE, "whenUnsatisfiable": action, "labelSelector": ours() }] })
}

fn merged(object: &Value, more: &Value) -> Value {
    patch::apply(Kind::Merge, "", object, more).unwrap_or_default()
}
