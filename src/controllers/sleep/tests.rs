//! The planner against a snapshot that applies its commands.

use std::sync::Arc;

use shoal_model::ResourceId;
use shoal_plan::net::hold::service_hold;

use super::*;

const IDLE: Result<u64, &str> = Ok(600);

#[derive(Default)]
struct Cluster {
    snapshot: Snapshot,
    planner: SleepPlanner,
    second: i64,
    events: Vec<String>,
}

fn key(kind: ResourceId, name: &str) -> ObjectKey {
    ObjectKey::new(kind, "shop", name)
}

fn node() -> ObjectKey {
    ObjectKey::new(id::NODES, "", "n1")
}

impl Cluster {
    /// A Deployment with two replicas that sleeps after a minute, and its Service.
    fn new() -> Self {
        let mut cluster = Self::default();
        let template = json!({ "metadata": { "labels": { "app": "web" } } });
        let spec = json!({ "replicas": 2, "selector": { "matchLabels": { "app": "web" } }, "template": template });
        cluster.workload(json!({ "metadata": { "annotations": { SLEEP_AFTER: "1m" } }, "spec": spec }));
        let spec = json!({ "clusterIP": "10.96.0.5", "selector": { "app": "web" }, "ports": [{ "port": 80 }] });
        cluster.patch(&key(id::SERVICES, "web"), &json!({ "spec": spec }));
        cluster
    }

    fn asleep() -> Self {
        let mut cluster = Self::new();
        cluster.settle();
        cluster.second += 60;
        cluster.poll(IDLE);
        cluster.poll(IDLE);
        assert_eq!(cluster.state(), (0, Some(false)));
        cluster
    }

    /// Adds a node with two pods of the workload, and lets the idle time pass.
    fn with_pods() -> Self {
        let mut cluster = Self::new();
        cluster.workload(json!({ "metadata": { "uid": "web" }, "spec": { "strategy": { "type": "Recreate" } } }));
        let ready = json!([{ "type": "Ready", "status": "True" }]);
        cluster.patch(&node(), &json!({ "status": { "allocatable": { "pods": "2" }, "conditions": ready } }));
        let owners = json!([{ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "web" }]);
        for name in ["web-0", "web-1"] {
            let metadata = json!({ "uid": name, "labels": { "app": "web" }, "ownerReferences": owners });
            let spec = json!({ "nodeName": "n1", "containers": [{ "name": "main" }] });
            cluster.patch(&key(id::PODS, name), &json!({ "metadata": metadata, "spec": spec }));
        }
        cluster.settle();
        cluster.second += 60;
        cluster
    }

    fn patch(&mut self, key: &ObjectKey, patch: &Value) {
        let new = || json!({ "metadata": { "name": &*key.name, "namespace": "shop" } });
        let mut body = self.snapshot.get(key).map_or_else(new, |object| object.value().unwrap());
        json_patch::merge(&mut body, patch);
        let revision = Revision(self.snapshot.revision().0 + 1);
        body["metadata"]["generation"] = revision.0.into();
        self.snapshot.put(Arc::new(Object::read(key.clone(), revision, body.to_string().into())));
    }

