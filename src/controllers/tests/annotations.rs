//! Shoal's annotations on workloads: automatic rollback, start order, restart on change.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use shoal_kube::resource::id;

fn annotated(kind: &str, name: &str, annotation: &str, value: &str) -> Value {
    let mut body =
        manifest(kind, name, if kind == "Deployment" { json!({ "progressDeadlineSeconds": 60 }) } else { json!({}) });
    body["metadata"]["annotations"] = json!({ format!("shoal.dev/{annotation}"): value });
    body
}

#[test]
fn a_failed_rollout_goes_back_to_the_last_complete_revision_once() {
    for reason in ["ProgressDeadlineExceeded", "PodsCrashing"] {
        let (mut cluster, key) = TestCluster::with(annotated("Deployment", "web", "rollback", "auto"));
        cluster.start_all();
        cluster.set_image(&key, "never-complete");
        for expect in ["v1", "bad"] {
            cluster.set_image(&key, "bad");
            if reason == "PodsCrashing" {
                let pod = cluster.live().remove(cluster.images().iter().position(|image| image == "bad").unwrap());
                cluster
                    .patch(&pod, json!({ "status": { "containerStatuses": [{ "name": "main", "restartCount": 2 }] } }));
            } else {
                cluster.after(62);
            }
            assert_eq!(cluster.value(&key)["spec"]["template"]["spec"]["containers"][0]["image"], expect, "{reason}");
            assert_eq!(cluster.condition(&key, "RolledBack"), format!("True/{reason}"));
        }
    }
}

#[test]
fn workloads_start_in_order_and_wait_at_creation_only() {
    let (mut cluster, web) = TestCluster::with(annotated("Deployment", "web", "after", "job/migrate, sts/db"));
    cluster.put(annotated("Job", "migrate", "after", "StatefulSet/db"));
    let db = cluster.put(manifest("StatefulSet", "db", json!({ "replicas": 1 })));
    cluster.after(600);
    assert_eq!(cluster.names(id::PODS), ["db-0"]);
    cluster.start_all();
    assert_eq!(
        (cluster.live().len(), &*cluster.condition(&web, "WaitingForDependencies")),
        (2, "True/DependencyNotAvailable")
    );
    cluster.exit(&cluster.live()[1], 0);
    cluster.after(0);
    cluster.remove(&db);
    cluster.patch(&web, json!({ "spec": { "replicas": 3 } }));
    assert_eq!(cluster.live().len(), 3);
}

#[test]
fn a_cycle_or_an_absent_name_is_a_condition_and_no_wait_for_ever() {
    let (mut cluster, key) = TestCluster::with(annotated("DaemonSet", "a", "after", "deploy/none,nonsense"));
    for (seconds, pods, condition) in [(59, 0, "True/DependencyNotFound"), (1, 3, "False/DependencyNotFound")] {
        cluster.after(seconds);
        assert_eq!((cluster.live().len(), &*cluster.condition(&key, "WaitingForDependencies")), (pods, condition));
    }
    let (mut cluster, key) = TestCluster::with(annotated("Deployment", "a", "after", "deploy/b"));
    cluster.put(annotated("Deployment", "b", "after", "deploy/a"));
    cluster.after(0);
    assert_eq!(
        (cluster.live().len(), &*cluster.condition(&key, "WaitingForDependencies")),
        (2, "False/DependencyCycle")
    );
}

#[test]
fn changed_contents_restart_a_workload_at_most_once_a_minute() {
    for (kind, source) in [("ConfigMap", "configMapRef"), ("Secret", "secretRef")] {
        let mut web = annotated("Deployment", "web", "restart-on-change", "true");
        web["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{ source: { "name": "c" } }]);
        let (mut cluster, _) = TestCluster::with(web);
        let config = cluster
            .put(json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": "c", "namespace": "default" } }));
        for (value, seconds, sets) in
            [("AAAA", 0, 1), ("BBBB", 0, 2), ("CCCC", 59, 2), ("DDDD", 1, 3), ("DDDD", 600, 3)]
        {
            cluster.patch(&config, json!({ "data": { "key": value } }));
            cluster.after(seconds);
            assert_eq!(cluster.names(id::REPLICA_SETS).len(), sets, "{kind} {value}");
        }
    }
}

#[test]
fn start_order_with_started_waits_for_a_running_pod_only() {
    let (mut cluster, web) = TestCluster::with(annotated("Deployment", "web", "after", "deploy/db:started"));
    cluster.put(manifest("Deployment", "db", json!({ "replicas": 1 })));
    cluster.after(5);
    assert_eq!(cluster.condition(&web, "WaitingForDependencies"), "True/DependencyNotAvailable");
    let pod = cluster.live().remove(0);
    cluster.patch(&pod, json!({ "status": { "phase": "Running" } }));
    cluster.after(5);
    assert_eq!(cluster.condition(&web, "WaitingForDependencies"), "False/DependenciesAvailable");
}
