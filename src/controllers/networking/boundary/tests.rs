//! The adoption of the boundary, with nodes that respond or stay silent.

use serde_json::json;

use super::*;
use crate::tests::TestCluster;
use shoal_plan::snapshot::ClosedDefaultsLevel;

/// An upgraded cluster with the nodes `a` and `b`, in which the survey has started.
fn upgraded(routed_from: Option<&str>) -> TestCluster {
    let mut cluster = TestCluster::new();
    for (name, labels) in
        [("shop", json!({})), ("lab", json!({ ALLOW_LINK_LOCAL: "false" })), ("kube-system", json!({}))]
    {
        cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name, "labels": labels } }));
    }
    for (nth, name) in ["a", "b"].into_iter().enumerate() {
        let spec = json!({ "podCIDR": format!("10.244.{nth}.0/24") });
        cluster.put(json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name }, "spec": spec }));
    }
    let metadata = json!({ "name": settings::NAME, "namespace": settings::NAMESPACE });
    let data = routed_from.map_or(json!({}), |value| json!({ ROUTED_FROM: value }));
    cluster.put(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data }));
    cluster.settle(&[&NetworkBoundary]);
    assert!(cluster.writes.is_empty(), "nothing changes before the finalization");
    cluster.snapshot.set_input(ClosedDefaultsLevel);
    cluster.edit(&defaults::key(), |_| ());
    cluster.settle(&[&NetworkBoundary]);
    cluster
}

fn annotate(cluster: &mut TestCluster, node: &str, key: &str, value: &str) {
    cluster.edit(&ObjectKey::new(id::NODES, "", node), |node| node["metadata"]["annotations"][key] = value.into());
    cluster.settle(&[&NetworkBoundary]);
}

fn respond(cluster: &mut TestCluster, node: &str, sources: &str) {
    let response = Survey::current(&cluster.snapshot).unwrap().response(&boundary::parse_ranges(sources));
    annotate(cluster, node, survey::RESPONSE, &response);
}

fn is_closed(cluster: &TestCluster) -> bool {
    ClosedDefault::PrivateRanges.is_in_force(&cluster.snapshot)
}

#[test]
fn boundary_adoption_labels_only_existing_namespaces() {
    let mut cluster = upgraded(None);
    assert!(ClosedDefault::LinkLocal.is_in_force(&cluster.snapshot));
    cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "new" } }));
    cluster.settle(&[&NetworkBoundary]);
    let allowed =
        ["shop", "kube-system", "lab", "new"].map(|name| boundary::allows_link_local(&cluster.snapshot, name));
    assert_eq!(allowed, [true, true, false, false]);
}

#[test]
fn boundary_adoption_closes_the_ranges_after_all_nodes_admit_the_sources() {
    let mut cluster = upgraded(Some("203.0.113.0/24"));
    annotate(&mut cluster, "b", survey::RESPONSE, "survey-1:192.0.2.66");
    respond(&mut cluster, "a", "192.0.2.7,203.0.113.9");
    assert_eq!(cluster.value(&settings::key())["data"][ROUTED_FROM], "192.0.2.7/32,203.0.113.0/24", "without b");
    respond(&mut cluster, "b", "2001:db8::8");
    assert_eq!(cluster.value(&settings::key())["data"][ROUTED_FROM], "192.0.2.7/32,203.0.113.0/24,2001:db8::8/128");
    let report = json!({ "seen": boundary::stored_settings(&cluster.snapshot).digest() }).to_string();
    for node in ["a", "b"] {
        assert!(!is_closed(&cluster), "{node} has not read the setting");
        annotate(&mut cluster, node, settings::REPORT, &report);
    }
    assert!(is_closed(&cluster));
}

#[test]
fn boundary_adoption_does_not_wait_forever_for_a_dead_node() {
    let mut cluster = upgraded(None);
    respond(&mut cluster, "a", "");
    assert!(!is_closed(&cluster));
    cluster.pass(NODE_TIMEOUT.as_secs());
    cluster.settle(&[&NetworkBoundary]);
    assert!(is_closed(&cluster));
    assert!(cluster.value(&settings::key())["data"].get(ROUTED_FROM).is_none());
}
