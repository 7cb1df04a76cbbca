//! Scheduling of pods with ResourceClaims: the objects that the tests share.

mod allocation;
mod lifecycle;
mod reference;

use serde_json::{Value, json};

use crate::scheduler::{Scheduler, explain};
use crate::tests::{TestCluster, node, pod};
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::dra::claims;

const DRIVER: &str = "gpu.example.com";

/// These nodes, and the class `gpu` with all devices of the driver.
fn cluster(nodes: &[&str]) -> TestCluster {
    let mut cluster = TestCluster::new();
    for name in nodes {
        cluster.put(node(name, "8", "8Gi", 100));
    }
    cluster.put(object("DeviceClass", "gpu", json!({ "selectors": cel(&format!("device.driver == '{DRIVER}'")) })));
    cluster
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let mut body = json!({ "apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": { "name": name } });
    body["spec"] = spec;
    if kind == "ResourceClaim" {
        body["metadata"]["namespace"] = "default".into();
    }
    body
}

/// The only slice of the pool of a node, with `patch` merged into its spec.
fn slice(node: &str, devices: &Value, patch: &Value) -> Value {
    let pool = json!({ "name": node, "generation": 1, "resourceSliceCount": 1 });
    let mut spec = json!({ "driver": DRIVER, "nodeName": node, "pool": pool, "devices": devices });
    json_patch::merge(&mut spec, patch);
    object("ResourceSlice", node, spec)
}

/// The devices `d0`, `d1` and so on.
fn plain(count: usize) -> Value {
    (0..count).map(|nth| json!({ "name": format!("d{nth}") })).collect()
}

fn cel(expression: &str) -> Value {
    json!([{ "cel": { "expression": expression } }])
}

/// A request for the class `gpu`, with further `fields`.
fn request(name: &str, fields: &Value) -> Value {
    let mut exactly = json!({ "deviceClassName": "gpu" });
    json_patch::merge(&mut exactly, fields);
    json!({ "name": name, "exactly": exactly })
}

/// The `spec.devices` of a claim with the one request `r`.
fn one(fields: &Value) -> Value {
    json!({ "requests": [request("r", fields)] })
}

fn claiming(name: &str, claims: &[&str]) -> Value {
    let mut body = pod(name, json!({}));
    let entries = claims.iter().map(|claim| json!({ "name": claim, "resourceClaimName": claim }));
    body["spec"]["resourceClaims"] = entries.collect();
    body
}

/// Creates a claim and a pod, both with this name.
fn add(cluster: &mut TestCluster, name: &str, devices: &Value) -> ObjectKey {
    cluster.put(object("ResourceClaim", name, json!({ "devices": devices })));
    cluster.put(claiming(name, &[name]))
}

/// Like [`add`], and returns the [`outcome`].
fn schedule(cluster: &mut TestCluster, name: &str, devices: &Value) -> String {
    add(cluster, name, devices);
    cluster.settle(&[&Scheduler]);
    outcome(cluster, name)
}

/// `NODE: REQUEST=DEVICE ...` for a bound pod and the claim with its name, and otherwise the reasons of `shoal why`.
fn outcome(cluster: &TestCluster, name: &str) -> String {
    let pod = cluster.snapshot.get(&ObjectKey::new(id::PODS, "default", name)).unwrap();
    if let Some(node) = pod.pod_node() {
        return format!("{node}: {}", allocated(cluster, name));
    }
    let filters = explain::explain(pod, &cluster.snapshot).unwrap().filters;
    filters.into_iter().flat_map(|filter| filter.reasons).collect::<Vec<_>>().join(" | ")
}

fn allocated(cluster: &TestCluster, name: &str) -> String {
    let claim = claim(cluster, name);
    let results = list(&claim, "/status/allocation/devices/results").iter();
    results.map(|one| format!("{}={}", text(one, "/request"), text(one, "/device"))).collect::<Vec<_>>().join(" ")
}

fn claim(cluster: &TestCluster, name: &str) -> Value {
    cluster.value(&claims::key("default", name))
}

/// The reason of `shoal why` for the claim `name` on the only node, `a`.
fn no_devices(name: &str, cause: &str) -> String {
    format!("1 cannot allocate all claims: claim default/{name}, request r {cause} (nodes: a)")
}
