//! Local APIServices, the front proxy's ConfigMap, and what aggregated APIs change for namespaces and garbage collection.

use std::sync::Arc;

use serde_json::{Value, json};

use super::TestCluster;
use crate::apiregistration::LocalApiServices;
use crate::core::garbage::GarbageCollector;
use crate::core::namespace::Namespaces;
use crate::core::service_account::ServiceAccounts;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::aggregation::{FRONT_PROXY_CA, NamespaceSweep, NamespaceSweeps, api_service_key};

const GROUP: &str = "example.com";

fn remote(group: &str) -> Value {
    json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": { "name": format!("v1.{group}") },
        "spec": { "group": group, "version": "v1", "service": { "namespace": "default", "name": "server" } },
    })
}

fn definition() -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.example.com" },
        "spec": {
            "group": GROUP, "scope": "Namespaced", "versions": [{ "name": "v1", "served": true, "storage": true }],
            "names": { "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" },
        },
        "status": { "conditions": [{ "type": "Established", "status": "True" }] },
    })
}

#[test]
fn aggregation_registers_built_in_and_custom_group_versions() {
    let mut cluster = TestCluster::new();
    let definition = cluster.put(definition());
    cluster.settle(&[&LocalApiServices]);
    for (group, label, priority) in [("", "onstart", 18_000), ("apps", "onstart", 17_800), (GROUP, "true", 1000)] {
        let key = api_service_key(group, "v1");
        let service = cluster.value(&key);
        assert_eq!(service["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"], label);
        assert_eq!(service["spec"]["groupPriorityMinimum"], priority);
        assert_eq!(cluster.condition(&key, "Available"), "True/Local");
    }
    let all = cluster.names(id::API_SERVICES);
    cluster.remove(&api_service_key("apps", "v1"));
    cluster.edit(&api_service_key(GROUP, "v1"), |service| service["spec"] = remote(GROUP)["spec"].take());
    cluster.settle(&[&LocalApiServices]);
    assert_eq!(cluster.names(id::API_SERVICES), all);
    assert_eq!(cluster.value(&api_service_key(GROUP, "v1"))["spec"]["service"], Value::Null);
    cluster.remove(&definition);
    cluster.settle(&[&LocalApiServices]);
    assert_eq!(cluster.value(&api_service_key(GROUP, "v1")), Value::Null);
}

#[test]
fn aggregation_leaves_the_spec_of_unmanaged_api_services() {
    let mut cluster = TestCluster::new();
    cluster.put(definition());
    let custom = cluster.put(remote(GROUP));
    let built_in = cluster.put(remote("apps"));
    cluster.settle(&[&LocalApiServices]);
    assert_eq!(cluster.value(&custom)["spec"], remote(GROUP)["spec"]);
    assert_eq!(cluster.value(&custom)["status"], Value::Null);
    assert_eq!(cluster.value(&built_in)["spec"], remote("apps")["spec"]);
    assert_eq!(cluster.condition(&built_in, "Available"), "False/Invalid");
}

#[test]
fn aggregation_publishes_the_request_header_configuration() {
    let mut cluster = TestCluster::new();
    let accounts = ServiceAccounts::new("cluster".into());
    cluster.settle(&[&Namespaces, &accounts]);
    let key = ObjectKey::new(id::CONFIG_MAPS, "kube-system", "extension-apiserver-authentication");
    assert_eq!(cluster.value(&key)["data"], json!({ "client-ca-file": "cluster" }));
    let metadata = json!({ "namespace": "kube-system", "name": FRONT_PROXY_CA });
    cluster
        .put(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "ca.crt": "proxy" } }));
    cluster.settle(&[&accounts]);
    let data = cluster.value(&key)["data"].take();
    assert_eq!((&data["client-ca-file"], &data["requestheader-client-ca-file"]), (&json!("cluster"), &json!("proxy")));
    assert_eq!(data["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
}

#[test]
fn aggregation_holds_a_namespace_until_a_complete_sweep() {
    let mut cluster = TestCluster::new();
    cluster.put(remote(GROUP));
    let shop = cluster.put(json!({
        "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop", "uid": "shop" },
        "spec": { "finalizers": ["kubernetes"] },
    }));
    cluster.delete(&shop, None, None);
    let complete = NamespaceSweep { apis: [format!("v1.{GROUP}")].into(), ..NamespaceSweep::default() };
    let sweep = |cluster: &mut TestCluster, result: NamespaceSweep| {
        cluster.snapshot.set_input(NamespaceSweeps([("shop".to_owned(), Arc::new(result))].into()));
        cluster.edit(&shop, |_| {});
        cluster.settle(&[&Namespaces]);
    };
    // This sweep ran before the APIService existed.
    sweep(&mut cluster, NamespaceSweep::default());
    assert!(cluster.snapshot.get(&shop).is_some());
    sweep(&mut cluster, NamespaceSweep { undiscovered: vec![format!("{GROUP}/v1")], ..complete.clone() });
    assert_eq!(cluster.condition(&shop, "NamespaceDeletionDiscoveryFailure"), "True/DiscoveryFailed");
    sweep(&mut cluster, NamespaceSweep { failures: vec!["500".into()], ..complete.clone() });
    assert_eq!(cluster.condition(&shop, "NamespaceDeletionDiscoveryFailure"), "False/ResourcesDiscovered");
    assert_eq!(cluster.condition(&shop, "NamespaceDeletionContentFailure"), "True/ContentDeletionFailed");
    sweep(&mut cluster, NamespaceSweep { remaining: [(format!("widgets.{GROUP}"), 1)].into(), ..complete.clone() });
    assert_eq!(cluster.condition(&shop, "NamespaceContentRemaining"), "True/SomeResourcesRemain");
    sweep(&mut cluster, complete);
    assert!(cluster.snapshot.get(&shop).is_none());
}

#[test]
fn aggregation_protects_the_dependents_of_aggregated_owners() {
    for (has_definition, is_aggregated, survives) in [(false, true, true), (true, true, true), (true, false, false)] {
        let mut cluster = TestCluster::new();
        for object in [has_definition.then(definition), is_aggregated.then(|| remote(GROUP))].into_iter().flatten() {
            cluster.put(object);
        }
        let owner = json!({ "apiVersion": "example.com/v1", "kind": "Widget", "name": "a", "uid": "elsewhere" });
        let metadata = json!({ "namespace": "default", "name": "owned", "ownerReferences": [owner] });
        let owned = cluster.put(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata }));
        cluster.settle(&[&GarbageCollector]);
        assert_eq!(cluster.snapshot.get(&owned).is_some(), survives, "{has_definition} {is_aggregated}");
    }
}
