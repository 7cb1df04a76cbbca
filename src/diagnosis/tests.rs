//! Mistakes in workloads, pods, claims and autoscalers, and healthy states that resemble them.

use serde_json::{Value, json};

use crate::fixture::{ago, run};
use crate::traffic::Traffic;
use crate::wire::{Application, ApplicationState, DiagnosisRequest, PathLink};
use shoal_kube::resource::id;
use shoal_model::ResourceId;

fn object(kind: &str, spec: Value, status: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": "a" }, "spec": spec, "status": status })
}

fn conditions(name: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({ "conditions": [{ "type": name, "status": status, "reason": reason, "message": message }] })
}

fn owned(mut child: Value, kind: &str, name: &str) -> Value {
    let owner =
        json!({ "apiVersion": "v1", "kind": kind, "name": "a", "uid": format!("{kind}/a"), "controller": true });
    child["metadata"] = json!({ "name": name, "ownerReferences": [owner] });
    child
}

fn event(kind: &str, reason: &str, message: &str, age: i64) -> Value {
    let about = json!({ "uid": format!("{kind}/a"), "fieldPath": "spec.containers{c}" });
    json!({ "kind": "Event", "metadata": { "name": reason }, "involvedObject": about, "reason": reason,
        "type": if reason == "Killing" { "Normal" } else { "Warning" }, "message": message, "lastTimestamp": ago(age) })
}

fn pod(state: Value) -> Value {
    let probe = json!({ "tcpSocket": { "port": 81 }, "periodSeconds": 10, "failureThreshold": 3 });
    let container = json!({ "name": "c", "image": "shop:1", "readinessProbe": probe,
        "resources": { "limits": { "memory": "8Mi" } } });
    let status = json!({ "containerStatuses": [{ "name": "c", "started": true, "state": state }] });
    object("Pod", json!({ "nodeName": "a", "containers": [container] }), status)
}

fn waiting(reason: &str, message: &str) -> Value {
    pod(json!({ "waiting": { "reason": reason, "message": message } }))
}

fn running(seconds: i64) -> Value {
    pod(json!({ "running": { "startedAt": ago(seconds) } }))
}