    fn workload(&mut self, patch: Value) {
        self.patch(&key(id::DEPLOYMENTS, "web"), &patch);
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.second * 1_000_000)
    }

    fn settle(&mut self) {
        for _ in 0..5 {
            let commands = self.planner.plan(&self.snapshot, self.now()).commands;
            if commands.is_empty() {
                return;
            }
            for command in commands.into_values().flatten() {
                match command {
                    Command::Patch { key, body, .. } | Command::Apply { key, body, .. } => self.patch(&key, &body),
                    Command::Event { reason, message, .. } => self.events.push(format!("{reason}: {message}")),
                    other => panic!("{other:?}"),
                }
            }
        }
        panic!("the planner does not converge");
    }

    /// One node is idle, and the other reports these idle seconds.
    fn poll(&mut self, second_node: Result<u64, &str>) {
        let report = |idle| NodeActivity { idle: vec![(key(id::SERVICES, "web"), Duration::from_secs(idle))] };
        let nodes = [("n1", IDLE), ("n2", second_node)];
        let nodes = nodes.map(|(node, idle)| (node.to_owned(), idle.map(report).map_err(str::to_owned)));
        self.planner.observe(&ClusterActivity { revision: self.snapshot.revision(), nodes: nodes.into() });
        self.settle();
    }

    fn connect(&mut self) {
        self.planner.demand(key(id::SERVICES, "web"), self.now());
        self.settle();
    }

    /// The replicas, and whether the Service is closed if it has a hold.
    fn state(&self) -> (i64, Option<bool>) {
        let workload = self.snapshot.get(&key(id::DEPLOYMENTS, "web")).unwrap().value().unwrap();
        let hold = service_hold(self.snapshot.get(&key(id::SERVICES, "web")).unwrap());
        (workload["spec"]["replicas"].as_i64().unwrap(), hold.map(|hold| hold.closed))
    }

    fn has_event(&self, text: &str) -> bool {
        self.events.iter().filter(|event| event.contains(text)).count() == 1
    }
}

#[test]
fn sleep_needs_a_second_idle_report_with_the_service_closed() {
    for (confirmation, state) in [(IDLE, (0, Some(false))), (Ok(0), (2, Some(false))), (Err("down"), (2, Some(false)))]
    {
        let mut cluster = Cluster::new();
        cluster.poll(IDLE);
        assert_eq!(cluster.state(), (2, Some(false)), "the workload is too new");
        cluster.second += 60;
        for report in [Ok(59), Err("it does not answer")] {
            cluster.poll(report);
            assert_eq!(cluster.state(), (2, Some(false)), "{report:?}");
        }
        assert!(!cluster.has_event("SleepBlocked"), "one missing report is normal");
        cluster.second += 15;
        cluster.poll(Err("it does not answer"));
        assert!(cluster.has_event("node n2 does not report its traffic: it does not answer"));
        cluster.poll(IDLE);
        assert_eq!(cluster.state(), (2, Some(true)));
        cluster.poll(confirmation);
        assert_eq!(cluster.state(), state, "{confirmation:?}");
    }
}

#[test]
fn sleep_is_abandoned_for_a_connection_that_arrives_while_closed() {
    let mut cluster = Cluster::new();
    cluster.settle();
    cluster.second += 60;
    cluster.poll(IDLE);
    cluster.connect();
    cluster.poll(IDLE);
    assert_eq!(cluster.state(), (2, Some(false)));
}

#[test]
fn sleep_ends_with_a_connection_and_a_late_pod_is_reported() {
    let mut cluster = Cluster::asleep();
    cluster.connect();
    assert_eq!(cluster.state(), (2, Some(false)));
    let waiting = json!([{ "state": { "waiting": { "reason": "ImagePullBackOff" } } }]);
    let pod = json!({ "metadata": { "labels": { "app": "web" } }, "status": { "containerStatuses": waiting } });
    cluster.patch(&key(id::PODS, "web-1"), &pod);
    for _ in 0..35 {
        cluster.second += 1;
        cluster.connect();
    }
    assert!(cluster.has_event("WakeFailed: Connections are waiting for a ready pod: pod web-1: ImagePullBackOff"));
}

#[test]
fn sleep_of_a_deployment_with_data_ends_only_after_its_old_pod() {
    let volumes = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
    for (spec, replicas) in [
        (json!({}), 2),
        (json!({ "strategy": { "type": "Recreate" } }), 0),
        (json!({ "template": { "spec": { "containers": [], "volumes": volumes } } }), 0),
    ] {
        let mut cluster = Cluster::asleep();
        cluster.workload(json!({ "spec": spec }));
        let metadata = json!({ "labels": { "app": "web" }, "deletionTimestamp": "2026-01-01T00:00:00Z" });
        cluster.patch(&key(id::PODS, "web-1"), &json!({ "metadata": metadata }));
        for _ in 0..35 {
            cluster.second += 1;
            cluster.connect();
        }
        assert_eq!(cluster.state().0, replicas, "{spec}");
        assert_eq!(cluster.has_event("the previous pod web-1 has not stopped"), replicas == 0, "{spec}");
        cluster.patch(&key(id::PODS, "web-1"), &json!({ "status": { "phase": "Succeeded" } }));
        cluster.connect();
        assert_eq!(cluster.state().0, 2, "{spec}");
    }
}

