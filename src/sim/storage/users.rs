//! Users of volumes on every node. A StatefulSet has local ones, two Deployments have attached ones; pods and claims called
//! [`SCRATCH`] come and go, compete for volumes, and name claims that are in use.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::cluster::workload::Shared;
use crate::nodes::pod_host::IMAGE;
use crate::workload::pause;
use shoal_kube::json::{self, list, text};
use shoal_plan::storage::local::PROVISIONER;
use shoal_plan::storage::nfs;
use shoal_runtime::volume::hollow::ATTACHABLE;
use shoal_world::entropy::Rng;

/// What the names of the only claims that users delete begin with.
pub const SCRATCH: &str = "scratch";
/// The claims that stay. At rest one pod runs on each.
pub const LASTING: [&str; 4] = ["data-db-0", "data-db-1", "mover", "single"];
/// The access mode of one pod.
pub const ONE_POD: &str = "ReadWriteOncePod";
const ONE_NODE: &str = "ReadWriteOnce";
const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const APPS: &str = "/apis/apps/v1/namespaces/default";
/// Longest wait between two changes, for each node that has a user.
const PAUSE_MS: u64 = 700;

/// Works until there is quiet, then deletes what is [`SCRATCH`].
pub async fn work(client: Client, nodes: usize, shared: Shared, mut rng: Rng) {
    for (path, body) in wanted() {
        while let Answer { code: code @ (400..=408 | 410..), body } = client.post(&path, body.clone()).await {
            shared.trace.note(format!("{path}: {code} {}", text(&body, "/message")));
            pause(&mut rng, 1_000).await;
        }
    }
    while !shared.is_quiet() {
        let answer = change(&client, nodes, &mut rng).await;
        shared.trace.note(format!("a user receives {} {}", answer.code, text(&answer.body, "/message")));
        pause(&mut rng, PAUSE_MS * nodes as u64).await;
    }
    for path in [PODS, CLAIMS] {
        while !client.delete(&format!("{path}?labelSelector={SCRATCH}"), Value::Null).await.done() {
            pause(&mut rng, 1_000).await;
        }
    }
}

async fn change(client: &Client, nodes: usize, rng: &mut Rng) -> Answer {
    let name = format!("{SCRATCH}{}", rng.random_range(0..3));
    let scratch = |spec: Value| json!({"metadata": {"name": name, "labels": {SCRATCH: ""}}, "spec": spec});
    match rng.random_range(0..17) {
        0..4 => {
            let class = ["local", "local", "kept", "pool"].choose(rng).copied().unwrap_or_default();
            client.post(CLAIMS, scratch(claim(class, ONE_NODE))).await;
            client.post(PODS, scratch(pod(&name))).await
        }
        4..7 => {
            client.delete(&format!("{CLAIMS}/{name}"), Value::Null).await;
            pause(rng, 1_000).await;
            client.delete(&format!("{PODS}/{name}"), Value::Null).await
        }
        7 => client.post(VOLUMES, volume(&format!("pool{}", rng.random_range(0..6)), "pool", ONE_NODE)).await,
        // Past the scheduler and its checks.
        8..10 => {
            let mut spec = pod(LASTING.choose(rng).copied().unwrap_or_default());
            json::set(&mut spec, "nodeName", format!("n{}", rng.random_range(0..nodes)));
            client.post(PODS, scratch(spec)).await
        }
        10 => {
            let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
            client.patch(&any(client, VOLUMES, rng).await, retain).await
        }
        11 => {
            let claim = client.get(&format!("{CLAIMS}/data-db-0")).await;
            let name = Some(text(&claim.body, "/spec/volumeName")).filter(|name| !name.is_empty());
            client.delete(&format!("{VOLUMES}/{}", name.unwrap_or("none")), Value::Null).await
        }
        12 => client.delete(&any(client, PODS, rng).await, json!({"gracePeriodSeconds": 0})).await,
        // No pod uses this claim, because the audit allows a volume only one writing node.
        13 => {
            let name = format!("{SCRATCH}-nfs");
            client.delete(&format!("{CLAIMS}/{name}"), Value::Null).await;
            pause(rng, 1_000).await;
            let metadata = json!({"name": name, "labels": {SCRATCH: ""}});
            client.post(CLAIMS, json!({"metadata": metadata, "spec": claim("nfs", "ReadWriteMany")})).await
        }
        _ => client.delete(&any(client, PODS, rng).await, Value::Null).await,
    }
}

/// The path of any object of a collection.
async fn any(client: &Client, path: &str, rng: &mut Rng) -> String {
    let all = client.get(path).await;
    format!("{path}/{}", list(&all.body, "/items").choose(rng).map_or("none", |one| text(one, "/metadata/name")))
}

fn wanted() -> Vec<(String, Value)> {
    let set = |name: &str, mut spec: Value| {
        json::set(&mut spec, "selector", json!({"matchLabels": {"app": name}}));
        // Only `mover` opts into fencing, so only its volume leaves a dead node within seconds.
        let annotations = if name == "mover" { json!({"shoal.dev/at-most-one": "true"}) } else { json!({}) };
        let metadata = json!({"labels": {"app": name}, "annotations": annotations});
        json::set(&mut spec, "template", json!({"metadata": metadata, "spec": pod(name)}));
        object(name, spec)
    };
    let kept = json!({
        "metadata": {"name": "kept"}, "provisioner": PROVISIONER, "reclaimPolicy": "Retain",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let templates = [object("data", claim("local", ONE_NODE))];
    let db = json!({"replicas": 2, "podManagementPolicy": "Parallel", "volumeClaimTemplates": templates});
    let mut all =
        vec![("/apis/storage.k8s.io/v1/storageclasses".into(), kept), (format!("{APPS}/statefulsets"), set("db", db))];
    let parameters = json!({"server": "nas", "path": "/"});
    let shared = json!({"metadata": {"name": "nfs"}, "provisioner": nfs::PROVISIONER, "parameters": parameters});
    all.push(("/apis/storage.k8s.io/v1/storageclasses".into(), shared));
    for (name, mode) in [("mover", ONE_NODE), ("single", ONE_POD)] {
        all.push((VOLUMES.into(), volume(name, name, mode)));
        all.push((CLAIMS.into(), object(name, claim(name, mode))));
        all.push((format!("{APPS}/deployments"), set(name, json!({"replicas": 1}))));
    }
    all
}

/// It writes on for a while after it was asked to end.
fn pod(claim: &str) -> Value {
    json!({
        "terminationGracePeriodSeconds": 3,
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        "containers": [{
            "name": "c", "image": IMAGE, "args": ["sleep", "forever"], "env": [{"name": "HOLLOW_TERM_MS", "value": "2000"}],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
    })
}

fn claim(class: &str, mode: &str) -> Value {
    json!({"storageClassName": class, "accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}})
}

fn volume(name: &str, class: &str, mode: &str) -> Value {
    let source = json!({"driver": ATTACHABLE, "volumeHandle": name});
    object(
        name,
        json!({"storageClassName": class, "accessModes": [mode], "capacity": {"storage": "1Gi"}, "csi": source}),
    )
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}
