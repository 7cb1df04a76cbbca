//! Tests of the stop's plan, its patches and their reversal.

use serde_json::json;
use shoal_kube::catalog::Catalog;
use shoal_kube::managed::{self, Writer};
use shoal_kube::patch::{self, Kind};
use shoal_model::Timestamp;

use super::*;
use crate::objects::{ClusterObjects, ImportOptions, parse_key};

const WEB: &str = "deployments.apps/shop/web";
const CLAIM: &str = "persistentvolumeclaims/shop/data";
const HOOKS: &str = "validatingwebhookconfigurations.admissionregistration.k8s.io/hooks";

fn merged(object: &Value, change: &Value) -> Value {
    patch::apply(Kind::Merge, "", object, change).unwrap()
}

/// An object whose UID is its name.
fn object(key: &str, body: Value) -> (ObjectKey, Value) {
    let key = parse_key(key).unwrap();
    let mut base = json!({ "metadata": { "name": &*key.name, "uid": &*key.name, "resourceVersion": "1" } });
    if let Some(resource) = Catalog::built_in().of_key(&key) {
        base = merged(&base, &json!({ "apiVersion": resource.api_version(), "kind": resource.kind }));
    }
    (key, merged(&base, &body))
}

fn workload(key: &str, pod: Value) -> (ObjectKey, Value) {
    object(key, json!({ "spec": { "replicas": 2, "template": pod } }))
}

fn owned_by(kind: &str, uid: &str) -> Value {
    json!({ "ownerReferences": [{ "apiVersion": "apps/v1", "kind": kind, "uid": uid, "controller": true }] })
}

fn writer_pod(metadata: Value, restart_policy: &str) -> (ObjectKey, Value) {
    let spec = json!({
        "restartPolicy": restart_policy,
        "containers": [{ "name": "db", "image": "postgres" }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
    });
    let status = json!({ "containerStatuses": [{ "state": { "running": {} } }] });
    object("pods/shop/db", json!({ "metadata": metadata, "spec": spec, "status": status }))
}

/// Selects everything outside the namespace `other`.
fn plan_of(source: &ClusterObjects) -> (StopPlan, ImportReport) {
    let selected: BTreeSet<ObjectKey> = source.keys().filter(|key| &*key.namespace != "other").cloned().collect();
    let context = ImportContext { source, target: &ClusterObjects::new(), options: &ImportOptions::default() };
    let mut report = ImportReport::default();
    let planned = plan(&context, &selected, &BTreeSet::from([parse_key(CLAIM).unwrap()]), &mut report);
    (planned, report)
}

fn phases(planned: &StopPlan) -> Vec<(&str, StopPhase)> {
    planned.steps.iter().map(|step| (&*step.key.name, step.phase)).collect()
}

fn writer<'a>(manager: &'a str, object: &'a Value) -> Writer<'a> {
    Writer { manager, is_named: true, api_version: text(object, "/apiVersion"), subresource: None, now: Timestamp(0) }
}

/// Applies a patch with the API server's field management.
fn serve(key: &ObjectKey, live: &Value, change: &Value) -> Value {
    let mut new = merged(live, change);
    managed::note_update(Catalog::built_in().of_key(key).unwrap(), Some(live), &mut new, &writer(FIELD_MANAGER, live));
    new
}

#[test]
fn stop_is_reversed_with_its_field_managers() {
    let retention = json!({ "replicas": 3, "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" } });
    let linux = json!({ "template": { "spec": { "nodeSelector": { "os": "linux" } } } });
    let containers = json!({ "containers": [{ "name": "a", "image": "one" }, { "name": "b", "image": "two" }] });
    for (key, spec, pointer, expected) in [
        (WEB, json!({ "replicas": 2, "minReadySeconds": 1 }), "/spec/replicas", json!(0)),
        (
            "statefulsets.apps/shop/db",
            retention,
            "/spec/persistentVolumeClaimRetentionPolicy/whenScaled",
            json!("Retain"),
        ),
        (
            "daemonsets.apps/shop/logs",
            linux,
            "/spec/template/spec/nodeSelector/shoal.dev~1import-stopped",
            json!("true"),
        ),
        ("cronjobs.batch/shop/report", json!({ "schedule": "@daily" }), "/spec/suspend", json!(true)),
        ("pods/shop/bare", containers, "/spec/containers/1/image", json!(pods::STOPPED_IMAGE)),
    ] {
        let (key, manifest) = object(key, json!({ "spec": spec }));
        let resource = Catalog::built_in().of_key(&key).unwrap();
        let original = managed::apply(resource, None, &manifest, &writer("helm", &manifest), false).unwrap();
        let step = StopStep::new(&key, &original, StopPhase::Workloads);
        let mut live = serve(&key, &original, &step.patch(&original, None).unwrap().unwrap());
        assert_eq!(*at(&live, pointer), expected, "{key}");
        assert_eq!(step.patch(&live, None), Ok(None), "{key}");
        // An interruption between the two patches of the reversal loses nothing.
        for is_stopped in [true, false] {
            let mut read = live.clone();
            assert_eq!(restore_original(&mut read), Ok(is_stopped), "{key}");
            assert_eq!(read, original);
            live = serve(&key, &live, &reverse_patch(&live, None).unwrap().unwrap());
        }
        assert_eq!(live, original);
        assert_eq!(reverse_patch(&live, None), Ok(None));
    }
}