/// A ready pod whose previous run lasted 10 s and ended `seconds` ago.
fn restarted(seconds: i64, code: i64, reason: &str) -> Value {
    let mut pod = running(seconds);
    pod["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);
    let exit =
        json!({ "exitCode": code, "reason": reason, "startedAt": ago(seconds + 10), "finishedAt": ago(seconds) });
    let status = &mut pod["status"]["containerStatuses"][0];
    status["lastState"] = json!({ "terminated": exit });
    status["restartCount"] = json!(2);
    status["ready"] = json!(true);
    pod
}

fn unschedulable(message: &str) -> Value {
    object("Pod", json!({ "containers": [] }), conditions("PodScheduled", "False", "Unschedulable", message))
}

fn only(objects: &[Value], hidden: &[ResourceId]) -> Application {
    let node = object("Node", json!({}), conditions("Ready", "True", "", ""));
    let objects: Vec<_> = std::iter::once(node).chain(objects.iter().cloned()).collect();
    let mut found = run(&objects, &Traffic::default(), hidden, &DiagnosisRequest::default()).applications;
    assert_eq!(found.len(), 1, "{found:#?}");
    found.remove(0)
}

/// `verdict` is the reason of the only fault, or the state if there is no fault.
#[track_caller]
fn expect(objects: &[Value], verdict: &str, phrase: &str) {
    let found = only(objects, &[]);
    let reasons: Vec<_> = found.findings.iter().map(|fault| fault.reason.as_str()).collect();
    assert_eq!(if reasons.is_empty() { found.state.to_string() } else { reasons.join(",") }, verdict, "{found:#?}");
    assert!(format!("{found:?}").contains(phrase), "{found:#?}");
}

#[test]
fn pod_that_cannot_start_names_the_cause() {
    for (state, message, reason) in [
        ("ImagePullBackOff", "manifest unknown", "ImagePullFailed"),
        ("ErrImageNeverPull", "", "ImageNotPresent"),
        ("ErrImagePull", "shoal.local/shop/app:1 has not been pushed", "ImageNotPushed"),
        ("CreateContainerConfigError", "secret \"x\" not found", "SecretNotFound"),
        ("CreateContainerConfigError", "couldn't find key k in ConfigMap default/x", "KeyNotFound"),
        ("CreateContainerError", "exec format error", "WrongArchitecture"),
    ] {
        expect(&[waiting(state, message)], reason, "Container c cannot");
    }
    let mount = event("Pod", "FailedMount", "configmap \"settings\" not found", 1);
    let mut creating = waiting("ContainerCreating", "");
    expect(&[creating.clone(), mount.clone()], "ConfigMapNotFound", "settings");
    creating["status"] = conditions("PodReadyToStartContainers", "True", "", "");
    expect(&[creating, mount], "Unknown", "waits for node a");
    expect(&[unschedulable("1 Insufficient cpu.")], "InsufficientResources", "at most 2 free");
    expect(&[unschedulable("1 node(s) had untolerated taint(s)")], "UntoleratedTaint", "toleration");
    let full = object("Node", json!({}), conditions("DiskPressure", "True", "KubeletHasDiskPressure", "shop/logs"));
    expect(&[unschedulable("1 node(s) had untolerated taint(s)"), full], "NodeDiskFull", "Node a: shop/logs");
}

#[test]
fn crash_loop_is_reported_until_the_container_outlives_its_last_run() {
    let killing = |age| event("Pod", "Killing", "Container c failed liveness probe, will be restarted", age);
    expect(&[restarted(1, 37, "Error")], "ContainerCrashed", "code 37");
    expect(&[restarted(1, 137, "OOMKilled")], "OOMKilled", "8Mi");
    expect(&[restarted(1, 0, "Completed")], "ContainerExited", "foreground");
    expect(&[restarted(1, 0, "Completed"), killing(1)], "LivenessProbeFailed", "is restarted");
    expect(&[restarted(1, 37, "Error"), killing(60)], "ContainerCrashed", "code 37");
    expect(&[restarted(60, 0, "Completed"), killing(60)], "Healthy", "is ready");
    let mut recreated = restarted(1, 37, "Error");
    recreated["status"]["conditions"] = json!([]);
    recreated["status"]["containerStatuses"][0]["state"] = json!({ "waiting": { "reason": "ContainerCreating" } });
    expect(&[recreated], "ContainerCrashed", "code 37");
}

#[test]
fn slow_start_is_a_fault_only_after_the_probes_allowance() {
    expect(&[running(15)], "Progressing", "not ready yet");
    expect(&[running(125)], "ReadinessProbeFailed", "81");
    for (port, result, verdict) in [
        (81, "connection refused", "Progressing"),
        (80, "statuscode: 503", "Progressing"),
        (81, "statuscode: 404", "ReadinessProbeFailed"),
        (8181, "connection refused", "ReadinessProbeFailed"),
    ] {
        let mut pod = running(25);
        pod["spec"]["containers"][0]["ports"] = json!([{ "containerPort": port }]);
        expect(&[pod, event("Pod", "Unhealthy", &format!("Readiness probe failed: {result}"), 1)], verdict, result);
    }
    let mut was_ready = running(60);
    was_ready["status"]["conditions"] =
        json!([{ "type": "ContainersReady", "status": "False", "lastTransitionTime": ago(1) }]);
    expect(&[was_ready], "ReadinessProbeFailed", "81");
    let mut slow = running(200);
    slow["spec"]["containers"][0]["startupProbe"] = json!({ "periodSeconds": 10, "failureThreshold": 30 });
    expect(&[slow], "Progressing", "not ready yet");
}

#[test]
fn workload_reports_the_root_cause_once() {
    let workload = |kind: &str, replicas: i64, status| object(kind, json!({ "replicas": replicas }), status);
    let stalled = || workload("Deployment", 2, conditions("Progressing", "False", "", "timed out"));
    let set = owned(workload("ReplicaSet", 2, json!({})), "Deployment", "a");
    let [one, two] = ["one", "two"].map(|name| owned(waiting("InvalidImageName", ""), "ReplicaSet", name));
    let found = only(&[stalled(), set, one, two], &[id::REPLICA_SETS]).findings;
    assert_eq!((found.len(), found[0].link, found[0].affected.len()), (1, PathLink::Image, 2));
    assert!(!found[0].is_final, "the template no longer has the image");
    expect(&[stalled()], "RolloutStalled", "timed out");
    let quota = conditions("ReplicaFailure", "True", "FailedCreate", "exceeded quota: small");
    expect(&[workload("Deployment", 1, quota)], "QuotaExceeded", "small");
    let denied = || event("StatefulSet", "FailedCreate", "violates PodSecurity", 9);
    expect(&[workload("StatefulSet", 1, json!({})), denied()], "PodSecurityViolation", "cannot create pods");
    expect(&[workload("StatefulSet", 1, json!({ "replicas": 1, "readyReplicas": 1 })), denied()], "Healthy", "1 of 1");
    expect(&[workload("StatefulSet", 0, json!({})), denied()], "Asleep", "zero");
    let mut sleeping = workload("Deployment", 0, json!({}));
    sleeping["metadata"]["annotations"] = json!({ "shoal.dev/asleep": "1" });
    expect(&[sleeping], "Asleep", "\"It wakes on the next connection.\"");
}

#[test]
fn failed_attempt_is_final_only_if_nothing_retries_it() {
    let job = |outcome: &str| object("Job", json!({}), conditions(outcome, "True", "", ""));
    let mut attempt = owned(pod(json!({ "terminated": { "exitCode": 3 } })), "Job", "one");
    attempt["status"]["phase"] = json!("Failed");
    expect(&[job("Failed"), attempt.clone()], "JobFailed", "is_final: true");
    expect(&[job("Other"), attempt.clone()], "ContainerCrashed", "is_final: false");
    expect(&[job("Complete"), attempt.clone()], "Healthy", "completed");
    let cron = object("CronJob", json!({ "schedule": "@daily" }), json!({}));
    expect(&[cron, owned(job("Failed"), "CronJob", "a"), attempt], "JobFailed", "is_final: false");
}

#[test]
fn claim_explains_its_pending_pod() {
    const KIND: &str = "PersistentVolumeClaim";
    let claim = |status| object(KIND, json!({ "storageClassName": "a", "accessModes": ["ReadWriteMany"] }), status);
    let class = json!({ "kind": "StorageClass", "metadata": { "name": "a" }, "provisioner": "local.shoal.dev",
        "volumeBindingMode": "WaitForFirstConsumer" });
    let mut user = unschedulable("no volume");
    user["spec"]["volumes"] = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "a" } }]);
    let refused = event(KIND, "ProvisioningFailed", "multi-node access is not supported", 1);
    let repaired = event(KIND, "ProvisioningFailed", "storageclass.storage.k8s.io \"a\" not found", 1);
    expect(&[user.clone(), claim(json!({}))], "StorageClassNotFound", "not found");
    expect(&[user.clone(), claim(json!({})), class.clone(), refused], "AccessModeUnsupported", "ReadWriteMany");
    let stopped = object("Deployment", json!({ "replicas": 0, "template": { "spec": user["spec"] } }), json!({}));
    expect(&[stopped, claim(json!({})), class.clone()], "Asleep", KIND);
    expect(&[user], "ClaimNotFound", "does not exist");
    expect(&[claim(json!({})), class, repaired], "Healthy", "when a pod uses it");
    expect(&[claim(conditions("NodeUnavailable", "True", "", "node b"))], "VolumeNodeUnavailable", "node b");
}

