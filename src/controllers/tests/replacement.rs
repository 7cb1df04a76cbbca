//! Replacement before eviction, under the Deployment, ReplicaSet and disruption controllers together.

use serde_json::{Value, json};

use super::TestCluster;
use super::workloads::manifest;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::replacement::{self, ANNOTATION, READY, REPLACES, REQUESTED, ReplacementObstacle, ReplacementRequest};

/// A Deployment whose pods are Ready on the cordoned node `n1`.
struct Drain {
    cluster: TestCluster,
    deployment: ObjectKey,
    pods: Vec<ObjectKey>,
}

impl Drain {
    fn of(spec: Value) -> Self {
        let (mut cluster, deployment) = TestCluster::with(manifest("Deployment", "web", spec));
        let pods = cluster.live();
        for pod in &pods {
            cluster.edit(pod, |pod| pod["spec"]["nodeName"] = "n1".into());
        }
        cluster.start_all();
        cluster.after(100);
        let mut drain = Self { cluster, deployment, pods };
        drain.cordon(true);
        drain
    }

    fn cordon(&mut self, is_cordoned: bool) {
        self.cluster.patch(&ObjectKey::new(id::NODES, "", "n1"), json!({ "spec": { "unschedulable": is_cordoned } }));
    }

    /// Writes the request as the Eviction API does.
    fn request(&mut self, pod: &ObjectKey) {
        let now = self.cluster.now;
        let condition = ReplacementRequest { renewed: now, is_for_drain: true }.condition(now);
        let status = json!({ "status": { "conditions": [condition] } });
        self.cluster.edit(pod, |pod| shoal_kube::managed::merge_own(pod, &status));
        self.cluster.after(0);
    }

    /// Requests the replacement of the first pod, and returns both pods.
    fn begin(&mut self) -> (ObjectKey, ObjectKey) {
        let old = self.pods[0].clone();
        self.request(&old);
        let new = self.replacement_of(&old).expect("a replacement");
        (old, new)
    }

    fn replacement_of(&self, old: &ObjectKey) -> Option<ObjectKey> {
        let replaces = |pod: &ObjectKey| self.cluster.value(pod)["metadata"]["annotations"][REPLACES] == *old.name;
        self.cluster.live().into_iter().find(replaces)
    }

    fn start(&mut self, pod: &ObjectKey) {
        self.cluster.edit(pod, |pod| pod["spec"]["nodeName"] = "n2".into());
        self.cluster.set_ready(pod, true);
        self.cluster.after(0);
    }

    fn evict(&mut self, pod: &ObjectKey) {
        self.cluster.delete(pod, None, None);
        self.cluster.after(0);
    }

    fn verdict(&self, pod: &ObjectKey) -> String {
        let pod = self.cluster.value(pod);
        let found = list(&pod, "/status/conditions").iter().find(|one| one["type"] == READY);
        found.map_or_default(|one| format!("{}: {}", text(one, "/status"), text(one, "/message")))
    }

    fn ready_pods(&self) -> usize {
        self.cluster.live().iter().filter(|pod| self.cluster.condition(pod, "Ready").starts_with("True")).count()
    }

    fn obstacle(&self) -> Option<ReplacementObstacle> {
        let snapshot = &self.cluster.snapshot;
        replacement::check(snapshot.get(&self.pods[0]).unwrap(), &|key| snapshot.get(key).cloned()).err()
    }
}

#[test]
fn replacement_is_released_after_min_ready_seconds_and_changes_no_replica_count() {
    let mut drain = Drain::of(json!({ "replicas": 1, "minReadySeconds": 10 }));
    let before = drain.cluster.value(&drain.deployment);
    let (old, new) = drain.begin();
    assert_eq!(drain.verdict(&old), format!("False: its replacement {} is not Ready", new.name));
    drain.start(&new);
    assert_eq!(drain.cluster.condition(&old, READY), "False/MinReadySeconds");
    drain.cluster.after(10);
    assert_eq!(drain.cluster.condition(&old, READY), "True/Available");
    assert_eq!(drain.cluster.value(&drain.deployment), before);
    assert_eq!(drain.cluster.list(id::REPLICA_SETS)[0]["spec"]["replicas"], 1);
    drain.evict(&old);
    assert_eq!(drain.cluster.live(), [new]);
}

