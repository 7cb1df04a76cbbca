//! Users of the cluster on every node: sets of pods, of which some must not run twice, are made, scaled, changed and lose
//! pods, through the API of the own node.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::cluster::workload::Shared;
use crate::mesh::net::Slot;
use crate::reached;
use shoal_kube::json::{at, set};
use shoal_world::entropy::Rng;

/// The only image.
pub const IMAGE: &str = "sim.local/app:1";
/// Where they deploy.
pub const NAMESPACE: &str = "sim";
/// Deployments of one pod that must not run twice.
pub const SOLOS: [&str; 2] = ["solo", "lone"];
/// A deployment like any other.
pub const WEB: &str = "web";
/// Its initial replicas.
pub const WEB_REPLICAS: usize = 3;
/// A StatefulSet that did not opt into fencing.
pub const UNFENCED_SET: &str = "db";
/// A StatefulSet that opted into fencing.
pub const FENCED_SET: &str = "fenced";
/// The pods of both StatefulSets. At most one copy of each may run.
pub const STATEFUL_PODS: [&str; 4] = ["db-0", "db-1", "db-2", "fenced-0"];
/// Its most replicas.
const MOST_REPLICAS: u32 = 5;
/// What the cluster keeps for itself.
const SYSTEM: [&str; 5] = [
    "/api/v1/namespaces/kube-system/configmaps",
    "/api/v1/namespaces/kube-system/secrets",
    "/api/v1/namespaces/kube-system/serviceaccounts",
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases",
    "/api/v1/namespaces/default/endpoints",
];
/// Waits between two changes.
const PAUSE_MS: (u64, u64) = (1_000, 12_000);
/// Wait before what should be there is asked for again.
const AGAIN: Duration = Duration::from_millis(700);

/// Creates the workload. With `changes`, it then changes the workload at random until the run is quiet.
pub async fn work(client: Client, slot: Slot, shared: Shared, changes: Option<Rng>) {
    for (path, body) in wanted() {
        loop {
            let answer = client.post(&path, body.clone()).await;
            // Another node's users may have been first.
            if answer.done() || answer.code == 409 {
                break;
            }
            let why = answer.body.get("message").and_then(Value::as_str).unwrap_or_default();
            shared.trace.note(format!("n{slot} requests {path}: {} {why}", answer.code));
            tokio::time::sleep(AGAIN).await;
        }
    }
    shared.trace.note(format!("n{slot} confirms that all objects are created"));
    let Some(mut rng) = changes else { return };
    loop {
        tokio::time::sleep(Duration::from_millis(rng.random_range(PAUSE_MS.0..PAUSE_MS.1))).await;
        if shared.is_quiet() {
            return;
        }
        let (what, answer) = if rng.random_bool(0.1) {
            delete_anything(&client, &mut rng, &shared, slot).await
        } else {
            change(&client, &mut rng).await
        };
        shared.trace.note(format!("n{slot} requests: {what}: {}", answer.code));
    }
}

/// Deletes any object that the cluster keeps for itself, as far as it lets its administrator do that.
async fn delete_anything(client: &Client, rng: &mut Rng, shared: &Shared, slot: Slot) -> (String, Answer) {
    let resource = SYSTEM.choose(rng).copied().unwrap_or_default();
    let all = client.get(resource).await;
    let items = all.body.get("items").and_then(Value::as_array).cloned().unwrap_or_default();
    let name = items.choose(rng).and_then(|item| item.pointer("/metadata/name")).and_then(Value::as_str);
    let Some(name) = name else { return (format!("nothing of {resource} to delete"), all) };
    let path = format!("{resource}/{name}");
    let answer = client.delete(&path, Value::Null).await;
    if answer.done() {
        shared.met(reached::DELETED, slot);
    }
    (format!("delete {path}"), answer)
}

