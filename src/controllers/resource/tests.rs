//! Tests of the claim controller and of device taint eviction.

use serde_json::{Value, json};

use super::claim::ResourceClaims;
use super::taint_eviction::DeviceTaintEviction;
use crate::core::resource_quota::ResourceQuotas;
use crate::tests::{START, TestCluster, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Controller;
use shoal_plan::dra::{FINALIZER, POD_CLAIM_ANNOTATION, claims};

const BOTH: &[&dyn Controller] = &[&ResourceClaims, &DeviceTaintEviction];

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let mut metadata = json!({ "name": name });
    if kind.starts_with("ResourceClaim") {
        metadata["namespace"] = "default".into();
    }
    json!({ "apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn claim_spec() -> Value {
    json!({ "devices": { "requests": [{ "name": "r", "exactly": { "deviceClassName": "gpu", "count": 1 } }] } })
}

fn put_pod(cluster: &mut TestCluster, name: &str, source: (&str, &str), node: Option<&str>) -> ObjectKey {
    let mut body = pod(name, json!({}));
    body["spec"]["resourceClaims"] = json!([{ "name": "gpu", source.0: source.1 }]);
    if let Some(node) = node {
        body["spec"]["nodeName"] = node.into();
    }
    cluster.put(body)
}

fn allocate(claim: &mut Value, tolerations: &Value) {
    let result = json!({ "request": "r", "driver": "d.io", "pool": "p", "device": "a", "tolerations": tolerations });
    claim["metadata"]["finalizers"] = json!([FINALIZER]);
    claim["status"] = json!({ "allocation": { "devices": { "results": [result] } } });
}

/// An allocated claim, and bound pods that the controller has reserved it for.
fn shared_claim(cluster: &mut TestCluster, pods: &[&str], tolerations: &Value) -> (ObjectKey, Vec<ObjectKey>) {
    let mut claim = object("ResourceClaim", "shared", claim_spec());
    allocate(&mut claim, tolerations);
    let claim = cluster.put(claim);
    let mut keys = Vec::new();
    for name in pods {
        keys.push(put_pod(cluster, name, ("resourceClaimName", "shared"), Some("n1")));
        cluster.settle(BOTH);
    }
    (claim, keys)
}

fn put_rule(cluster: &mut TestCluster, effect: &str) -> ObjectKey {
    let taint = json!({ "key": "k", "effect": effect, "timeAdded": START.rfc3339() });
    cluster.put(object("DeviceTaintRule", "rule", json!({ "deviceSelector": { "driver": "d.io" }, "taint": taint })))
}

fn is_terminating(cluster: &TestCluster, key: &ObjectKey) -> bool {
    cluster.snapshot.get(key).unwrap().is_terminating()
}

#[test]
fn dra_claim_is_generated_from_its_template_and_deleted_after_its_pod() {
    let mut cluster = TestCluster::new();
    let pod = put_pod(&mut cluster, &"p".repeat(63), ("resourceClaimTemplateName", "one"), None);
    cluster.settle(BOTH);
    let missing = "FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template \"one\": not found";
    assert_eq!(cluster.events, [missing]);

    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": claim_spec() });
    cluster.put(object("ResourceClaimTemplate", "one", template));
    let mut generated = Vec::new();
    for _ in 0..2 {
        generated.iter().for_each(|key| cluster.remove(key));
        cluster.settle(BOTH);
        let [claim] = cluster.list(id::RESOURCE_CLAIMS).try_into().unwrap();
        let name = claim["metadata"]["name"].as_str().unwrap();
        assert!(name.len() <= 63 && name.contains("p-gp"), "{name}");
        assert_eq!((&claim["spec"], &claim["metadata"]["labels"]), (&claim_spec(), &json!({ "a": "b" })));
        assert_eq!(claim["metadata"]["annotations"][POD_CLAIM_ANNOTATION], "gpu");
        let statuses = json!([{ "name": "gpu", "resourceClaimName": name }]);
        assert_eq!(cluster.value(&pod)["status"]["resourceClaimStatuses"], statuses);
        generated = vec![claims::key("default", name)];
    }

    cluster.edit(&generated[0], |claim| claim["metadata"]["finalizers"] = json!([FINALIZER]));
    cluster.settle(BOTH);
    assert_eq!(cluster.value(&generated[0])["metadata"]["finalizers"], json!([FINALIZER]), "the scheduler needs it");
    cluster.edit(&generated[0], |claim| allocate(claim, &json!([])));
    cluster.edit(&pod, |pod| pod["spec"]["nodeName"] = "n1".into());
    cluster.settle(BOTH);
    cluster.edit(&pod, |pod| pod["status"]["phase"] = "Succeeded".into());
    cluster.settle(BOTH);
    assert_eq!(cluster.names(id::RESOURCE_CLAIMS), Vec::<String>::new());
}

#[test]
fn dra_claim_is_not_generated_if_the_status_needs_none() {
    let mut cluster = TestCluster::new();
    cluster.put(object("ResourceClaimTemplate", "one", json!({ "spec": claim_spec() })));
    let pod = put_pod(&mut cluster, "p", ("resourceClaimTemplateName", "one"), None);
    cluster.edit(&pod, |pod| pod["status"] = json!({ "resourceClaimStatuses": [{ "name": "gpu" }] }));
    cluster.settle(BOTH);
    assert_eq!(cluster.writes, Vec::<String>::new());
}

#[test]
fn dra_claim_stays_allocated_while_a_pod_may_run() {
    let mut cluster = TestCluster::new();
    let (claim, pods) = shared_claim(&mut cluster, &["deleted", "failed", "unreadable"], &json!([]));
    let reserved = |cluster: &TestCluster| cluster.value(&claim)["status"]["reservedFor"].as_array().map(Vec::len);
    let failed = |state: &str| json!({ "phase": "Failed", "containerStatuses": [{ "name": "main", "state": { state: { "exitCode": 1 } } }] });
    cluster.delete(&pods[0], None, None);
    cluster.edit(&pods[1], |pod| pod["status"] = failed("running"));
    cluster.plant(&pods[2], "{");
    cluster.delete(&claim, None, None);
    cluster.settle(BOTH);
    assert_eq!(reserved(&cluster), Some(3));

    cluster.remove(&pods[0]);
    cluster.edit(&pods[1], |pod| pod["status"] = failed("terminated"));
    cluster.settle(BOTH);
    assert_eq!(reserved(&cluster), Some(1));
    assert!(cluster.value(&claim)["status"]["allocation"].is_object());

    cluster.remove(&pods[2]);
    cluster.settle(BOTH);
    assert!(cluster.snapshot.get(&claim).is_none());
}

#[test]
fn dra_claim_is_deallocated_after_its_last_pod_but_not_before_its_first() {
    let mut cluster = TestCluster::new();
    let (claim, _) = shared_claim(&mut cluster, &[], &json!([]));
    cluster.settle(BOTH);
    assert_eq!(cluster.writes, Vec::<String>::new());
    let pod = put_pod(&mut cluster, "p", ("resourceClaimName", "shared"), Some("n1"));
    cluster.settle(BOTH);
    cluster.remove(&pod);
    cluster.settle(BOTH);
    let claim = cluster.value(&claim);
    assert_eq!((&claim["status"], &claim["metadata"]["finalizers"]), (&json!({}), &json!([])));
}

#[test]
fn dra_taint_evicts_when_its_toleration_expires() {
    let tolerate = |seconds: Option<i64>| json!({ "key": "k", "operator": "Exists", "tolerationSeconds": seconds });
    let other = json!({ "operator": "Exists", "effect": "NoSchedule" });
    for (effect, tolerations, expected) in [
        ("NoExecute", json!([]), [true, true]),
        ("NoExecute", json!([other]), [true, true]),
        ("NoExecute", json!([tolerate(Some(600)), tolerate(Some(60))]), [false, true]),
        ("NoExecute", json!([tolerate(Some(60)), tolerate(None)]), [false, false]),
        ("NoSchedule", json!([]), [false, false]),
        ("None", json!([]), [false, false]),
    ] {
        let mut cluster = TestCluster::new();
        let (_, pods) = shared_claim(&mut cluster, &["p"], &tolerations);
        put_rule(&mut cluster, effect);
        let evicted = [59, 1].map(|seconds| {
            cluster.pass(seconds);
            cluster.settle(BOTH);
            is_terminating(&cluster, &pods[0])
        });
        assert_eq!(evicted, expected, "{effect} {tolerations}");
    }
}

#[test]
fn dra_taint_in_a_slice_counts_only_for_its_device_in_the_newest_generation() {
    let mut cluster = TestCluster::new();
    let (_, pods) = shared_claim(&mut cluster, &["p"], &json!([]));
    let slice = |name: &str, generation: i64, tainted: &str| {
        let taint = json!({ "key": "k", "effect": "NoExecute", "timeAdded": START.rfc3339() });
        let pool = json!({ "name": "p", "generation": generation, "resourceSliceCount": 1 });
        let devices = json!([{ "name": tainted, "taints": [taint] }]);
        object("ResourceSlice", name, json!({ "driver": "d.io", "pool": pool, "allNodes": true, "devices": devices }))
    };
    cluster.put(slice("old", 1, "a"));
    cluster.put(slice("new", 2, "b"));
    cluster.settle(BOTH);
    assert!(!is_terminating(&cluster, &pods[0]));
    cluster.put(slice("new", 2, "a"));
    cluster.settle(BOTH);
    assert!(is_terminating(&cluster, &pods[0]));
    assert_eq!(cluster.value(&pods[0])["status"]["conditions"][0]["reason"], "DeletionByDeviceTaintManager");
}

#[test]
fn dra_taint_rule_reports_a_preview_and_its_progress() {
    let mut cluster = TestCluster::new();
    shared_claim(&mut cluster, &["p", "q"], &json!([{ "operator": "Exists", "tolerationSeconds": 60 }]));
    let rule = put_rule(&mut cluster, "None");
    let condition = |cluster: &mut TestCluster, seconds: u64| {
        cluster.pass(seconds);
        cluster.settle(BOTH);
        let condition = &cluster.value(&rule)["status"]["conditions"][0];
        ["status", "reason", "message"].map(|field| condition[field].as_str().unwrap()).join(" ")
    };
    let preview =
        "False NoEffect 0 published devices selected. 1 allocated device selected. 2 pods would be evicted in 1";
    assert!(condition(&mut cluster, 0).starts_with(preview));
    cluster.edit(&rule, |rule| rule["spec"]["taint"]["effect"] = "NoExecute".into());
    assert_eq!(condition(&mut cluster, 0), "True PodsPendingEviction 2 pods need to be evicted in 1 namespace.");
    assert_eq!(condition(&mut cluster, 60), "False Completed No more pods need to be evicted.");
}

#[test]
fn dra_claims_count_against_quotas_on_extended_resources() {
    let mut cluster = TestCluster::new();
    let quota = cluster.put(json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "q", "namespace": "default" },
        "spec": { "hard": { "requests.example.com/gpu": "4" } },
    }));
    let used = |cluster: &mut TestCluster| {
        cluster.settle(&[&ResourceQuotas]);
        cluster.value(&quota)["status"]["used"]["requests.example.com/gpu"].clone()
    };
    let claim = cluster.put(object("ResourceClaim", "c", claim_spec()));
    assert_eq!(used(&mut cluster), "0");
    cluster.put(object("DeviceClass", "gpu", json!({ "extendedResourceName": "example.com/gpu" })));
    assert_eq!(used(&mut cluster), "1");
    cluster.remove(&claim);
    assert_eq!(used(&mut cluster), "0");
}
