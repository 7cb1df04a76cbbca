//! The failure policy of new pods, and of pods that predate its feature level.

use std::time::Duration;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use crate::core::pod_failure_policy::PodFailurePolicy;
use crate::tests::workloads::manifest;
use crate::tests::{TestCluster, pod};
use shoal_model::ObjectKey;
use shoal_plan::cluster::failure_policy::{
    DEFAULT_TOLERATION_KEYS, FailurePolicy, PodPolicy, PodTraits, default_toleration,
};
use shoal_plan::cluster::fencing::{AT_MOST_ONE, FENCED};

fn owner(kind: &str, name: &str) -> Value {
    let api_version = match kind {
        "Job" => "batch/v1",
        "ReplicationController" => "v1",
        _ => "apps/v1",
    };
    json!([{ "apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true }])
}

fn claim(name: &str, spec: Value) -> Value {
    let metadata = json!({ "name": name, "namespace": "default" });
    json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec })
}

/// Has the ReplicaSet `recreate`, and a claim for each kind of volume.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.snapshot.enable_failure_policy(FailurePolicy::default());
    cluster.put(manifest("Deployment", "recreate", json!({ "strategy": { "type": "Recreate" } })));
    let mut replica_set = manifest("ReplicaSet", "recreate", json!({}));
    replica_set["metadata"]["ownerReferences"] = owner("Deployment", "recreate");
    cluster.put(replica_set);
    let csi = json!({ "driver": "d", "volumeHandle": "h" });
    let term = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"] }] });
    for (name, spec) in [
        ("attached", json!({ "accessModes": ["ReadWriteOnce"], "csi": csi })),
        ("shared", json!({ "accessModes": ["ReadWriteMany"], "csi": csi })),
        ("pinned", json!({ "csi": csi, "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } })),
    ] {
        cluster
            .put(json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name }, "spec": spec }));
        cluster.put(claim(name, json!({ "volumeName": name })));
    }
    cluster.put(shoal_plan::storage::local::class(true));
    cluster.put(claim("local", json!({ "storageClassName": "local" })));
    cluster
}

/// A pod with the short default tolerations. `traits` are words: `Kind/name`, `claim=name`, `hostPath` or `annotated`.
fn pod_with(traits: &str) -> Value {
    let mut body = pod("p", json!({}));
    body["spec"]["tolerations"] =
        json!(DEFAULT_TOLERATION_KEYS.map(|key| default_toleration(key, Duration::from_secs(5))));
    for word in traits.split_whitespace() {
        if let Some((kind, name)) = word.split_once('/') {
            body["metadata"]["ownerReferences"] = owner(kind, name);
        } else if let Some(name) = word.strip_prefix("claim=") {
            body["spec"]["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": name } }]);
        } else if word == "hostPath" {
            body["spec"]["volumes"] = json!([{ "name": "data", "hostPath": { "path": "/srv" } }]);
        } else {
            body["metadata"]["annotations"] = json!({ AT_MOST_ONE: "true" });
        }
    }
    body
}

/// Runs the controller, and returns the pod's record and the seconds of its last toleration.
fn settle(cluster: &mut TestCluster, key: &ObjectKey) -> (Option<bool>, u64) {
    cluster.settle(&[&PodFailurePolicy]);
    let record = shoal_plan::cluster::fencing::record(cluster.snapshot.get(key).unwrap());
    (record, cluster.value(key)["spec"]["tolerations"][1]["tolerationSeconds"].as_u64().unwrap())
}

#[test]
fn only_stateless_and_fenced_pods_are_replaced_quickly() {
    for (traits, fence_stateful_pods, is_fenced, seconds) in [
        ("", false, false, 300),
        ("Job/j", false, false, 300),
        ("ReplicaSet/web", false, false, 5),
        ("ReplicationController/web", false, false, 5),
        ("ReplicaSet/recreate", false, false, 300),
        ("ReplicaSet/web claim=attached", false, false, 300),
        ("ReplicaSet/web hostPath", false, false, 300),
        ("StatefulSet/db", false, false, 300),
        ("annotated", false, true, 5),
        ("annotated claim=attached", false, true, 5),
        ("annotated claim=local", false, false, 300),
        ("annotated claim=pinned", false, false, 300),
        ("StatefulSet/db", true, true, 5),
        ("StatefulSet/db claim=local", true, false, 300),
        ("ReplicaSet/web claim=attached", true, true, 5),
        ("ReplicaSet/web claim=shared", true, false, 300),
        ("ReplicaSet/web", true, false, 5),
    ] {
        let mut cluster = cluster();
        let body = pod_with(traits);
        let spec: PodSpec = serde_json::from_value(body["spec"].clone()).unwrap();
        let key = cluster.put(body);
        let pod = PodTraits::new("default", "p", &cluster.snapshot.get(&key).unwrap().meta, Some(&spec));
        let policy = FailurePolicy { fence_stateful_pods, ..FailurePolicy::default() };
        let decided = policy.decide(&pod, &|key| cluster.snapshot.get(key).cloned());
        let expect = PodPolicy { is_fenced, toleration: Duration::from_secs(seconds) };
        assert_eq!(decided, expect, "{traits}, fence_stateful_pods = {fence_stateful_pods}");
    }
}

