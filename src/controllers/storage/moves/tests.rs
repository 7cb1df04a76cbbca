//! Moves as the controller and the scheduler see them. The tests play the two nodes.

use serde_json::{Value, json};

use super::preflight::obstacles;
use super::rescue::{self, RescueFacts};
use super::status::{evacuate, status};
use super::stored::{self, StoredMove};
use crate::scheduler::Scheduler;
use crate::storage::PersistentVolumes;
use crate::tests::{TestCluster, node, pod};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::storage::disk_size::{DISK_BYTES, SPARE_BYTES};
use shoal_plan::storage::local;
use shoal_plan::storage::moves::{self, EvacuationStep, MoveState};
use shoal_plan::storage::rescue::{AutomaticCopy, RescueScope, RescuedVolume};
use shoal_procedure::volume_move::record::{MoveProgress, MoveReport};

const READY: MoveProgress = MoveProgress::Ready { pass_ms: 1 };

/// Nodes `a`, `b` and `c`. Each claim has a volume of its name on `a`.
fn cluster(claims: &[&str], pods: &[Value]) -> TestCluster {
    let mut cluster = TestCluster::new();
    for name in ["a", "b", "c"] {
        cluster.put(node(name, "4", "4Gi", 10));
    }
    for name in claims {
        let claim = cluster.put(json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name, "namespace": "default" },
            "spec": { "volumeName": name, "storageClassName": "local", "resources": { "requests": { "storage": "1Gi" } } },
        }));
        let uid = cluster.value(&claim)["metadata"]["uid"].clone();
        let mut volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": { "name": name, "annotations": { local::STATE: local::PROVISIONED } },
            "spec": {
                "capacity": { "storage": "1Gi" }, "storageClassName": "local", "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": { "namespace": "default", "name": name, "uid": uid },
                "csi": { "driver": local::PROVISIONER, "volumeHandle": name },
            },
        });
        moves::relocate(&mut volume, "a");
        cluster.put(volume);
    }
    for pod in pods {
        let key = cluster.put(pod.clone());
        cluster.edit(&key, |pod| pod["spec"]["nodeName"] = "a".into());
        cluster.set_ready(&key, true);
    }
    settle(&mut cluster);
    cluster
}

fn user(name: &str, claims: &[&str]) -> Value {
    let mut pod = pod(name, json!({ "app": "db" }));
    let volume = |claim| json!({ "name": claim, "persistentVolumeClaim": { "claimName": claim } });
    pod["spec"]["volumes"] = claims.iter().map(volume).collect();
    let owner =
        json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "db", "controller": true });
    pod["metadata"]["ownerReferences"] = json!([owner]);
    pod
}

fn budget(allowed: i32, expected: i32) -> Value {
    json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": { "name": "db", "namespace": "default" },
        "spec": { "minAvailable": 1, "selector": { "matchLabels": { "app": "db" } } },
        "status": {
            "observedGeneration": 9, "disruptionsAllowed": allowed, "expectedPods": expected, "desiredHealthy": 1,
            "currentHealthy": 1 + allowed,
        },
    })
}

fn settle(cluster: &mut TestCluster) {
    cluster.settle(&[&PersistentVolumes, &Scheduler]);
}

fn annotate(cluster: &mut TestCluster, volume: &str, name: &str, value: &Value) {
    cluster.edit(&stored::key(volume), |volume| volume["metadata"]["annotations"][name] = value.to_string().into());
    settle(cluster);
}

fn request(cluster: &mut TestCluster, volume: &str, node: Option<&str>) {
    annotate(cluster, volume, moves::REQUEST, &json!({ "action": "move", "node": node }));
}

fn report(cluster: &mut TestCluster, volume: &str, source: MoveProgress, target: MoveProgress) {
    let id = StoredMove::of(cluster.snapshot.get(&stored::key(volume)).unwrap()).record.unwrap().id;
    annotate(cluster, volume, moves::TARGET_REPORT, &json!(MoveReport { id: id.clone(), progress: target }));
    annotate(cluster, volume, moves::SOURCE_REPORT, &json!(MoveReport { id, progress: source }));
}

fn state(cluster: &TestCluster, volume: &str) -> (MoveState, String, String) {
    let status = status(cluster.snapshot.get(&stored::key(volume)).unwrap()).unwrap();
    (status.state, status.node, status.detail)
}

fn pod_key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PODS, "default", name)
}

fn is_stopping(cluster: &TestCluster, pod: &str) -> bool {
    cluster.snapshot.get(&pod_key(pod)).unwrap().is_terminating()
}