#[test]
fn stop_record_yields_to_later_changes() {
    let (key, original) = workload(WEB, json!({}));
    let change = StopStep::new(&key, &original, StopPhase::Workloads).patch(&original, None).unwrap().unwrap();
    let stopped = merged(&original, &change);
    for (edit, expected, replicas) in [
        (json!({ "spec": { "replicas": 5 } }), Some(false), 5),
        (json!({ "metadata": { "uid": "replica-set" } }), Some(false), 0),
        (json!({ "metadata": { "annotations": { STOPPED_ANNOTATION: "{" } } }), None, 0),
    ] {
        let mut live = merged(&stopped, &edit);
        assert_eq!(restore_original(&mut live).ok(), expected, "{edit}");
        assert_eq!(live["spec"]["replicas"], json!(replicas), "{edit}");
    }
}

#[test]
fn shared_trigger_resumes_with_the_last_namespace() {
    let (key, mut live) = object(&format!("{}/other/apps", step::KUSTOMIZATIONS), json!({ "spec": {} }));
    let step = StopStep::new(&key, &live, StopPhase::Triggers);
    for namespace in ["shop", "blog"] {
        live = merged(&live, &step.patch(&live, Some(namespace)).unwrap().unwrap());
    }
    for (namespace, expected) in [("shop", json!({ "suspend": true })), ("blog", json!({}))] {
        live = merged(&live, &reverse_patch(&live, Some(namespace)).unwrap().unwrap());
        assert_eq!(live["spec"], expected);
    }
}

#[test]
fn stop_plan_orders_the_selected_workloads() {
    let subjects = json!([{ "kind": "ServiceAccount", "name": "operator" }]);
    let binding = json!({ "roleRef": { "kind": "Role", "name": "scale" }, "subjects": subjects });
    let role = json!({ "rules": [{ "verbs": ["patch"], "resources": ["deployments/scale"] }] });
    let operator = json!({ "spec": { "serviceAccountName": "operator" } });
    let plugin = json!({ "spec": { "volumes": [{ "hostPath": { "path": "/var/lib/kubelet/plugins_registry" } }] } });
    let (planned, report) = plan_of(&ClusterObjects::from([
        workload(WEB, json!({})),
        workload("deployments.apps/shop/operator", operator),
        workload("deployments.apps/other/unselected", json!({})),
        workload("daemonsets.apps/longhorn/plugin", plugin),
        workload("deployments.apps/longhorn/engine", json!({})),
        object("replicasets.apps/shop/web-1", json!({ "metadata": owned_by("Deployment", "web") })),
        writer_pod(owned_by("ReplicaSet", "web-1"), "Always"),
        object("cronjobs.batch/shop/report", json!({})),
        object(
            "jobs.batch/shop/done",
            json!({ "status": { "conditions": [{ "type": "Complete", "status": "True" }] } }),
        ),
        object("roles.rbac.authorization.k8s.io/shop/scale", role),
        object("rolebindings.rbac.authorization.k8s.io/shop/scale", binding),
    ]));
    let expected = [("report", StopPhase::Triggers), ("operator", StopPhase::Operators), ("web", StopPhase::Workloads)];
    assert_eq!(phases(&planned), expected);
    assert!(!report.is_blocked(), "{report:?}");
    let (key, late) = object("jobs.batch/shop/report-2", json!({ "metadata": owned_by("CronJob", "report") }));
    assert!(planned.step_for(&key, &late).is_some());
}

#[test]
fn stop_plan_suspends_only_the_managers_of_selected_objects() {
    let labels =
        json!({ "kustomize.toolkit.fluxcd.io/name": "flux", "kustomize.toolkit.fluxcd.io/namespace": "other" });
    let status = json!({ "resources": [{ "kind": "Service", "namespace": "shop", "name": "web" }] });
    let bundle = json!({ "labels": { "fleet.cattle.io/bundle-name": "bundle" } });
    let (planned, _) = plan_of(&ClusterObjects::from([
        object("services/shop/web", json!({ "metadata": { "labels": labels } })),
        object("applications.argoproj.io/other/argo", json!({ "status": status })),
        object("applications.argoproj.io/other/unrelated", json!({})),
        object("bundledeployments.fleet.cattle.io/other/fleet", json!({ "metadata": bundle, "status": status })),
        object("bundles.fleet.cattle.io/other/bundle", json!({})),
        object("kustomizations.kustomize.toolkit.fluxcd.io/other/flux", json!({})),
        object("kustomizations.kustomize.toolkit.fluxcd.io/other/unrelated", json!({})),
    ]));
    assert_eq!(phases(&planned), ["argo", "fleet", "bundle", "flux"].map(|name| (name, StopPhase::Triggers)));
}

