//! The workloads. A host directory, mounted at `/shared`, stands for storage that all machines reach.

use std::path::Path;

use serde_json::{Value, json};

use crate::workloads::manifests::{NAMESPACE, WEB, WorkloadObject, object, selector, template, with};

pub const DATABASE: &str = "database";
pub const LEDGER: &str = "ledger";
pub const FENCED: &str = "fenced";
pub const SLEEPER: &str = "sleeper";
pub const WITNESS: &str = "witness";
/// The at-most-one workloads.
pub const WRITERS: [&str; 3] = [DATABASE, LEDGER, FENCED];
pub const INGRESS_PORT: u16 = 80;
pub const SLEEPER_PORT: u16 = 30_003;
/// The port of each Service on every node.
pub const PORTS: [(&str, u16); 4] =
    [(DATABASE, 30_001), (LEDGER, 30_002), (SLEEPER, SLEEPER_PORT), (WEB, INGRESS_PORT)];
/// The autoscaler's first `maxReplicas`, which the clients' requests make it reach.
pub const WEB_REPLICAS: usize = 2;

/// The shared file to which the writers append.
pub const WRITES_FILE: &str = "writes";
/// If the first file exists, the database copies its rows to the second and removes the first.
pub const REQUEST_FILE: &str = "request";
pub const ROWS_FILE: &str = "rows";

/// Returns all objects, in the order of their creation.
pub fn all(shared: &Path) -> Vec<WorkloadObject> {
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
    let mut objects = vec![("/api/v1/namespaces".to_owned(), namespace)];
    let deployment = |name, spec| object("apps/v1", "Deployment", "deployments", name, spec);
    let stateful_set = |name, spec| object("apps/v1", "StatefulSet", "statefulsets", name, spec);

    let store = format!(
        "if [ -e /shared/{REQUEST_FILE} ]; then cat /data/rows >/shared/{ROWS_FILE}; rm /shared/{REQUEST_FILE}; fi; \
         echo -n \"$row\" >>/data/rows"
    );
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "16Mi" } } });
    let claims = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    objects.push(stateful_set(DATABASE, with(writer(DATABASE, &store, shared), "volumeClaimTemplates", claims)));
    objects.push(stateful_set(LEDGER, writer(LEDGER, "true", shared)));

    // It logs, so that a hung disk blocks its shim.
    let mut fenced = with(writer(FENCED, "echo $n", shared), "strategy", json!({ "type": "Recreate" }));
    insert(&mut fenced, "/template/metadata", "annotations", json!({ "shoal.dev/at-most-one": "true" }));
    let mut sleeper = deployment(SLEEPER, workload(SLEEPER, &["http-echo"], shared));
    insert(&mut sleeper.1, "/metadata", "annotations", json!({ "shoal.dev/sleep-after": "8s" }));
    objects.extend([deployment(FENCED, fenced), sleeper, deployment(WEB, workload(WEB, &["http-echo"], shared))]);

    // Its file shows that a machine has booted far enough to start pods.
    let witness = workload(WITNESS, &["sh", "-c", "echo >/shared/$NODE; sleep forever"], shared);
    objects.push(object("apps/v1", "DaemonSet", "daemonsets", WITNESS, witness));
    for (name, port) in PORTS {
        let (kind, node_port) = if name == WEB { ("ClusterIP", None) } else { ("NodePort", Some(port)) };
        let spec =
            json!({ "type": kind, "selector": { "app": name }, "ports": [{ "port": 8080, "nodePort": node_port }] });
        objects.push(object("v1", "Service", "services", name, spec));
    }
    objects.extend(autoscaled_ingress());
    objects
}

fn autoscaled_ingress() -> [WorkloadObject; 2] {
    let backend = json!({ "service": { "name": WEB, "port": { "number": 8080 } } });
    let rule = json!({ "host": WEB, "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } });
    let autoscaler = json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": WEB },
        "maxReplicas": WEB_REPLICAS,
        "metrics": [{ "type": "Object", "object": {
            "describedObject": { "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": WEB },
            "metric": { "name": "shoal-requests-per-second" },
            "target": { "type": "AverageValue", "averageValue": "100m" },
        } }],
    });
    [
        object("networking.k8s.io/v1", "Ingress", "ingresses", WEB, json!({ "rules": [rule] })),
        object("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", WEB, autoscaler),
    ]
}

/// A workload that runs `action` four times a second, and then appends a row to the shared file in one write.
fn writer(name: &str, action: &str, shared: &Path) -> Value {
    // The toolbox's shell has no `&`, so the server is a part of the pipeline.
    let script = format!(
        "id=$(cat /proc/sys/kernel/random/uuid); http-echo >/dev/null | write-loop --every 250ms | \
         while read word n; do row=\"{name} $NODE $id $n\n\"; {action} && echo -n \"$row\" >>/shared/{WRITES_FILE}; done"
    );
    let mut spec = workload(name, &["sh", "-c", &script], shared);
    // In a mixed cluster these machines run the new binary, so they have no exemption.
    let hosts = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["n2", "n4"] });
    let terms = json!([{ "weight": 100, "preference": { "matchExpressions": [hosts] } }]);
    let affinity = json!({ "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": terms } });
    insert(&mut spec, "/template/spec", "affinity", affinity);
    spec
}

fn workload(name: &str, args: &[&str], shared: &Path) -> Value {
    let mut mounts = vec![json!({ "name": "shared", "mountPath": "/shared" })];
    mounts.extend((name == DATABASE).then(|| json!({ "name": "data", "mountPath": "/data" })));
    // A token volume would keep a worker without contact from starting the pod, for an unrelated reason.
    let pod = json!({
        "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1,
        "volumes": [{ "name": "shared", "hostPath": { "path": shared.to_string_lossy() } }],
        "containers": [{
            "name": name, "image": "shoal.local/toolbox:latest", "imagePullPolicy": "IfNotPresent", "args": args,
            "env": [{ "name": "NODE", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
            "volumeMounts": mounts,
        }],
    });
    json!({ "selector": selector(name), "template": template(name, pod) })
}

fn insert(value: &mut Value, parent: &str, key: &str, field: Value) {
    if let Some(fields) = value.pointer_mut(parent).and_then(Value::as_object_mut) {
        fields.insert(key.into(), field);
    }
}
