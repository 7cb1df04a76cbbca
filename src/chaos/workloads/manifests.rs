//! The Kubernetes objects of the workloads. None sets a toleration or a Shoal annotation, so the defaults are tested.

use serde_json::{Value, json};

/// The namespace of all workloads.
pub const NAMESPACE: &str = "workloads";
/// The names and `app` labels of the workloads.
pub const WEB: &str = "web";
pub const JOB: &str = "job";
pub const DNS_CLIENT: &str = "dns-client";
pub const DATABASE: &str = "database";
const BARE_POD: &str = "bare";
/// The body of the web pods' responses.
pub const WEB_TEXT: &str = "served";
/// The node port of the database's Service.
pub const DATABASE_PORT: u16 = 30_432;
/// The lines that the DNS client logs after each lookup.
pub const LOOKUP_SUCCEEDED: &str = "resolved";
const LOOKUP_FAILED: &str = "lookup failed";
/// The Job runs until a Service of this name exists.
const FINISH: &str = "finish";

/// An object and the path of its collection.
pub type WorkloadObject = (String, Value);

/// All objects, in the order of their creation.
pub fn all(nodes: usize, database_image: Option<&str>) -> Vec<WorkloadObject> {
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
    let bare = toolbox(BARE_POD, &["sleep", "forever"], json!({ "restartPolicy": "Never" }));
    let mut objects = vec![("/api/v1/namespaces".to_owned(), namespace)];
    objects.extend(web(nodes));
    objects.extend([job(nodes), dns_client(), object("v1", "Pod", "pods", BARE_POD, bare)]);
    objects.extend(database_image.into_iter().flat_map(database));
    objects
}

/// The number of pods that [`all`] results in.
pub fn pod_count(nodes: usize, has_database: bool) -> usize {
    3 * nodes + 1 + usize::from(has_database)
}

/// The Service that lets the Job complete.
pub fn finish_signal() -> WorkloadObject {
    object("v1", "Service", "services", FINISH, json!({ "ports": [{ "port": 1 }] }))
}

/// The path of a collection in the workloads' namespace.
pub fn path(api_version: &str, plural: &str) -> String {
    let root = if api_version == "v1" { "api" } else { "apis" };
    format!("/{root}/{api_version}/namespaces/{NAMESPACE}/{plural}")
}

fn web(replicas: usize) -> [WorkloadObject; 3] {
    let pod = toolbox(WEB, &["http-echo", "--port", "8080", "--text", WEB_TEXT], spread(WEB));
    let deployment = json!({ "replicas": replicas, "selector": selector(WEB), "template": template(WEB, pod) });
    let service = json!({ "selector": { "app": WEB }, "ports": [{ "port": 80, "targetPort": 8080 }] });
    let backend = json!({ "service": { "name": WEB, "port": { "number": 80 } } });
    let rule = json!({ "host": WEB, "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } });
    [
        object("apps/v1", "Deployment", "deployments", WEB, deployment),
        object("v1", "Service", "services", WEB, service),
        object("networking.k8s.io/v1", "Ingress", "ingresses", WEB, json!({ "rules": [rule] })),
    ]
}

fn job(pods: usize) -> WorkloadObject {
    let script = format!("until {}; do sleep 2; done", lookup(FINISH));
    let pod = toolbox(JOB, &["sh", "-c", &script], with(spread(JOB), "restartPolicy", json!("Never")));
    let spec = json!({ "completions": pods, "parallelism": pods, "template": template(JOB, pod) });
    object("batch/v1", "Job", "jobs", JOB, spec)
}

fn dns_client() -> WorkloadObject {
    let lookup = lookup(WEB);
    let script = format!(
        "until {lookup}; do sleep 0.5; done; \
         while true; do if {lookup}; then echo {LOOKUP_SUCCEEDED}; else echo {LOOKUP_FAILED}; fi; sleep 0.5; done"
    );
    // A retry of the resolver would hide a lost query.
    let options = json!({ "dnsConfig": { "options": [{ "name": "attempts", "value": "1" }] } });
    let pod = toolbox(DNS_CLIENT, &["sh", "-c", &script], options);
    let spec = json!({ "selector": selector(DNS_CLIENT), "template": template(DNS_CLIENT, pod) });
    object("apps/v1", "DaemonSet", "daemonsets", DNS_CLIENT, spec)
}

fn database(image: &str) -> [WorkloadObject; 2] {
    let script = "[ -e $PGDATA/PG_VERSION ] || \
                  { initdb -U postgres -A trust --locale=C; echo host all all all trust >>$PGDATA/pg_hba.conf; }; \
                  rm -f $PGDATA/postmaster.pid; exec postgres -h '*' -k ''";
    let pod = json!({
        "securityContext": { "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999, "fsGroupChangePolicy": "OnRootMismatch" },
        "containers": [{
            "name": DATABASE, "image": image, "imagePullPolicy": "Never", "command": ["sh", "-ec", script],
            "env": [{ "name": "PGDATA", "value": "/data/db" }, { "name": "TZ", "value": "UTC" }],
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            "readinessProbe": { "tcpSocket": { "port": 5432 }, "periodSeconds": 2, "timeoutSeconds": 5 },
        }],
    });
    let claim = json!({
        "metadata": { "name": "data" },
        "spec": {
            "storageClassName": "local", "accessModes": ["ReadWriteOnce"],
            "resources": { "requests": { "storage": "1Gi" } },
        },
    });
    let set = json!({
        "serviceName": DATABASE, "selector": selector(DATABASE), "template": template(DATABASE, pod),
        "volumeClaimTemplates": [claim],
    });
    let ports = json!([{ "port": 5432, "nodePort": DATABASE_PORT }]);
    let service = json!({ "type": "NodePort", "selector": { "app": DATABASE }, "ports": ports });
    [
        object("apps/v1", "StatefulSet", "statefulsets", DATABASE, set),
        object("v1", "Service", "services", DATABASE, service),
    ]
}

/// A shell command that resolves a Service. The name is absolute, so the query is never forwarded upstream.
fn lookup(service: &str) -> String {
    format!("resolve {service}.{NAMESPACE}.svc.cluster.local. >/dev/null 2>&1")
}

/// Adds a toolbox container to a pod spec.
fn toolbox(name: &str, args: &[&str], spec: Value) -> Value {
    let container =
        json!({ "name": name, "image": "shoal.local/toolbox:latest", "imagePullPolicy": "IfNotPresent", "args": args });
    with(with(spec, "containers", json!([container])), "terminationGracePeriodSeconds", json!(2))
}

/// A pod spec that spreads the pods evenly over the schedulable nodes.
fn spread(app: &str) -> Value {
    json!({ "topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor", "labelSelector": selector(app),
    }] })
}

pub fn selector(app: &str) -> Value {
    json!({ "matchLabels": { "app": app } })
}

pub fn template(app: &str, spec: Value) -> Value {
    json!({ "metadata": { "labels": { "app": app } }, "spec": spec })
}

pub fn object(api_version: &str, kind: &str, plural: &str, name: &str, spec: Value) -> WorkloadObject {
    let metadata = json!({ "name": name, "labels": { "app": name } });
    (path(api_version, plural), json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec }))
}

pub fn with(mut object: Value, key: &str, value: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(key.into(), value);
    }
    object
}
