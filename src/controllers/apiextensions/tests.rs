//! Definitions that claim the same names, and the end of one with its objects.

use serde_json::{Value, json};

use super::*;
use crate::tests::TestCluster;
use shoal_model::ResourceId;

const WIDGETS: ResourceId = ResourceId::new("example.com", "widgets");

fn definition(plural: &str, kind: &str) -> Value {
    let version = json!({
        "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": { "type": "object" } },
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.example.com") },
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": [version],
            "names": { "plural": plural, "singular": plural, "kind": kind, "listKind": format!("{kind}List") },
        },
    })
}

fn said(cluster: &TestCluster, key: &ObjectKey) -> Vec<String> {
    let definition = cluster.value(key);
    let text = |one: &Value, name: &str| one[name].as_str().unwrap_or_default().to_owned();
    let conditions = definition["status"]["conditions"].as_array().cloned().unwrap_or_default();
    conditions.iter().map(|one| ["type", "status", "reason"].map(|name| text(one, name)).join(" ")).collect()
}

#[test]
fn invalid_ca_bundle_delays_establishing_until_it_is_replaced() {
    let with_bundle = |bundle: &str| {
        let mut definition = definition("widgets", "Widget");
        let client = json!({ "url": "https://hook.example.com", "caBundle": bundle });
        let webhook = json!({ "clientConfig": client, "conversionReviewVersions": ["v1"] });
        definition["spec"]["conversion"] = json!({ "strategy": "Webhook", "webhook": webhook });
        definition
    };
    let mut cluster = TestCluster::new();
    let key = cluster.put(with_bundle("Cg=="));
    cluster.settle(&[&Definitions]);
    assert_eq!(said(&cluster, &key), ["NamesAccepted True NoConflicts", "Established False InvalidCABundle"]);
    let mut injected = cluster.value(&key);
    injected["spec"] = with_bundle("")["spec"].take();
    cluster.put(injected);
    cluster.settle(&[&Definitions]);
    assert_eq!(said(&cluster, &key), ["NamesAccepted True NoConflicts", "Established True InitialNamesAccepted"]);
}

#[test]
fn of_two_definitions_of_one_kind_the_second_waits_until_the_first_is_gone() {
    let mut cluster = TestCluster::new();
    let first = cluster.put(definition("widgets", "Widget"));
    cluster.settle(&[&Definitions]);
    let second = cluster.put(definition("gadgets", "Widget"));
    cluster.settle(&[&Definitions]);
    let accepted = ["NamesAccepted True NoConflicts", "Established True InitialNamesAccepted"];
    assert_eq!(said(&cluster, &first), accepted);
    assert_eq!(said(&cluster, &second), ["NamesAccepted False KindConflict", "Established False NotAccepted"]);
    cluster.delete(&first, None, None);
    cluster.settle(&[&Definitions]);
    assert_eq!(said(&cluster, &second), accepted);
}