#[test]
fn unstoppable_writer_needs_a_decision() {
    for (metadata, restart_policy, is_blocked) in
        [(json!({}), "Always", false), (json!({}), "Never", true), (owned_by("StatefulSet", "skipped"), "Always", true)]
    {
        let (_, report) = plan_of(&ClusterObjects::from([writer_pod(metadata, restart_policy)]));
        assert_eq!(report.is_blocked(), is_blocked, "{report:?}");
    }
}

#[test]
fn stop_waits_until_no_container_can_write() {
    let (planned, _) = plan_of(&ClusterObjects::new());
    let (key, pod) = writer_pod(json!({}), "Always");
    let stopped = json!({ "containers": [{ "image": pods::STOPPED_IMAGE }] });
    for (edit, expected) in [
        (json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }), true),
        (json!({ "status": null }), true),
        (json!({ "spec": stopped }), true),
        (json!({ "spec": stopped, "status": null }), false),
        (json!({ "status": { "phase": "Succeeded" } }), false),
        (json!({ "metadata": { "labels": { COPY_POD_LABEL: "x" } } }), false),
        (json!({ "spec": { "volumes": null } }), false),
    ] {
        assert_eq!(planned.waits_for(StopPhase::Workloads, &key, &merged(&pod, &edit)), expected, "{edit}");
    }
}

#[test]
fn webhook_backend_stops_only_if_the_source_works_without_it() {
    let only_web = json!({ "objectSelector": { "matchLabels": { "app": "web" } } });
    let optional = json!({ "failurePolicy": "Ignore" });
    // The last column is `None` if the backend keeps running, and otherwise whether the reversal starts it first.
    for (account, operation, resource, settings, expected) in [
        ("default", "CREATE", "pods", &only_web, None),
        ("default", "UPDATE", "pods", &optional, None),
        ("default", "*", "widgets", &json!({}), Some(false)),
        ("operator", "CREATE", "pods", &json!({}), None),
        ("operator", "UPDATE", "deployments", &only_web, None),
        ("operator", "DELETE", "pods", &only_web, None),
        ("operator", "CREATE", "pods", &only_web, Some(true)),
        ("operator", "*", "*", &optional, Some(true)),
    ] {
        let hook = json!({
            "clientConfig": { "service": { "namespace": "shop", "name": "hook" } },
            "rules": [{ "apiGroups": ["*"], "operations": [operation], "resources": [resource] }],
        });
        let subjects = json!([{ "kind": "ServiceAccount", "name": "operator" }]);
        let binding = json!({ "roleRef": { "kind": "Role", "name": "all" }, "subjects": subjects });
        let backend = json!({ "metadata": { "labels": { "app": "hook" } }, "spec": { "serviceAccountName": account } });
        let (planned, report) = plan_of(&ClusterObjects::from([
            workload(WEB, json!({ "metadata": { "labels": { "app": "web" } } })),
            workload("deployments.apps/shop/hook", backend),
            object(
                "roles.rbac.authorization.k8s.io/shop/all",
                json!({ "rules": [{ "verbs": ["*"], "resources": ["*"] }] }),
            ),
            object("rolebindings.rbac.authorization.k8s.io/shop/all", binding),
            object("services/shop/hook", json!({ "spec": { "selector": { "app": "hook" } } })),
            object(HOOKS, json!({ "webhooks": [merged(&hook, settings)] })),
        ]));
        let step = planned.steps.iter().find(|step| &*step.key.name == "hook");
        assert_eq!(step.map(|step| step.serves_webhook), expected, "{account} {operation} {resource} {settings}");
        assert!(planned.steps.iter().all(|step| step.key.is(id::DEPLOYMENTS)));
        assert_eq!(report.warnings.is_empty(), expected == Some(false), "{report:?}");
    }
}

#[test]
fn unreachable_node_blocks_only_for_pods_with_shareable_storage() {
    let node = object("nodes/off", json!({ "status": { "conditions": [{ "type": "Ready", "status": "Unknown" }] } }));
    for (volume, expected) in [(json!({ "hostPath": {} }), false), (json!({ "nfs": {} }), true)] {
        let (key, pod) = writer_pod(json!({}), "Always");
        let pod = merged(&pod, &json!({ "spec": { "nodeName": "off", "volumes": [volume] } }));
        let (planned, report) = plan_of(&ClusterObjects::from([node.clone(), (key.clone(), pod.clone())]));
        assert_eq!(report.is_blocked(), expected, "{volume}");
        assert_eq!(planned.waits_for(StopPhase::Workloads, &key, &pod), expected, "{volume}");
    }
}

#[test]
fn terminating_pod_of_a_stateful_set_is_no_rollout() {
    for (revision, expected) in [("a", false), ("b", true)] {
        let status = json!({ "replicas": 1, "currentRevision": "a", "updateRevision": revision });
        let (key, set) = object("statefulsets.apps/shop/db", json!({ "status": status }));
        assert_eq!(step::is_rolling_out(&key, &set), expected);
    }
}