#[test]
fn sleep_warning_waits_for_the_rest_of_a_manifest() {
    let mut cluster = Cluster::new();
    cluster.patch(&key(id::SERVICES, "web"), &json!({ "spec": { "selector": { "app": "other" } } }));
    let plan = cluster.planner.plan(&cluster.snapshot, cluster.now());
    assert!(plan.commands.is_empty() && plan.is_waiting, "{plan:?}");
    cluster.second += 3;
    cluster.settle();
    assert!(cluster.has_event("no Service with a cluster IP"));
    assert!(!cluster.planner.plan(&cluster.snapshot, cluster.now()).is_waiting);
}

#[test]
fn sleep_ends_when_the_annotation_is_removed() {
    let mut cluster = Cluster::asleep();
    cluster.workload(json!({ "metadata": { "annotations": { SLEEP_AFTER: null } } }));
    cluster.settle();
    assert_eq!(cluster.state(), (2, None));
}

#[test]
fn sleep_does_not_wake_a_users_zero_but_an_autoscalers() {
    for (condition, state) in [
        (None, (0, None)),
        (Some(json!({ "type": "ScalingActive", "status": "False", "reason": "ScalingDisabled" })), (0, None)),
        (Some(json!({ "type": "ScaledToZero", "status": "True" })), (1, Some(false))),
    ] {
        let mut cluster = Cluster::new();
        cluster.settle();
        cluster.workload(json!({ "spec": { "replicas": 0 } }));
        if let Some(condition) = &condition {
            let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web" });
            let spec = json!({ "minReplicas": 0, "maxReplicas": 3, "scaleTargetRef": target });
            let autoscaler = json!({ "spec": spec, "status": { "conditions": [condition] } });
            cluster.patch(&key(AUTOSCALERS, "web"), &autoscaler);
        }
        cluster.connect();
        assert_eq!(cluster.state(), state, "{condition:?}");
    }
}

#[test]
fn sleep_is_blocked_if_traffic_could_be_missed() {
    let foreign = json!({ "ingressClassName": "other", "defaultBackend": { "service": { "name": "web" } } });
    let selector = json!({ "matchLabels": { "app": "web", "track": "stable" } });
    for (kind, patch, reason) in [
        (id::SERVICES, json!({ "spec": { "ports": [{ "port": 53, "protocol": "UDP" }] } }), "has a UDP or SCTP port"),
        (id::SERVICES, json!({ "spec": { "clusterIP": "None" } }), "no Service with a cluster IP"),
        (id::SERVICES, json!({ "spec": { "healthCheckNodePort": 30_000 } }), "externalTrafficPolicy: Local"),
        (id::INGRESSES, json!({ "spec": foreign }), "another Ingress controller"),
        (id::PODS, json!({ "metadata": { "labels": { "app": "web" } } }), "pods of another workload"),
        (id::DEPLOYMENTS, json!({ "metadata": { "annotations": { SLEEP_AFTER: "10" } } }), "positive duration"),
    ] {
        let mut cluster = Cluster::asleep();
        cluster.workload(json!({ "spec": { "selector": selector } }));
        cluster.patch(&key(kind, "web"), &patch);
        cluster.settle();
        cluster.second += 600;
        cluster.poll(IDLE);
        assert_eq!(cluster.state(), (2, None), "{reason}");
        assert!(cluster.has_event(reason), "{reason}: {:?}", cluster.events);
    }
}

