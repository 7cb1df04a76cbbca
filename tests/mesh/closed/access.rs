//! Pod Security for users of a namespace, and access to credentials.

use std::fs;

use serde_json::{Value, json};

use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const IN_FORCE: &str = "defaults.shoal.dev/pod-security";
const OPERATOR: &str = "--as=system:serviceaccount:default:operator";

fn try_kubectl(node: &Machine, line: &str) -> Result<String, String> {
    node.try_kubectl(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn kubectl(node: &Machine, line: &str) -> String {
    try_kubectl(node, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[track_caller]
fn assert_refused(result: Result<String, String>, reason: &str) {
    assert!(result.as_ref().is_err_and(|message| message.contains(reason)), "{result:?}");
}

/// Runs a kubectl command that takes `object` as its file.
fn send(node: &Machine, line: &str, object: &Value) -> Result<String, String> {
    let file = node.data.with_file_name("object.json");
    fs::write(&file, object.to_string()).unwrap();
    try_kubectl(node, &format!("{line} -f {}", file.display()))
}

fn wait_for(node: &Machine, line: &str, wanted: &str) {
    wait_until(line, PATIENCE, || same(try_kubectl(node, line)?.trim(), wanted));
}

fn assert_exempt(node: &Machine, line: &str) {
    wait_until(line, PATIENCE, || {
        let status = node.try_shoal(&["status"])?;
        if status.contains(line) { Ok(()) } else { Err(status) }
    });
}

fn host_spec(path: &str) -> Value {
    json!({
        "terminationGracePeriodSeconds": 0, "volumes": [{ "name": "host", "hostPath": { "path": path } }],
        "containers": [{ "name": "main", "image": "shoal.local/toolbox" }],
    })
}

fn pod(name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec })
}

fn deployment(name: &str, spec: &Value) -> Value {
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": spec });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name }, "spec": spec })
}

#[test]
fn pod_security_holds_a_delegated_namespace_and_keeps_its_workloads() {
    let segment = Segment::new();
    let leader = Machine::found(&segment, "a", "hollow");
    // A node that runs no controllers caches fewer objects.
    let token = leader.token(&["--ttl", "48h", "--control"]);
    let node = Machine::joined(&segment, "b", "hollow", &leader, &token);
    wait_for(&node, "get serviceaccount default -o=name", "serviceaccount/default");
    kubectl(&node, "create role chart --verb=* --resource=pods");
    kubectl(&node, "create rolebinding chart --role=chart --serviceaccount=default:operator");
    send(&node, "create", &deployment("logs", &host_spec("/var/log"))).unwrap();
    let uid = kubectl(&node, "create configmap database -o=jsonpath={.metadata.uid}");
    let operated = |path: &str| {
        let mut operated = pod("database", &host_spec(path));
        operated["metadata"]["ownerReferences"] = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "database", "uid": uid.trim(), "controller": true }]);
        operated
    };
    send(&node, &format!("create {OPERATOR}"), &operated("/srv")).unwrap();

    let bind = "create rolebinding jane --clusterrole=admin --user=jane --warnings-as-errors";
    assert_refused(try_kubectl(&node, bind), "deployments.apps/default/logs (hostPath volumes)");
    wait_for(&node, "auth can-i create deployments --as=jane", "yes");
    for line in ["create --as=jane", "create"] {
        assert_refused(send(&node, line, &pod("new", &host_spec("/"))), ENFORCE);
        assert_refused(send(&node, line, &deployment("copy", &host_spec("/var/log"))), ENFORCE);
    }
    for (address, port, is_allowed) in [("127.0.0.1", 8080, true), ("127.0.0.53", 53, false), ("0.0.0.0", 8080, false)]
    {
        let ports = json!([{ "containerPort": 80, "hostPort": port, "hostIP": address }]);
        let spec = json!({ "containers": [{ "name": "main", "image": "i", "ports": ports }] });
        assert_eq!(send(&node, "create --as=jane --dry-run=server", &deployment("web", &spec)).is_ok(), is_allowed);
    }

    assert_refused(try_kubectl(&node, "set image deployment/logs main=other --as=jane"), ENFORCE);
    assert_refused(try_kubectl(&node, "set image pod/database main=other --as=jane"), ENFORCE);
    assert_refused(try_kubectl(&node, "exec database --as=jane -- true"), ENFORCE);
    kubectl(&node, "rollout restart deployment/logs --as=jane");
    kubectl(&node, "rollout status deployment/logs");
    kubectl(&node, "set env deployment/logs BY=administrator");
    kubectl(&node, "rollout status deployment/logs");

    wait_for(&node, r"get namespace default -o=jsonpath={.metadata.labels.shoal\.dev/delegated}", "true");
    assert_exempt(&node, "deployments.apps/default/logs (hostPath volumes) remains privileged");
    assert_exempt(&node, "pods/default/database (hostPath volumes) remains privileged");
    assert_exempt(&node, "admits voters until");
    kubectl(&node, "delete pod database");
    assert_refused(send(&node, &format!("create {OPERATOR}"), &operated("/")), ENFORCE);
    assert_refused(send(&node, "create --as=jane", &operated("/srv")), ENFORCE);
    send(&node, &format!("create {OPERATOR}"), &operated("/srv")).unwrap();

    assert_eq!(kubectl(&node, "get namespaces -l=shoal.dev/delegated -o=name").trim(), "namespace/default");
    send(&node, "create -n=kube-system --dry-run=server", &pod("driver", &host_spec("/"))).unwrap();

    let copy = "debug database --copy-to=copy --image=i --profile=sysadmin";
    assert_refused(try_kubectl(&node, &format!("{copy} --as=jane")), ENFORCE);
    kubectl(&node, copy);
    kubectl(&node, "debug node/a --image=i --profile=sysadmin");
    kubectl(&node, "delete deployment logs");
    node.shoal(&["undo", "deployment/logs"]);
    kubectl(&node, "rollout status deployment/logs");
    check_labels_are_protected(&node);
}