async fn change(client: &Client, rng: &mut Rng) -> (String, Answer) {
    match rng.random_range(0..10) {
        0..3 => {
            let replicas = rng.random_range(0..=MOST_REPLICAS);
            let path = format!("{}/scale", apps("deployments", WEB));
            (format!("{replicas} of {WEB}"), client.patch(&path, json!({"spec": {"replicas": replicas}})).await)
        }
        3..5 => {
            let solo = if rng.random_bool(0.5) { SOLOS[0] } else { SOLOS[1] };
            let name = apps("deployments", solo);
            let version = rng.random_range(0..1_000_000_u32).to_string();
            let spec = json!({"spec": {"template": {"metadata": {"annotations": {"version": version}}}}});
            (format!("another template of {name}"), client.patch(&name, spec).await)
        }
        _ => {
            let pods = client.get(&format!("/api/v1/namespaces/{NAMESPACE}/pods")).await;
            let items = pods.body.get("items").and_then(Value::as_array).cloned().unwrap_or_default();
            let name = items.get(rng.random_range(0..items.len().max(1))).and_then(|pod| pod.pointer("/metadata/name"));
            let Some(name) = name.and_then(Value::as_str) else { return ("nothing to delete".into(), pods) };
            let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}");
            (format!("delete {name}"), client.delete(&path, Value::Null).await)
        }
    }
}

/// What there should be, and where it is made.
fn wanted() -> [(String, Value); 8] {
    let apps = |resource: &str| format!("/apis/apps/v1/namespaces/{NAMESPACE}/{resource}");
    let once = json!({"shoal.dev/at-most-one": "true"});
    let [solo, lone] = SOLOS.map(|name| deployment(name, 1, "Recreate", &once));
    [
        ("/api/v1/namespaces".into(), json!({"metadata": {"name": NAMESPACE}})),
        (apps("deployments"), deployment(WEB, WEB_REPLICAS, "RollingUpdate", &json!({}))),
        (apps("deployments"), solo),
        (apps("deployments"), lone),
        (format!("/api/v1/namespaces/{NAMESPACE}/pods"), bare_pod()),
        (format!("/apis/batch/v1/namespaces/{NAMESPACE}/jobs"), job()),
        (apps("statefulsets"), stateful_set(UNFENCED_SET, 3, &json!({}))),
        (apps("statefulsets"), stateful_set(FENCED_SET, 1, &once)),
    ]
}

fn stateful_set(name: &str, replicas: usize, annotations: &Value) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": name}},
            "template": template(name, annotations),
        },
    })
}

fn bare_pod() -> Value {
    json!({"metadata": {"name": "bare"}, "spec": at(&template("bare", &json!({})), "/spec")})
}

/// A Job that never completes. Its container restarts after a power loss.
fn job() -> Value {
    let mut spec = at(&template("batch", &json!({})), "/spec").clone();
    set(&mut spec, "restartPolicy", "OnFailure");
    json!({"metadata": {"name": "batch"}, "spec": {"backoffLimit": 1_000, "template": {"spec": spec}}})
}

fn deployment(name: &str, replicas: usize, strategy: &str, annotations: &Value) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": replicas, "strategy": {"type": strategy}, "selector": {"matchLabels": {"app": name}},
            "template": template(name, annotations),
        },
    })
}

fn template(name: &str, annotations: &Value) -> Value {
    // Only a declared request can be resized.
    let resources = if name == WEB { json!({"requests": {"memory": "100Mi"}}) } else { json!({}) };
    json!({
        "metadata": {"labels": {"app": name}, "annotations": annotations},
        "spec": {
            "terminationGracePeriodSeconds": 2,
            "containers": [{"name": "c", "image": IMAGE, "args": ["sleep", "forever"], "resources": resources}],
        },
    })
}

pub(super) fn apps(resource: &str, name: &str) -> String {
    format!("/apis/apps/v1/namespaces/{NAMESPACE}/{resource}/{name}")
}