#[test]
fn replacement_makes_room_in_a_budget_that_allows_no_disruption() {
    for limit in [json!({ "minAvailable": 1 }), json!({ "minAvailable": "100%" }), json!({ "maxUnavailable": 0 })] {
        let mut drain = Drain::of(json!({ "replicas": 1 }));
        let budget = drain.cluster.put(json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
            "metadata": { "name": "web", "namespace": "default" }, "spec": { "selector": {} },
        }));
        drain.cluster.patch(&budget, json!({ "spec": limit }));
        let (old, new) = drain.begin();
        drain.cluster.check_status(&budget, json!({ "disruptionsAllowed": 0 }));
        drain.start(&new);
        drain.cluster.check_status(&budget, json!({ "disruptionsAllowed": 1, "desiredHealthy": 1 }));
        drain.evict(&old);
        drain.cluster.check_status(&budget, json!({ "disruptionsAllowed": 0, "currentHealthy": 1 }));
    }
}

#[test]
fn replacement_is_deleted_when_the_drain_is_abandoned() {
    for (is_started, is_uncordoned) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut drain = Drain::of(json!({ "replicas": 3 }));
        let (old, new) = drain.begin();
        if is_started {
            // Without its own rule, the set would delete a pod of the more crowded node.
            drain.start(&new);
        }
        drain.cluster.after(59);
        assert_eq!(drain.cluster.live().len(), 4);
        drain.cluster.writes.clear();
        if is_uncordoned {
            drain.cordon(false);
        } else {
            drain.cluster.after(1);
        }
        assert_eq!(drain.cluster.live(), drain.pods);
        assert_eq!(drain.cluster.condition(&old, REQUESTED) + &drain.verdict(&old), "");
        assert_eq!(drain.cluster.writes[0], format!("update {old}/status"), "the release is withdrawn first");
        assert_eq!(drain.cluster.said("ReplacementCanceled"), 1);
    }
}

#[test]
fn replacement_stays_while_the_request_is_renewed() {
    let mut drain = Drain::of(json!({ "replicas": 1 }));
    let (old, new) = drain.begin();
    for _ in 0..5 {
        drain.cluster.after(40);
        drain.request(&old);
    }
    assert_eq!((drain.replacement_of(&old), drain.cluster.live().len()), (Some(new), 2));
}

#[test]
fn replacement_survives_an_abandoned_drain_if_the_old_pod_has_failed() {
    let mut drain = Drain::of(json!({ "replicas": 1 }));
    let (old, new) = drain.begin();
    drain.start(&new);
    drain.cluster.edit(&old, |pod| {
        shoal_kube::managed::merge_own(
            pod,
            &json!({ "status": { "conditions": [{ "type": "Ready", "status": "False" }] } }),
        );
    });
    drain.cordon(false);
    assert_eq!(drain.cluster.live(), [new]);
}

#[test]
fn replacement_that_cannot_run_is_explained() {
    let unschedulable = json!({ "type": "PodScheduled", "status": "False", "message": "0/3 nodes are available" });
    let crashing = json!({ "name": "main", "state": { "waiting": { "reason": "CrashLoopBackOff" } } });
    for (status, expected) in [
        (json!({ "conditions": [unschedulable] }), "cannot be scheduled: 0/3 nodes are available"),
        (json!({ "containerStatuses": [crashing] }), "is not Ready (CrashLoopBackOff)"),
    ] {
        let mut drain = Drain::of(json!({ "replicas": 1 }));
        let (old, new) = drain.begin();
        drain.cluster.patch(&new, json!({ "status": status }));
        assert_eq!(drain.verdict(&old), format!("False: its replacement {} {expected}", new.name));
    }
}

#[test]
fn replacement_refused_by_a_quota_is_explained_and_is_no_replica_failure() {
    let mut drain = Drain::of(json!({ "replicas": 1 }));
    let old = drain.pods[0].clone();
    drain.cluster.refuse_pods = true;
    drain.request(&old);
    assert_eq!(drain.verdict(&old), "False: failed to create its replacement: exceeded quota");
    assert_eq!(drain.cluster.live(), drain.pods);
    assert_eq!(drain.cluster.condition(&drain.deployment, "ReplicaFailure"), "");
    drain.cluster.refuse_pods = false;
    drain.cluster.after(20);
    drain.request(&old);
    assert!(drain.replacement_of(&old).is_some());
}

#[test]
fn replacement_that_is_lost_takes_the_release_back() {
    let mut drain = Drain::of(json!({ "replicas": 1 }));
    let (old, new) = drain.begin();
    drain.start(&new);
    drain.evict(&new);
    assert_eq!(drain.cluster.condition(&old, READY), "False/NotReady");
    assert!(drain.replacement_of(&old).is_some_and(|second| second != new));
}

#[test]
fn replacement_releases_only_its_own_pod() {
    let mut drain = Drain::of(json!({ "replicas": 2 }));
    let (first, _) = drain.begin();
    let second = drain.pods[1].clone();
    drain.request(&second);
    drain.start(&drain.replacement_of(&second).unwrap());
    assert_eq!(drain.cluster.condition(&first, READY), "False/NotReady");
    assert_eq!(drain.cluster.condition(&second, READY), "True/Available");
}