#[test]
fn sleep_ignores_a_late_confirmation() {
    let mut cluster = Cluster::with_pods();
    cluster.poll(IDLE);
    assert_eq!(cluster.state(), (2, Some(true)));
    cluster.second += 5;
    cluster.poll(IDLE);
    assert_eq!(cluster.state(), (2, Some(false)));
}

#[test]
fn sleep_deadline_is_extended_only_while_pods_stop_without_traffic() {
    let awake = (2, Some(false));
    for (is_stopping, report, state) in [(false, IDLE, awake), (true, Ok(0), awake), (true, IDLE, (0, Some(true)))] {
        let mut cluster = Cluster::with_pods();
        cluster.poll(IDLE);
        cluster.poll(IDLE);
        assert_eq!(cluster.state(), (0, Some(true)));
        if is_stopping {
            cluster.workload(json!({ "spec": { "strategy": null } }));
            cluster.patch(
                &key(id::PODS, "web-1"),
                &json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
            );
        }
        for _ in 0..30 {
            cluster.second += 1;
            cluster.poll(report);
        }
        assert_eq!(cluster.state(), state, "{is_stopping} {report:?}");
    }
}

#[test]
fn sleep_is_blocked_if_the_pods_could_not_return() {
    let pod = |spec: Value| (key(id::PODS, "web-1"), json!({ "spec": spec }));
    let quota = |hard: Value| {
        (key(id::RESOURCE_QUOTAS, "q"), json!({ "spec": { "hard": hard }, "status": { "used": { "pods": "2" } } }))
    };
    let env = json!([{ "name": "A", "valueFrom": { "configMapKeyRef": { "name": "map", "key": "b" } } }]);
    let taints = json!([{ "key": "node.kubernetes.io/disk-pressure", "effect": "NoSchedule" }]);
    let secret = |optional: bool| json!([{ "name": "v", "secret": { "secretName": "s", "optional": optional } }]);
    let claim = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
    let route = json!({ "spec": { "rules": [{ "backendRefs": [{ "name": "peers" }] }] } });
    for ((object, patch), reason) in [
        ((node(), json!({ "spec": { "unschedulable": true } })), "unschedulable"),
        ((node(), json!({ "spec": { "taints": taints } })), "untolerated taint"),
        ((node(), json!({ "status": { "allocatable": { "pods": "1" } } })), "Too many pods"),
        (pod(json!({ "nodeSelector": { "disk": "ssd" } })), "affinity/selector"),
        (pod(json!({ "serviceAccountName": "gone" })), "ServiceAccount gone"),
        (pod(json!({ "containers": [{ "name": "main", "env": env }] })), "ConfigMap map has no key b"),
        (pod(json!({ "volumes": claim })), "PersistentVolumeClaim c"),
        (pod(json!({ "volumes": secret(false) })), "Secret s"),
        (pod(json!({ "volumes": secret(true) })), "Sleeping"),
        (quota(json!({ "pods": "1" })), "exceeded for pods"),
        (quota(json!({ "pods": "2" })), "Sleeping"),
        (quota(json!({ "cpu": "2" })), "must specify cpu"),
        ((key(id::DEPLOYMENTS, "web"), json!({ "status": { "replicas": 2, "updatedReplicas": 1 } })), "rollout"),
        ((key(ROUTES[0], "web"), route), "Gateway API route"),
    ] {
        let mut cluster = Cluster::with_pods();
        cluster.patch(&key(id::CONFIG_MAPS, "map"), &json!({ "data": { "a": "" } }));
        let headless = json!({ "spec": { "clusterIP": "None", "selector": { "app": "web" } } });
        cluster.patch(&key(id::SERVICES, "peers"), &headless);
        cluster.patch(&object, &patch);
        cluster.settle();
        cluster.second += 60;
        cluster.poll(IDLE);
        cluster.poll(IDLE);
        assert!(cluster.has_event(reason), "{reason}: {:?}", cluster.events);
        assert_eq!(cluster.state() == (2, Some(false)), reason != "Sleeping", "{reason}");
    }
}