/// A StatefulSet with `pod`, whose claim is bound to a volume of `driver` on node b.
fn database(mut pod: Value, mut claim_status: Value, driver: &str) -> Vec<Value> {
    pod["spec"]["volumes"] = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "a" } }]);
    claim_status["phase"] = json!("Bound");
    let source = json!({ "driver": driver, "volumeHandle": "a", "volumeAttributes": { "node": "b" } });
    vec![
        owned(pod, "StatefulSet", "a"),
        object("StatefulSet", json!({ "replicas": 1 }), json!({ "replicas": 1 })),
        object("PersistentVolumeClaim", json!({ "volumeName": "a" }), claim_status),
        object("PersistentVolume", json!({ "csi": source }), json!({})),
    ]
}

#[test]
fn volume_on_a_dead_node_names_the_rescue() {
    const COMMAND: &str = "`shoal volume rescue --node b`";
    let stranded = |pod| database(pod, conditions("NodeUnavailable", "True", "", ""), "local.shoal.dev");
    expect(&stranded(unschedulable("volume node affinity conflict")), "VolumeNodeUnavailable", COMMAND);
    let mut objects = stranded(running(100));
    expect(&objects, "VolumeNodeUnavailable", COMMAND);
    assert!(only(&objects, &[id::PERSISTENT_VOLUMES, id::NODES]).findings[0].cure.contains(COMMAND));
    objects[0]["metadata"]["deletionTimestamp"] = json!(ago(60));
    expect(&objects, "DeletionStuck,VolumeNodeUnavailable", COMMAND);
}

#[test]
fn missing_data_of_a_local_volume_names_the_restore() {
    const RESTORE: (&str, &str) = ("VolumeDataMissing", "`shoal volume restore a -n default`");
    const OTHER: (&str, &str) = ("MountFailed", "its driver");
    for (driver, reason, error, (verdict, phrase)) in [
        ("local.shoal.dev", "FailedMount", "/data/volumes/a: No such file or directory (os error 2)", RESTORE),
        ("local.shoal.dev", "FailedMapVolume", "/data/volumes/a.img: No such file or directory", RESTORE),
        ("local.shoal.dev", "FailedMapVolume", "/dev/loop-control: No such file or directory", OTHER),
        ("local.shoal.dev", "FailedMount", "/data/volumes/a: Input/output error", OTHER),
        ("csi.example", "FailedMount", "/data/volumes/a: No such file or directory", OTHER),
    ] {
        let mut objects = database(waiting("ContainerCreating", ""), json!({}), driver);
        objects.push(event("Pod", reason, &format!("SetUp failed for volume \"v\" : {error}"), 1));
        expect(&objects, verdict, phrase);
    }
}