#[test]
fn move_takes_linked_volumes_along_and_holds_the_replacement_until_the_commit() {
    let mut cluster = cluster(&["x", "y", "z", "other"], &[user("p", &["x", "y"]), user("q", &["y", "z"])]);
    request(&mut cluster, "z", Some("b"));
    assert_eq!(state(&cluster, "other").0, MoveState::Idle);
    for progress in [READY, MoveProgress::Fenced] {
        for volume in ["x", "y", "z"] {
            assert!(!is_stopping(&cluster, "p"));
            report(&mut cluster, volume, progress.clone(), READY);
        }
    }
    assert!(is_stopping(&cluster, "p") && is_stopping(&cluster, "q"));
    let replacement = cluster.put(user("new", &["x", "y"]));
    let complete = || MoveProgress::Complete { digest: "1".into() };
    for volume in ["x", "y", "z"] {
        assert_eq!(cluster.value(&replacement)["spec"]["nodeName"], Value::Null);
        report(&mut cluster, volume, complete(), complete());
    }
    assert_eq!(cluster.value(&replacement)["spec"]["nodeName"], "b");
    for volume in ["x", "y", "z"] {
        report(&mut cluster, volume, MoveProgress::Deleted, MoveProgress::Installed);
    }
    assert_eq!(state(&cluster, "x"), (MoveState::Moved, "b".into(), "moved from node a".into()));
}