/// Jane is an `admin` of `default`.
fn check_labels_are_protected(node: &Machine) {
    kubectl(node, "create role owner --verb=get,patch,update --resource=namespaces");
    kubectl(node, "create rolebinding owner --role=owner --user=jane");
    wait_for(node, "label namespace default --overwrite team=a --as=jane -o=name", "namespace/default");
    for label in [&format!("{ENFORCE}=privileged"), "shoal.dev/allow-link-local=true", "shoal.dev/delegated=false"] {
        let line = format!("label namespace default --overwrite {label} --as=jane");
        assert_refused(try_kubectl(node, &line), "may update all namespaces");
    }
    kubectl(node, "delete rolebinding jane --as=jane");
    let create = || send(node, &format!("create --dry-run=server {OPERATOR}"), &pod("new", &host_spec("/")));
    assert_refused(create(), ENFORCE);

    // As after an upgrade, the restriction is adopted again.
    kubectl(node, &format!("label namespace kube-system --overwrite {IN_FORCE}=pending"));
    let in_force = format!("get namespace --selector={IN_FORCE}=closed -o=name");
    wait_for(node, &in_force, "namespace/kube-system");
    assert_refused(create(), ENFORCE);
    let bare = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "kube-system" } });
    let labels = send(node, "replace -o=jsonpath={.metadata.labels}", &bare).unwrap();
    assert_eq!(labels.matches("defaults.shoal.dev/").count(), 5, "{labels}");

    kubectl(node, &format!("label namespace default {ENFORCE}=privileged"));
    create().unwrap();
    assert_exempt(node, "namespace default lets its users run privileged pods");
    let record = "create configmap shoal-worker-only-b -n kube-system";
    assert_refused(try_kubectl(node, record), "managed by the cluster");
}

#[test]
fn earlier_values_of_a_secret_need_update_and_are_audited() {
    const REVEAL: &str =
        "get --as=jane --raw=/shoal/v1/undo/history?resource=secrets&namespace=default&name=db&reveal=true";
    const FIRST: &str = "aHVudGVyMQ==";
    let segment = Segment::new();
    let node = Machine::found(&segment, "a", "hollow");
    wait_for(&node, "get serviceaccount default -o=name", "serviceaccount/default");
    let grant = |verbs: &str, last: &str| {
        kubectl(&node, &format!("create role {last} --verb={verbs} --resource=secrets"));
        kubectl(&node, &format!("create rolebinding {last} --role={last} --user=jane"));
        wait_for(&node, &format!("auth can-i {last} secrets --as=jane"), "yes");
    };
    let request = json!({ "resource": "secrets", "namespace": "default", "name": "db" });
    let undo = || send(&node, "create --as=jane --raw=/shoal/v1/undo/revert", &request);
    kubectl(&node, "create secret generic db --from-literal=password=hunter1");
    kubectl(&node, r#"patch secret db -p {"stringData":{"password":"hunter2"}}"#);
    kubectl(&node, "delete secret db");

    grant("get,list,create", "create");
    let hidden = kubectl(&node, &REVEAL.replace("true", "false"));
    assert!(hidden.contains("data.password") && !hidden.contains(FIRST), "{hidden}");
    assert_refused(try_kubectl(&node, REVEAL), "need the verb update");
    assert_refused(undo(), "need the verb update");
    grant("update", "update");
    assert!(kubectl(&node, REVEAL).contains(FIRST));
    undo().unwrap();

    wait_until("both requests are in the audit log", PATIENCE, || {
        let log = fs::read_to_string(node.data.join("audit/audit.log")).map_err(|error| error.to_string())?;
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let reveals = events.filter(|event| event["verb"] == "reveal").map(|event| {
            json!([event["impersonatedUser"]["username"], event["objectRef"]["name"], event["responseStatus"]["code"]])
        });
        same(reveals.collect::<Value>(), json!([["jane", "db", 403], ["jane", "db", 200]]))
    });
}
