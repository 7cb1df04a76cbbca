//! An object that cannot be read stops no plan about others, and nobody takes it for deleted.

use serde_json::{Value, json};

use super::keeping::{key, set};
use super::{TestCluster, node, pod};
use crate::apps::replicaset::REPLICA_SETS;
use crate::core::garbage::GarbageCollector;
use crate::core::namespace::Namespaces;
use crate::core::pod_gc::PodGc;
use crate::scheduler::Scheduler;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

/// What is wrong with the records: the whole, or one field that Kubernetes' decoder would have corrected.
const BROKEN: [fn(&Value) -> String; 2] = [
    |_| "{".into(),
    |body| {
        let mut body = body.clone();
        body["metadata"]["uid"] = "broken".into();
        body["metadata"]["managedFields"] = json!([{ "time": "" }]);
        body.to_string()
    },
];

fn at(resource: ResourceId, body: &Value) -> ObjectKey {
    let text = |pointer: &str| body.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    ObjectKey::new(resource, text("/metadata/namespace"), text("/metadata/name"))
}

#[test]
fn pods_are_placed_beside_a_node_and_a_pod_that_cannot_be_read() {
    for broken in BROKEN {
        let mut cluster = TestCluster::new();
        cluster.put(node("good", "4", "4Gi", 10));
        let (other, mut resident) = (node("other", "4", "4Gi", 10), pod("resident", json!({})));
        resident["spec"]["nodeName"] = "good".into();
        cluster.plant(&at(id::NODES, &other), &broken(&other));
        cluster.plant(&at(id::PODS, &resident), &broken(&resident));
        let new = cluster.put(pod("new", json!({})));
        cluster.settle(&[&Scheduler]);
        assert_eq!(cluster.value(&new)["spec"]["nodeName"], "good");
    }
}

#[test]
fn a_set_does_not_replace_a_pod_that_cannot_be_read() {
    let mut cluster = TestCluster::new();
    let owner = cluster.put(set(2));
    cluster.settle(&[&REPLICA_SETS]);
    let name = cluster.names(id::PODS)[0].clone();
    let mut pod = cluster.value(&key(id::PODS, &name));
    pod["spec"]["containers"][0]["resources"] = json!({ "limits": { "cpu": null } });
    cluster.plant(&key(id::PODS, &name), &pod.to_string());
    cluster.settle(&[&REPLICA_SETS]);
    assert_eq!(cluster.names(id::PODS).len(), 1, "the other one is all that can be read");
    cluster.edit(&owner, |set| set["spec"]["replicas"] = 3.into());
    cluster.settle(&[&REPLICA_SETS]);
    assert_eq!(cluster.names(id::PODS).len(), 2, "and one more is wanted");
    cluster.delete(&key(id::PODS, &name), None, Some(0));
    cluster.settle(&[&REPLICA_SETS]);
    assert_eq!(cluster.names(id::PODS).len(), 3, "{:?}", cluster.writes);
}

#[test]
fn what_an_unreadable_owner_owns_and_what_runs_on_an_unreadable_node_stays() {
    for broken in BROKEN {
        let mut cluster = TestCluster::new();
        let owner = cluster.put(set(2));
        let host = node("host", "4", "4Gi", 10);
        cluster.put(host.clone());
        cluster.settle(&[&REPLICA_SETS, &Scheduler]);
        let mut body = cluster.value(&owner);
        let uid = body["metadata"]["uid"].take();
        cluster.plant(&owner, &broken(&body).replace("\"broken\"", &uid.to_string()));
        cluster.plant(&at(id::NODES, &host), &broken(&host));
        cluster.settle(&[&GarbageCollector, &PodGc]);
        cluster.pass(3600);
        cluster.settle(&[&GarbageCollector, &PodGc]);
        assert_eq!(cluster.names(id::PODS).len(), 2);
    }
}

#[test]
fn a_namespace_is_emptied_of_what_cannot_be_read_too() {
    let mut cluster = TestCluster::new();
    cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "default" },
        "spec": { "finalizers": ["kubernetes"] } }));
    cluster.plant(&key(id::CONFIG_MAPS, "a"), "{");
    let namespace = ObjectKey::new(id::NAMESPACES, "", "default");
    cluster.delete(&namespace, None, None);
    cluster.writes.clear();
    cluster.settle(&[&Namespaces]);
    let of_it: Vec<_> = cluster.writes.iter().filter(|write| write.contains("/default")).collect();
    assert_eq!(of_it[..2], ["delete configmaps/default/a", "update namespaces/default/finalize"]);
}

#[test]
fn a_namespace_of_the_system_that_cannot_be_read_is_written_anew() {
    let mut cluster = TestCluster::new();
    cluster.settle(&[&Namespaces]);
    let home = ObjectKey::new(id::NAMESPACES, "", "kube-system");
    cluster.plant(&home, "{");
    cluster.settle(&[&Namespaces]);
    assert_eq!(cluster.value(&home)["metadata"]["name"], "kube-system");
}