#[test]
fn validation_rules_that_do_not_compile_get_a_condition() {
    let mut cluster = TestCluster::new();
    let key = cluster.put(definition("widgets", "Widget"));
    for (rule, expected) in [("self.missing", "True CompilationFailed"), ("true", "False Compiled")] {
        let mut stored = cluster.value(&key);
        let schema = &mut stored["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["x-kubernetes-validations"] = json!([{ "rule": rule }]);
        cluster.put(stored);
        cluster.settle(&[&Definitions]);
        let conditions = said(&cluster, &key);
        assert_eq!(conditions[1..], ["Established True InitialNamesAccepted", &format!("InvalidValidationRules {expected}")]);
    }
}

#[test]
fn a_deleted_definition_goes_after_its_objects() {
    let mut cluster = TestCluster::new();
    let key = cluster.put(definition("widgets", "Widget"));
    cluster.settle(&[&Definitions]);
    let widget = |name: &str, finalizers: Value| {
        let metadata = json!({ "name": name, "namespace": "default", "finalizers": finalizers });
        json!({ "apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata })
    };
    cluster.put(widget("plain", json!([])));
    let held = cluster.put(widget("held", json!(["example.com/mine"])));
    cluster.delete(&key, None, None);
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.names(WIDGETS), ["held"]);
    assert!(said(&cluster, &key).contains(&"Terminating True InstanceDeletionInProgress".to_owned()));
    cluster.remove(&held);
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.value(&key), Value::Null);
}

#[test]
fn definition_with_another_finalizer_reports_that_its_objects_are_gone() {
    let mut cluster = TestCluster::new();
    let mut held = definition("widgets", "Widget");
    held["metadata"]["finalizers"] = json!(["example.com/operator"]);
    let key = cluster.put(held);
    cluster.settle(&[&Definitions]);
    let metadata = json!({ "name": "one", "namespace": "default" });
    cluster.put(json!({ "apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata }));
    cluster.delete(&key, None, None);
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.names(WIDGETS), [""; 0]);
    assert!(said(&cluster, &key).contains(&"Terminating False InstanceDeletionCompleted".to_owned()));
    assert_eq!(cluster.value(&key)["metadata"]["finalizers"], json!(["example.com/operator"]));
}

/// A deleted definition whose only object took long to go. The garbage collector has not yet seen its dependent.
fn definition_with_uncollected_dependent() -> (TestCluster, ObjectKey) {
    let mut cluster = TestCluster::new();
    let key = cluster.put(definition("widgets", "Widget"));
    cluster.settle(&[&Definitions]);
    let metadata = json!({ "name": "one", "namespace": "default", "uid": "owner", "finalizers": ["example.com/slow"] });
    let widget = cluster.put(json!({ "apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata }));
    for (name, group) in [("owned", "example.com"), ("other", "example.org")] {
        let owner = json!({ "apiVersion": format!("{group}/v1"), "kind": "Widget", "name": "one", "uid": "owner" });
        let metadata = json!({ "name": name, "namespace": "default", "ownerReferences": [owner] });
        cluster.put(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata }));
    }
    cluster.delete(&key, None, None);
    cluster.settle(&[&Definitions]);
    cluster.now = cluster.now + 2 * DEPENDENTS_TIMEOUT;
    cluster.remove(&widget);
    cluster.settle(&[&Definitions]);
    assert!(said(&cluster, &key).contains(&"Terminating False InstanceDeletionCompleted".to_owned()));
    (cluster, key)
}

#[test]
fn deleted_definition_waits_for_a_late_garbage_collector() {
    let (mut cluster, key) = definition_with_uncollected_dependent();
    // The collector did not run when the owner was deleted, so a write makes it look at the dependent.
    cluster.edit(&ObjectKey::new(id::CONFIG_MAPS, "default", "owned"), |_| {});
    cluster.settle(&[&garbage::GarbageCollector]);
    assert_eq!(cluster.names(id::CONFIG_MAPS), ["other"]);
    cluster.now = cluster.now + DEPENDENTS_POLL;
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.value(&key), Value::Null);
}

#[test]
fn dependent_that_is_never_collected_does_not_hold_a_definition_forever() {
    let (mut cluster, key) = definition_with_uncollected_dependent();
    cluster.now = cluster.now + DEPENDENTS_TIMEOUT;
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.value(&key), Value::Null);
    assert_eq!(cluster.names(id::CONFIG_MAPS), ["other", "owned"]);
}

#[test]
fn a_definition_named_like_a_built_in_resource_is_deleted_alone() {
    let mut cluster = TestCluster::new();
    let mut clashing = definition("networkpolicies", "Clash");
    clashing["metadata"]["name"] = json!("networkpolicies.networking.k8s.io");
    clashing["spec"]["group"] = json!("networking.k8s.io");
    clashing["status"] = json!({ "conditions": [{ "type": "Established", "status": "True" }] });
    let key = cluster.put(clashing);
    let metadata = json!({ "name": "kept", "namespace": "default" });
    cluster.put(json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata }));
    cluster.delete(&key, None, None);
    cluster.settle(&[&Definitions]);
    assert_eq!(cluster.value(&key), Value::Null);
    assert_eq!(cluster.names(id::NETWORK_POLICIES), ["kept"]);
}

#[test]
fn a_changed_definition_marks_only_itself_and_those_that_wait_for_a_name() {
    let mut cluster = TestCluster::new();
    let widgets = cluster.put(definition("widgets", "Widget"));
    cluster.put(definition("things", "Thing"));
    cluster.settle(&[&Definitions]);
    let marks = |cluster: &TestCluster| Definitions.marks(cluster.snapshot.get(&widgets).unwrap(), &cluster.snapshot);
    assert_eq!(marks(&cluster), std::slice::from_ref(&widgets));
    let waiting = cluster.put(definition("gadgets", "Widget"));
    cluster.settle(&[&Definitions]);
    assert_eq!(marks(&cluster), [waiting, widgets.clone()]);
}

#[test]
fn a_short_name_that_is_given_up_goes_to_the_definition_that_waits_for_it() {
    let mut cluster = TestCluster::new();
    let with_short_name = |plural, kind| {
        let mut definition = definition(plural, kind);
        definition["spec"]["names"]["shortNames"] = json!(["w"]);
        definition
    };
    let first = cluster.put(with_short_name("widgets", "Widget"));
    cluster.settle(&[&Definitions]);
    let second = cluster.put(with_short_name("gadgets", "Gadget"));
    cluster.settle(&[&Definitions]);
    assert_eq!(said(&cluster, &second)[0], "NamesAccepted False ShortNamesConflict");
    let mut renamed = cluster.value(&first);
    renamed["spec"]["names"]["shortNames"] = json!(["wi"]);
    cluster.put(renamed);
    cluster.settle(&[&Definitions]);
    assert_eq!(said(&cluster, &second)[0], "NamesAccepted True NoConflicts");
}