#[test]
fn autoscaler_is_broken_unless_it_is_only_paused() {
    for (reason, message, verdict) in [
        ("FailedGetResourceMetric", "missing request for cpu", "ResourceRequestMissing"),
        ("FailedGetExternalMetric", "no such API", "MetricUnavailable"),
        ("ScalingDisabled", "", "Healthy"),
    ] {
        let status = conditions("ScalingActive", "False", reason, message);
        expect(&[object("HorizontalPodAutoscaler", json!({}), status)], verdict, message);
    }
}

#[test]
fn hidden_objects_are_neither_shown_nor_called_healthy() {
    let set = object("StatefulSet", json!({ "replicas": 1 }), json!({ "replicas": 1 }));
    let mount = event("Pod", "FailedMount", "secret \"private\" not found", 1);
    let objects = [set, owned(waiting("ContainerCreating", ""), "StatefulSet", "a"), mount];
    expect(&objects, "SecretNotFound", "private");
    for hidden in [id::PODS, id::EVENTS] {
        let found = only(&objects, &[hidden]);
        assert_eq!(found.state, ApplicationState::Unknown);
        assert!(!format!("{found:?}").contains("private") && !found.checked.contains(&PathLink::Configuration));
    }
    assert!(!format!("{:?}", only(&[unschedulable("1 Insufficient cpu.")], &[id::NODES])).contains("2 free"));
}

#[test]
fn init_container_is_stuck_after_the_time_that_its_command_suggests() {
    for (command, allowance) in [("sleep infinity", 20), ("until nc db 5432; do sleep 1; done", 120), ("migrate", 600)]
    {
        for (seconds, verdict) in [(allowance, "Progressing"), (allowance + 1, "InitContainerStuck")] {
            let mut pod = waiting("PodInitializing", "");
            pod["spec"]["initContainers"] =
                json!([{ "name": "proxy", "restartPolicy": "Always" }, { "name": "prepare", "args": [command] }]);
            let state = json!({ "running": { "startedAt": ago(seconds) } });
            pod["status"]["initContainerStatuses"] =
                json!([{ "name": "proxy", "state": state }, { "name": "prepare", "state": state }]);
            expect(&[pod], verdict, "container prepare");
        }
    }
}

#[test]
fn daemon_set_without_nodes_is_broken_unless_it_is_for_windows() {
    for (system, verdict, phrase) in [("Linux", "NoMatchingNode", "os=Linux"), ("windows", "Asleep", "Windows")] {
        let spec = json!({ "template": { "spec": { "nodeSelector": { "kubernetes.io/os": system } } } });
        expect(&[object("DaemonSet", spec, json!({}))], verdict, phrase);
    }
}

#[test]
fn cron_job_ignores_jobs_before_its_last_run() {
    for (kept, success_age, verdict) in [("Failed", 50, "Healthy"), ("Complete", 3500, "Unknown")] {
        let status = json!({ "lastScheduleTime": ago(60), "lastSuccessfulTime": ago(success_age) });
        let job = owned(object("Job", json!({}), conditions(kept, "True", "", "")), "CronJob", "a");
        expect(&[object("CronJob", json!({ "schedule": "@hourly" }), status), job], verdict, "");
    }
}

#[test]
fn corrected_stateful_set_names_its_outdated_pod() {
    for revision in ["old", "new"] {
        let set = object("StatefulSet", json!({ "replicas": 1 }), json!({ "updateRevision": "new" }));
        let mut pod = owned(waiting("ErrImagePull", ""), "StatefulSet", "a-0");
        pod["metadata"]["labels"] = json!({ "controller-revision-hash": revision });
        assert_eq!(only(&[set, pod], &[]).findings[0].cure.contains("older template"), revision == "old");
    }
}

#[test]
fn start_that_cannot_end_names_its_cause() {
    let mut probed = running(25);
    probed["status"]["containerStatuses"][0]["started"] = json!(false);
    expect(&[probed, event("Pod", "Unhealthy", "Startup probe errored", 1)], "StartupProbeFailed", "cannot run");
    let mut hooked = waiting("ContainerCreating", "");
    hooked["spec"]["containers"][0]["lifecycle"] = json!({ "postStart": {} });
    hooked["status"]["containerStatuses"][0]["containerID"] = json!("embedded://1");
    expect(&[hooked], "Unknown", "postStart hook");
    expect(&[waiting("RunContainerError", "Cannot allocate memory")], "StartFailed", "limits.memory");
}