#[test]
fn existing_pods_get_their_record_and_toleration_at_the_feature_level() {
    for (traits, expect) in [
        ("", (Some(false), 300)),
        ("ReplicaSet/web", (None, 5)),
        ("ReplicaSet/web hostPath", (Some(false), 300)),
        ("ReplicaSet/recreate", (Some(false), 300)),
        ("StatefulSet/db", (Some(false), 300)),
        ("StatefulSet/db annotated", (Some(true), 5)),
        ("StatefulSet/db annotated claim=local", (Some(false), 300)),
    ] {
        let mut cluster = cluster();
        let key = cluster.put(pod_with(traits));
        assert_eq!(settle(&mut cluster, &key), expect, "{traits}");
        let mut below_level = TestCluster::new();
        let key = below_level.put(pod_with(traits));
        assert_eq!(settle(&mut below_level, &key), (None, 5), "{traits} below the feature level");
    }
}

#[test]
fn a_toleration_from_the_template_is_not_raised() {
    let mut cluster = cluster();
    let body = pod_with("StatefulSet/db");
    let template = json!({ "template": { "spec": { "tolerations": body["spec"]["tolerations"] } } });
    cluster.put(manifest("StatefulSet", "db", template));
    let key = cluster.put(body);
    assert_eq!(settle(&mut cluster, &key), (Some(false), 5));
}

#[test]
fn only_the_automatic_at_most_one_annotation_is_removed() {
    for (manager, expect) in [("persistentvolume-controller", (Some(false), 300)), ("kubectl", (Some(true), 5))] {
        let mut cluster = cluster();
        let mut body = pod_with("ReplicaSet/web annotated claim=attached");
        let fields = json!({ "f:metadata": { "f:annotations": { "f:shoal.dev/at-most-one": {} } } });
        body["metadata"]["managedFields"] = json!([{ "manager": manager, "fieldsV1": fields }]);
        let key = cluster.put(body);
        assert_eq!(settle(&mut cluster, &key), expect, "{manager}");
        let annotations = &cluster.value(&key)["metadata"]["annotations"];
        assert_eq!(annotations.get(AT_MOST_ONE).is_some(), manager == "kubectl");
    }
}

#[test]
fn a_pod_whose_claim_turns_out_to_be_local_stops_being_fenced() {
    let mut cluster = cluster();
    let mut body = pod_with("annotated claim=late");
    body["metadata"]["annotations"][FENCED] = "true".into();
    let key = cluster.put(body);
    assert_eq!(settle(&mut cluster, &key), (Some(true), 5));
    cluster.put(claim("late", json!({ "storageClassName": "local" })));
    assert_eq!(settle(&mut cluster, &key), (Some(false), 300));
}

#[test]
fn change_to_recreate_raises_the_tolerations_of_running_pods() {
    let mut cluster = cluster();
    let [mut deployment, mut set] = ["Deployment", "ReplicaSet"].map(|kind| manifest(kind, "web", json!({})));
    deployment["metadata"]["name"] = "app".into();
    deployment["metadata"]["uid"] = "app".into();
    set["metadata"]["uid"] = "web".into();
    set["metadata"]["ownerReferences"] = owner("Deployment", "app");
    let [deployment, _, pod] = [deployment, set, pod_with("ReplicaSet/web")].map(|body| cluster.put(body));
    assert_eq!(settle(&mut cluster, &pod).1, 5);
    cluster.edit(&deployment, |body| body["spec"]["strategy"] = json!({ "type": "Recreate" }));
    assert_eq!(settle(&mut cluster, &pod).1, 300);
}