#[test]
fn replacement_on_a_second_drained_node_waits_for_the_first_eviction() {
    let mut drain = Drain::of(json!({ "replicas": 1 }));
    let (old, new) = drain.begin();
    drain.start(&new);
    drain.cluster.patch(&ObjectKey::new(id::NODES, "", "n2"), json!({ "spec": { "unschedulable": true } }));
    drain.request(&new);
    assert_eq!((drain.cluster.live().len(), drain.verdict(&new)), (2, String::new()));
    drain.evict(&old);
    assert!(drain.replacement_of(&new).is_some());
    assert_eq!(drain.cluster.condition(&new, READY), "False/NotReady");
}

#[test]
fn replacement_follows_scaling_and_keeps_the_ready_pods() {
    for (replicas, pods, ready) in [(5, 6, 3), (2, 2, 2), (1, 1, 1), (0, 0, 0)] {
        let mut drain = Drain::of(json!({ "replicas": 3 }));
        drain.begin();
        drain.cluster.patch(&drain.deployment, json!({ "spec": { "replicas": replicas } }));
        assert_eq!((drain.cluster.live().len(), drain.ready_pods()), (pods, ready), "{replicas} replicas");
    }
}

#[test]
fn replacement_does_not_let_a_rollout_exceed_max_unavailable() {
    let strategy = json!({ "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } });
    let mut drain = Drain::of(json!({ "replicas": 2, "strategy": strategy }));
    let (old, new) = drain.begin();
    drain.start(&new);
    drain.cluster.set_image(&drain.deployment, "v2");
    drain.evict(&old);
    assert_eq!(drain.ready_pods(), 2);
    drain.cluster.start_all();
    assert_eq!(drain.cluster.images(), ["v2", "v2"]);
}

#[test]
fn replacement_is_never_created_for_an_at_most_one_pod() {
    let template = json!({ "metadata": { "annotations": { "shoal.dev/at-most-one": "true" } } });
    let mut drain = Drain::of(json!({ "replicas": 1, "template": template }));
    assert_eq!(drain.obstacle(), Some(ReplacementObstacle::AtMostOne));
    drain.request(&drain.pods[0].clone());
    assert_eq!(drain.cluster.live(), drain.pods);
}

#[test]
fn replacement_is_ruled_out_for_pods_that_must_not_run_twice() {
    use ReplacementObstacle::{Claim, HostPort, NodeName, OptedOut, Strategy};
    let pod = |spec: Value| json!({ "template": { "spec": spec } });
    let claim =
        |name: &str| pod(json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": name } }] }));
    let port = |port: Value| pod(json!({ "containers": [{ "name": "main", "image": "v1", "ports": [port] }] }));
    for (spec, expected) in [
        (json!({}), None),
        (json!({ "strategy": { "type": "Recreate" } }), Some(Strategy)),
        (json!({ "strategy": { "rollingUpdate": { "maxSurge": "0%", "maxUnavailable": 1 } } }), Some(Strategy)),
        (json!({ "template": { "metadata": { "annotations": { ANNOTATION: "false" } } } }), Some(OptedOut)),
        (pod(json!({ "nodeName": "n1" })), Some(NodeName)),
        (port(json!({ "containerPort": 80 })), None),
        (port(json!({ "containerPort": 80, "hostPort": 80 })), Some(HostPort)),
        (claim("many"), None),
        (claim("once"), Some(Claim("once".into()))),
        (claim("missing"), Some(Claim("missing".into()))),
        (pod(json!({ "resourceClaims": [{ "name": "g", "resourceClaimName": "gpu" }] })), Some(Claim("gpu".into()))),
    ] {
        let mut drain = Drain::of(spec.clone());
        for (name, mode) in [("many", "ReadWriteMany"), ("once", "ReadWriteOnce")] {
            drain.cluster.put(json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": { "name": name, "namespace": "default" }, "spec": { "accessModes": [mode] },
            }));
        }
        assert_eq!(drain.obstacle(), expected, "{spec}");
    }
}

#[test]
fn replacement_is_off_by_default_and_a_false_annotation_wins() {
    for (eviction, workload, default, expected) in [
        (None, None, false, false),
        (None, None, true, true),
        (None, Some(true), false, true),
        (None, Some(false), true, false),
        (Some(true), None, false, true),
        (Some(true), Some(false), true, false),
        (Some(false), Some(true), true, false),
    ] {
        assert_eq!(
            replacement::is_wanted(eviction, workload, default),
            expected,
            "{eviction:?} {workload:?} {default}"
        );
    }
}