#[test]
fn move_is_refused_if_it_would_strand_a_pod() {
    let changed = |patch: Value| {
        let mut pod = user("p", &["x"]);
        json_patch::merge(&mut pod, &patch);
        pod
    };
    let job = json!([{ "apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "j", "controller": true }]);
    let pinned = json!({ "spec": { "nodeSelector": { "kubernetes.io/hostname": "a" } } });
    for (pod, node, expected) in [
        (changed(json!({ "metadata": { "ownerReferences": null } })), Some("b"), "has no controller"),
        (changed(json!({ "metadata": { "ownerReferences": job } })), Some("b"), "belongs to a Job"),
        (changed(pinned.clone()), Some("b"), "cannot run on node b: node(s) didn't match Pod's node affinity"),
        (changed(pinned), None, "fits on no other node"),
        (changed(json!({})), Some("nowhere"), "node nowhere does not exist"),
        (changed(json!({})), Some("a"), "already on node a"),
    ] {
        let mut cluster = cluster(&["x"], &[pod]);
        request(&mut cluster, "x", node);
        let (state, home, detail) = state(&cluster, "x");
        assert!((state, &*home) == (MoveState::Failed, "a") && detail.contains(expected), "{expected}: {detail}");
    }
}

#[test]
fn move_waits_for_a_disruption_budget_and_charges_it() {
    let mut cluster = cluster(&["x"], &[user("p", &["x"])]);
    cluster.put(budget(0, 1));
    request(&mut cluster, "x", Some("b"));
    assert!(state(&cluster, "x").2.contains("never allows pod p to stop"));
    cluster.put(budget(0, 2));
    request(&mut cluster, "x", Some("b"));
    report(&mut cluster, "x", READY, READY);
    assert!(state(&cluster, "x").2.starts_with("waiting: PodDisruptionBudget default/db"));
    let key = cluster.put(budget(1, 2));
    settle(&mut cluster);
    assert!(state(&cluster, "x").2.starts_with("stopping"));
    assert_eq!(cluster.value(&key)["status"]["disruptionsAllowed"], 0);
}

#[test]
fn move_fails_if_the_claim_is_resized_or_deleted_or_the_move_is_cancelled() {
    let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, "default", "y");
    for expected in ["was resized", "is being deleted", "was cancelled"] {
        let mut cluster = cluster(&["x", "y"], &[user("p", &["x", "y"])]);
        request(&mut cluster, "x", None);
        match expected {
            "was resized" => {
                cluster.edit(&claim, |claim| claim["spec"]["resources"]["requests"]["storage"] = "2Gi".into());
            }
            "is being deleted" => cluster.delete(&claim, None, None),
            _ => annotate(&mut cluster, "y", moves::REQUEST, &json!({ "action": "cancel" })),
        }
        settle(&mut cluster);
        for volume in ["x", "y"] {
            let (state, _, detail) = state(&cluster, volume);
            assert!(state == MoveState::Failed && detail.contains(expected), "{expected}: {detail}");
        }
        assert!(!is_stopping(&cluster, "p"));
    }
}

#[test]
fn move_that_fails_returns_its_pod_to_a_cordoned_source() {
    let mut cluster = cluster(&["x"], &[user("p", &["x"])]);
    cluster.edit(&ObjectKey::new(id::NODES, "", "a"), |node| node["spec"]["unschedulable"] = true.into());
    request(&mut cluster, "x", None);
    report(&mut cluster, "x", READY, READY);
    report(&mut cluster, "x", MoveProgress::Fenced, READY);
    cluster.remove(&pod_key("p"));
    let replacement = cluster.put(user("new", &["x"]));
    report(&mut cluster, "x", MoveProgress::Fenced, MoveProgress::Failed { message: "disk full".into() });
    assert_eq!(cluster.value(&replacement)["spec"]["nodeName"], "a");
    let target =
        |cluster: &TestCluster| StoredMove::of(cluster.snapshot.get(&stored::key("x")).unwrap()).record.unwrap().target;
    let failed = target(&cluster);
    request(&mut cluster, "x", None);
    assert_ne!(target(&cluster), failed, "a second attempt prefers another node");
}

#[test]
fn move_of_all_volumes_of_a_node_takes_one_group_at_a_time() {
    let mut cluster = cluster(&["x", "y", "z"], &[user("p", &["x", "z"])]);
    for name in ["x", "y", "z"] {
        let volume = cluster.snapshot.get(&stored::key(name)).unwrap();
        let get = |key: &ObjectKey| Some(Object::read(key.clone(), Revision(1), cluster.value(key).to_string().into()));
        let (_, command) = evacuate(volume, "a", EvacuationStep::Start, &get).unwrap();
        assert!(evacuate(volume, "b", EvacuationStep::Start, &get).is_none());
        cluster.apply(command.unwrap());
    }
    settle(&mut cluster);
    let is_copying = ["x", "y", "z"].map(|name| state(&cluster, name).2.starts_with("copying"));
    assert_eq!(is_copying, [true, false, true]);
}

#[test]
fn move_refuses_a_small_disk_and_prefers_unclaimed_space() {
    for (small, large) in [("b", "c"), ("c", "b")] {
        let mut cluster = cluster(&["x", "y"], &[user("p", &["x", "y"])]);
        let key = ObjectKey::new(id::NODES, "", small);
        cluster.edit(&key, |node| node["metadata"]["annotations"][DISK_BYTES] = "266Mi".into());
        request(&mut cluster, "x", Some(small));
        assert!(state(&cluster, "x").2.contains("exceed the size of the data disk"));
        cluster.edit(&key, |node| node["metadata"]["annotations"][DISK_BYTES] = "1500Mi".into());
        request(&mut cluster, "y", None);
        assert_eq!(state(&cluster, "y").2, format!("copying to node {large}"));
    }
}

#[test]
fn move_of_an_oversized_volume_prefers_the_node_with_spare_space() {
    for (full, empty) in [("b", "c"), ("c", "b")] {
        let mut cluster = cluster(&["x"], &[user("p", &["x"])]);
        for (name, spare) in [("a", "0"), (full, "1000"), (empty, "400000000")] {
            cluster.edit(&ObjectKey::new(id::NODES, "", name), |node| {
                node["metadata"]["annotations"] = json!({ DISK_BYTES: "500Mi", SPARE_BYTES: spare });
            });
        }
        request(&mut cluster, "x", None);
        assert_eq!(state(&cluster, "x").2, format!("copying to node {empty}"));
    }
}

#[test]
fn drain_preflight_gives_the_refusal_of_the_move() {
    let mut cluster = cluster(&["x", "y"], &[user("p", &["x"])]);
    cluster.put(budget(0, 2));
    assert_eq!(obstacles("a", &cluster.snapshot), Default::default(), "this budget only delays the drain");
    cluster.put(budget(0, 1));
    let found = obstacles("a", &cluster.snapshot);
    request(&mut cluster, "x", None);
    assert_eq!(found.volumes.len(), 1);
    assert_eq!(found.volumes["x (claim default/x)"], state(&cluster, "x").2);
    assert_eq!(found.budgets["default/p"], "db");
}

#[test]
fn drain_preflight_counts_the_capacity_that_earlier_moves_take() {
    let pods = ["x", "y", "z"].map(|name| {
        let mut pod = user(name, &[name]);
        pod["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "3" } });
        pod
    });
    let found = obstacles("a", &cluster(&["x", "y", "z"], &pods).snapshot).volumes;
    assert!(found.len() == 1 && found["z (claim default/z)"].contains("fits on no other node"), "{found:?}");
}

#[test]
fn move_is_refused_for_a_pinned_claim() {
    let mut cluster = cluster(&["x", "y"], &[user("p", &["x", "y"])]);
    let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, "default", "y");
    cluster.edit(&claim, |claim| claim["metadata"]["annotations"]["local.shoal.dev/pinned"] = "true".into());
    request(&mut cluster, "x", Some("b"));
    let (state, _, detail) = state(&cluster, "x");
    assert!(state == MoveState::Failed && detail.contains("local.shoal.dev/pinned"), "{detail}");
}

/// Node `a` is down, and `c` holds copies of all volumes but `cache`.
fn plan_rescue(cluster: &mut TestCluster, scope: &RescueScope) -> Vec<Vec<RescuedVolume>> {
    cluster.set_node_ready("a", "Unknown");
    let copy_of =
        |name: &str| (name != "cache").then(|| AutomaticCopy { holder: "c".into(), ..AutomaticCopy::default() });
    let facts =
        RescueFacts { is_up: &|node| node != "a", copy_of: &copy_of, spare_bytes: &|_| 1, has_data: &|_, _| None };
    rescue::plan(scope, &cluster.snapshot, &facts).unwrap()
}

#[test]
fn rescue_releases_a_pod_only_after_all_its_volumes_and_recreates_a_bare_one() {
    let mut bare = user("bare", &["z"]);
    bare["metadata"]["ownerReferences"] = json!([]);
    let mut cluster = cluster(&["x", "y", "z"], &[user("p", &["x", "y"]), bare, user("stateless", &[])]);
    let groups = plan_rescue(&mut cluster, &RescueScope::Node("a".into()));
    let targets = |group: &Vec<RescuedVolume>| group.iter().flat_map(|one| [&*one.volume, &*one.target]).collect();
    assert_eq!(groups.iter().map(targets).collect::<Vec<String>>(), ["xcyc", "zc"]);
    for (volume, left) in [("x", "bare p stateless"), ("y", "bare stateless"), ("z", "stateless")] {
        let object = cluster.snapshot.get(&stored::key(volume)).unwrap();
        let [assign, _] = rescue::commit(object, "c", &cluster.snapshot, cluster.now).unwrap();
        cluster.apply(assign);
        for command in rescue::release_pods("a", &cluster.snapshot) {
            cluster.apply(command);
        }
        assert_eq!(cluster.snapshot.pods_on("a").map(|pod| &*pod.key.name).collect::<Vec<_>>().join(" "), left);
        assert_eq!(state(&cluster, volume).1, "c");
    }
    settle(&mut cluster);
    assert_eq!(cluster.value(&pod_key("bare"))["spec"]["nodeName"], "c");
}

#[test]
fn rescue_goes_where_the_pod_fits_and_leaves_a_pod_with_host_data_alone() {
    let (mut tied, mut mixed) = (user("tied", &["x"]), user("mixed", &["y"]));
    tied["spec"]["nodeSelector"] = json!({ "disk": "fast" });
    mixed["spec"]["volumes"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "h", "hostPath": { "path": "/srv/photos" } }));
    mixed["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "h", "mountPath": "/photos" }]);
    let mut cluster = cluster(&["x", "y"], &[tied, mixed]);
    let planned = plan_rescue(&mut cluster, &RescueScope::Node("a".into())).concat();
    assert!(planned[0].warning.as_ref().unwrap().contains("fits on no other node") && planned[0].target == "c");
    assert!(planned[1].error.as_ref().unwrap().contains("/srv/photos"));
    assert_eq!(plan_rescue(&mut cluster, &RescueScope::Volume("y".into())).concat()[0].error, None);
    cluster.edit(&ObjectKey::new(id::NODES, "", "b"), |node| node["metadata"]["labels"]["disk"] = "fast".into());
    let planned = plan_rescue(&mut cluster, &RescueScope::Volume("x".into())).concat();
    assert_eq!((&*planned[0].target, &planned[0].warning), ("b", &None));
}

#[test]
fn rescue_does_not_split_the_volumes_of_a_pod() {
    let mut cluster = cluster(&["cache", "x"], &[user("p", &["cache", "x"])]);
    let planned = plan_rescue(&mut cluster, &RescueScope::Node("a".into())).concat();
    assert!(planned[1].error.as_ref().unwrap().starts_with("its pod's claim cache has no automatic copy"));
    let planned = plan_rescue(&mut cluster, &RescueScope::Volume("x".into())).concat();
    assert!(planned[0].error.is_none() && planned[0].warning.as_ref().unwrap().contains("other claims"));
}
