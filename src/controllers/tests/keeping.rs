//! Tables of the controllers that keep the house: namespaces, garbage, endpoints, nodes, old pods and events.

use serde_json::{Value, json};

use super::{TestCluster, node, pod};
use crate::apps::deployment::Deployments;
use crate::apps::replicaset::REPLICA_SETS;
use crate::core::endpoints::EndpointsOfServices;
use crate::core::event_ttl::EventTtl;
use crate::core::garbage::GarbageCollector;
use crate::core::kubernetes_service::KubernetesService;
use crate::core::namespace::Namespaces;
use crate::core::node::Nodes;
use crate::core::pod_gc::PodGc;
use crate::core::resource_quota::ResourceQuotas;
use crate::core::service_account::ServiceAccounts;
use crate::core::taint_eviction::TaintEviction;
use crate::discovery::endpointslice::EndpointSlices;
use crate::rbac::aggregation::AggregatedRoles;
use crate::rbac::defaults::DEFAULT_ROLES;
use crate::scheduling::priority_class::PRIORITY_CLASSES;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::command::Propagation;
use shoal_plan::{Command, Controller};

pub(super) fn key(resource: ResourceId, name: &str) -> ObjectKey {
    ObjectKey::new(resource, "default", name)
}

pub(super) fn set(replicas: i32) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": { "name": "web", "namespace": "default" },
        "spec": {
            "replicas": replicas, "selector": { "matchLabels": { "app": "web" } },
            "template": { "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [{ "name": "m" }] } },
        },
    })
}

/// A set with two pods, deleted in the given way; the writes of the collector that follow.
fn deleted(propagation: Propagation) -> (TestCluster, Vec<String>) {
    let mut cluster = TestCluster::new();
    let set = cluster.put(set(2));
    cluster.settle(&[&REPLICA_SETS, &GarbageCollector]);
    cluster.writes.clear();
    cluster.delete(&set, Some(propagation), None);
    cluster.settle(&[&REPLICA_SETS, &GarbageCollector]);
    let writes = cluster.writes.iter().map(|write| write.split('/').next().unwrap().to_owned()).collect();
    (cluster, writes)
}

#[test]
fn owned_objects_go_after_before_or_not_at_all() {
    let (cluster, writes) = deleted(Propagation::Background);
    assert_eq!(cluster.names(id::PODS), Vec::<String>::new());
    assert_eq!(writes, ["delete replicasets.apps", "delete pods", "delete pods"]);
    let (cluster, writes) = deleted(Propagation::Foreground);
    assert_eq!((cluster.names(id::PODS), cluster.names(id::REPLICA_SETS)), (vec![], vec![]));
    assert_eq!(writes.iter().filter(|write| *write == "delete pods").count(), 2);
    assert_eq!(writes.last().unwrap(), "update replicasets.apps", "the finalizer goes last");
    let (cluster, _) = deleted(Propagation::Orphan);
    assert_eq!(cluster.names(id::REPLICA_SETS), Vec::<String>::new());
    let pods = cluster.list(id::PODS);
    assert!(pods.len() == 2 && pods.iter().all(|pod| pod["metadata"].get("ownerReferences").is_none()));
}

#[test]
fn namespaces_are_equipped_and_emptied_before_they_go() {
    let mut cluster = TestCluster::new();
    let accounts = ServiceAccounts::new("PEM".into());
    let all: [&dyn Controller; 5] = [&Namespaces, &accounts, &Deployments, &REPLICA_SETS, &GarbageCollector];
    cluster.put(json!({
        "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" }, "spec": { "finalizers": ["kubernetes"] },
    }));
    let mut web = set(1);
    web["metadata"]["namespace"] = "shop".into();
    cluster.put(web);
    cluster.settle(&all);
    assert_eq!(cluster.names(id::SERVICE_ACCOUNTS), ["default"; 5], "in the four of the system and in the new one");
    assert_eq!(cluster.list(id::CONFIG_MAPS)[0]["data"], json!({ "ca.crt": "PEM" }));
    let name = cluster.names(id::PODS)[0].clone();
    let pod = ObjectKey::new(id::PODS, "shop", &name);
    cluster.edit(&pod, |pod| pod["spec"]["nodeName"] = "n1".into());
    let shop = ObjectKey::new(id::NAMESPACES, "", "shop");
    cluster.delete(&shop, None, None);
    cluster.settle(&all);
    let conditions = cluster.value(&shop)["status"]["conditions"].clone();
    let remaining = ["configmaps.", "pods.", "replicasets.apps", "serviceaccounts."]
        .map(|kind| format!("{kind} has 1 resource instances"));
    assert_eq!(
        conditions[3]["message"],
        format!("Some resources are remaining: {}", remaining.join(", ")),
        "pods go first"
    );
    cluster.remove(&pod);
    cluster.settle(&all);
    assert!(cluster.names(id::NAMESPACES).iter().all(|name| name != "shop"));
    assert_eq!(cluster.snapshot.in_namespace("shop").count(), 0);
}

#[test]
fn a_namespace_that_only_a_finalizer_holds_says_that_its_content_is_gone() {
    let mut cluster = TestCluster::new();
    let shop = cluster.put(json!({
        "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop", "finalizers": ["a/b"] },
        "spec": { "finalizers": ["kubernetes"] },
    }));
    cluster.delete(&shop, None, None);
    cluster.settle(&[&Namespaces]);
    assert_eq!(cluster.value(&shop)["status"]["conditions"].as_array().map(Vec::len), Some(5));
    assert_eq!(cluster.condition(&shop, "NamespaceContentRemaining"), "False/ContentRemoved");
}

pub(super) fn service(name: &str, spec: Value) -> Value {
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name, "namespace": "default" }, "spec": spec })
}

pub(super) fn backend(name: &str, ip: &str, ready: bool) -> Value {
    let mut body = pod(name, json!({ "app": "web" }));
    body["spec"]["nodeName"] = "n1".into();
    body["spec"]["containers"][0]["ports"] = json!([{ "name": "http", "containerPort": 8080 }]);
    body["status"] = json!({
        "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }],
        "conditions": [{ "type": "Ready", "status": if ready { "True" } else { "False" } }],
    });
    body
}

#[test]
fn endpoints_and_slices_follow_the_pods_of_a_service() {
    let mut cluster = TestCluster::new();
    cluster.put(node("n1", "1", "1Gi", 10));
    let all: [&dyn Controller; 2] = [&EndpointsOfServices, &EndpointSlices];
    let spec =
        json!({ "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": "http", "protocol": "TCP" }] });
    let web = cluster.put(service("web", spec));
    cluster.settle(&all);
    let slices = cluster.list(id::ENDPOINT_SLICES);
    assert_eq!((slices.len(), &slices[0]["endpoints"], &slices[0]["ports"]), (1, &json!([]), &json!([])));
    cluster.put(backend("a", "10.0.0.2", true));
    cluster.put(backend("b", "10.0.0.1", true));
    cluster.put(backend("c", "10.0.0.3", false));
    let mut going = backend("d", "10.0.0.4", true);
    going["metadata"]["deletionTimestamp"] = "2026-11-20T00:00:00Z".into();
    cluster.put(going);
    cluster.settle(&all);
    let subsets = cluster.value(&key(id::ENDPOINTS, "web"))["subsets"].clone();
    assert_eq!(subsets.as_array().unwrap().len(), 1);
    assert_eq!(subsets[0]["addresses"][0]["ip"], "10.0.0.1");
    assert_eq!(subsets[0]["addresses"][1]["targetRef"]["name"], "a");
    assert_eq!(subsets[0]["notReadyAddresses"][0]["ip"], "10.0.0.3");
    assert_eq!(subsets[0]["ports"], json!([{ "port": 8080, "protocol": "TCP" }]));
    let slices = cluster.list(id::ENDPOINT_SLICES);
    assert_eq!(slices.len(), 1, "the empty slice is gone");
    assert_eq!(slices[0]["ports"], json!([{ "name": "", "port": 8080, "protocol": "TCP" }]));
    assert_eq!(slices[0]["metadata"]["labels"]["kubernetes.io/service-name"], "web");
    let states: Vec<(Value, Value, Value)> = slices[0]["endpoints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| &one["conditions"])
        .map(|one| (one["ready"].clone(), one["serving"].clone(), one["terminating"].clone()))
        .collect();
    let state = |ready: bool, serving: bool, terminating: bool| (ready.into(), serving.into(), terminating.into());
    assert_eq!(
        states,
        [state(true, true, false), state(true, true, false), state(false, false, false), state(false, true, true)]
    );
    cluster.remove(&web);
    cluster.settle(&all);
    assert_eq!((cluster.names(id::ENDPOINTS), cluster.names(id::ENDPOINT_SLICES)), (vec![], vec![]));
}

#[test]
fn a_slice_holds_a_hundred_and_one_pod_changes_one_slice() {
    let mut cluster = TestCluster::new();
    cluster.put(node("n1", "1", "1Gi", 10));
    cluster.put(service("web", json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }] })));
    for index in 0..250 {
        cluster.put(backend(&format!("p{index:03}"), &format!("10.0.1.{index}"), true));
    }
    cluster.settle(&[&EndpointSlices]);
    let sizes = |cluster: &TestCluster| -> Vec<usize> {
        let mut sizes: Vec<usize> = cluster
            .list(id::ENDPOINT_SLICES)
            .iter()
            .map(|slice| slice["endpoints"].as_array().unwrap().len())
            .collect();
        sizes.sort_unstable();
        sizes
    };
    assert_eq!(sizes(&cluster), [50, 100, 100]);
    cluster.writes.clear();
    cluster.set_ready(&key(id::PODS, "p007"), false);
    cluster.edit(&key(id::PODS, "p007"), |pod| pod["status"]["podIP"] = "10.0.1.7".into());
    cluster.settle(&[&EndpointSlices]);
    assert_eq!(cluster.writes.len(), 1, "{:?}", cluster.writes);
}

#[test]
fn endpoints_hold_a_thousand_addresses_ready_ones_first_and_say_where_there_are_more() {
    let mut cluster = TestCluster::new();
    cluster.put(node("n1", "1", "1Gi", 10));
    cluster.put(service("web", json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }] })));
    for index in 0..1001 {
        cluster.put(backend(&format!("p{index}"), &format!("10.0.{}.{}", index / 250, index % 250 + 1), index >= 5));
    }
    for (gone, says) in [("none", json!("truncated")), ("p4", Value::Null)] {
        cluster.remove(&key(id::PODS, gone));
        cluster.settle(&[&EndpointsOfServices]);
        let endpoints = cluster.value(&key(id::ENDPOINTS, "web"));
        let count = |list: &str| endpoints["subsets"][0][list].as_array().unwrap().len();
        assert_eq!((count("addresses"), count("notReadyAddresses")), (996, 4));
        assert_eq!(endpoints["metadata"]["annotations"]["endpoints.kubernetes.io/over-capacity"], says);
    }
}

#[test]
fn a_name_elsewhere_has_no_endpoints_whatever_it_selects() {
    let mut cluster = TestCluster::new();
    cluster.put(node("n1", "1", "1Gi", 10));
    cluster.put(service("web", json!({ "type": "ExternalName", "externalName": "a.b", "selector": { "app": "web" } })));
    cluster.put(backend("a", "10.0.0.2", true));
    cluster.settle(&[&EndpointsOfServices, &EndpointSlices]);
    assert_eq!(cluster.writes, Vec::<String>::new());
}

#[test]
fn the_api_is_a_service_with_endpoints() {
    let mut cluster = TestCluster::new();
    let api = KubernetesService::new("192.0.2.1".parse().unwrap(), 6443, None);
    cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "default" } }));
    cluster.settle(&[&api]);
    assert_eq!(cluster.value(&key(id::SERVICES, "kubernetes"))["spec"]["ports"][0]["targetPort"], 6443);
    let subsets = cluster.value(&key(id::ENDPOINTS, "kubernetes"))["subsets"].clone();
    assert_eq!(subsets[0]["addresses"][0]["ip"], "192.0.2.1");
}

#[test]
fn a_node_that_is_not_ready_is_tainted_and_loses_its_pods_when_their_patience_ends() {
    let mut cluster = TestCluster::new();
    let home = cluster.put(node("n1", "1", "1Gi", 10));
    for (name, tolerations) in [
        ("brief", json!([{ "key": "node.kubernetes.io/not-ready", "operator": "Exists", "tolerationSeconds": 300 }])),
        ("loyal", json!([{ "operator": "Exists" }])),
        ("none", json!([])),
    ] {
        let mut body = backend(name, "10.0.0.1", true);
        body["spec"]["tolerations"] = tolerations;
        cluster.put(body);
    }
    cluster.settle(&[&Nodes, &TaintEviction]);
    assert_eq!(cluster.value(&home)["spec"], Value::Null, "a healthy node is left alone");
    cluster.edit(&home, |node| node["status"]["conditions"][0]["status"] = "False".into());
    let going = |cluster: &TestCluster| -> Vec<String> {
        let pods = cluster.list(id::PODS);
        let going = pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_string());
        going.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    };
    cluster.settle(&[&Nodes, &TaintEviction]);
    let effects: Vec<Value> =
        cluster.value(&home)["spec"]["taints"].as_array().unwrap().iter().map(|one| one["effect"].clone()).collect();
    assert_eq!(effects, ["NoSchedule", "NoExecute"]);
    assert_eq!(going(&cluster), ["none"]);
    cluster.pass(299);
    cluster.settle(&[&Nodes, &TaintEviction]);
    assert_eq!(going(&cluster), ["none"]);
    cluster.pass(1);
    cluster.settle(&[&Nodes, &TaintEviction]);
    assert_eq!(going(&cluster), ["brief", "none"]);
    let condition = &cluster.value(&key(id::PODS, "brief"))["status"]["conditions"][1];
    let said = ["type", "status", "reason", "message"].map(|field| condition[field].as_str().unwrap());
    let why = "Taint manager: deleting due to NoExecute taint";
    assert_eq!(said, ["DisruptionTarget", "True", "DeletionByTaintManager", why]);
    assert!(cluster.events.contains(&"TaintManagerEviction: Marking for deletion Pod default/brief".to_owned()));
    cluster.edit(&home, |node| node["status"]["conditions"][0]["status"] = "True".into());
    cluster.settle(&[&Nodes, &TaintEviction]);
    assert_eq!(cluster.value(&home)["spec"]["taints"], json!([]));
}

/// Pods that are being deleted, after a taint of `age` seconds (`None`: it does not say) and `passed` more.
fn evicted(age: Option<u64>, tolerations: &Value, passed: u64) -> bool {
    let mut cluster = TestCluster::new();
    let since =
        age.map(|age| shoal_model::Timestamp(cluster.now.0 - i64::try_from(age).unwrap() * 1_000_000).rfc3339());
    let mut home = node("n1", "1", "1Gi", 10);
    home["spec"] = json!({ "taints": [{ "key": "k", "value": "v", "effect": "NoExecute", "timeAdded": since }] });
    cluster.put(home);
    let mut body = backend("a", "10.0.0.1", true);
    body["spec"]["tolerations"] = tolerations.clone();
    let pod = cluster.put(body);
    cluster.settle(&[&TaintEviction]);
    cluster.pass(passed);
    cluster.settle(&[&TaintEviction]);
    cluster.value(&pod)["metadata"]["deletionTimestamp"].is_string()
}

#[test]
fn a_pod_has_its_whole_time_whenever_it_comes_and_whatever_the_taint_says() {
    let brief = json!([{ "key": "k", "operator": "Exists", "tolerationSeconds": 8 }]);
    for age in [None, Some(0), Some(3600)] {
        assert_eq!((evicted(age, &brief, 7), evicted(age, &brief, 8)), (false, true), "{age:?}");
    }
    let first = json!([{ "operator": "Exists" }, { "key": "k", "operator": "Exists", "tolerationSeconds": 8 }]);
    assert!(!evicted(Some(0), &first, 3600), "the first toleration that fits decides");
    assert!(evicted(Some(0), &json!([]), 0));
}

#[test]
fn an_event_from_the_future_is_not_kept_until_then() {
    let mut cluster = TestCluster::new();
    cluster.put(json!({
        "apiVersion": "v1", "kind": "Event", "metadata": { "name": "e", "namespace": "default" },
        "involvedObject": {}, "lastTimestamp": "2999-01-01T00:00:00Z", "eventTime": "2999-01-01T00:00:00.000000Z",
    }));
    cluster.settle(&[&EventTtl]);
    cluster.pass(3630);
    cluster.settle(&[&EventTtl]);
    assert_eq!(cluster.names(id::EVENTS), Vec::<String>::new());
}

#[test]
fn pods_without_a_node_are_cleared_away_after_a_while() {
    let mut cluster = TestCluster::new();
    let home = cluster.put(node("n1", "1", "1Gi", 10));
    cluster.put(backend("lost", "10.0.0.1", true));
    let mut early = pod("early", json!({}));
    early["metadata"]["deletionTimestamp"] = "2026-11-20T00:00:00Z".into();
    cluster.put(early);
    cluster.settle(&[&PodGc]);
    assert_eq!(cluster.names(id::PODS), ["lost"]);
    cluster.remove(&home);
    cluster.settle(&[&PodGc]);
    cluster.pass(39);
    cluster.settle(&[&PodGc]);
    assert_eq!(cluster.names(id::PODS), ["lost"]);
    cluster.pass(1);
    cluster.settle(&[&PodGc]);
    assert_eq!(cluster.names(id::PODS), Vec::<String>::new());
}

#[test]
fn events_are_deleted_an_hour_after_they_were_last_seen() {
    let mut cluster = TestCluster::new();
    let event = |name: &str, last: &str| {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": name, "namespace": "default" },
            "involvedObject": {}, "lastTimestamp": last,
        })
    };
    cluster.put(event("old", "2026-11-19T23:30:00Z"));
    let seen = cluster.now.rfc3339();
    cluster.put(event("new", &seen));
    cluster.settle(&[&EventTtl]);
    for (wait, left) in [(3599, 1), (1, 0)] {
        cluster.pass(wait);
        cluster.settle(&[&EventTtl]);
        // The last of them may wait for its group.
        assert!(cluster.names(id::EVENTS).len() >= left);
    }
    cluster.pass(30);
    cluster.settle(&[&EventTtl]);
    assert_eq!(cluster.names(id::EVENTS), Vec::<String>::new());
}

#[test]
fn deleting_twice_is_not_asked_for() {
    let mut cluster = TestCluster::new();
    let set = cluster.put(set(1));
    cluster.settle(&[&REPLICA_SETS]);
    let pod = key(id::PODS, &cluster.names(id::PODS)[0]);
    cluster.edit(&pod, |pod| pod["spec"]["nodeName"] = "n1".into());
    cluster.remove(&set);
    cluster.writes.clear();
    cluster.settle(&[&GarbageCollector, &REPLICA_SETS]);
    cluster.apply(Command::Patch {
        key: pod.clone(),
        subresource: Some("status"),
        body: json!({ "status": { "phase": "Running" } }),
    });
    cluster.settle(&[&GarbageCollector, &REPLICA_SETS]);
    assert_eq!(cluster.writes.iter().filter(|write| write.starts_with("delete")).count(), 1);
}

#[test]
fn the_classes_of_the_system_are_there_and_come_back() {
    let mut cluster = TestCluster::new();
    cluster.settle(&[&PRIORITY_CLASSES]);
    let key = ObjectKey::new(id::PRIORITY_CLASSES, "", "system-node-critical");
    assert_eq!(cluster.value(&key)["value"], 2_000_001_000);
    cluster.remove(&key);
    cluster.settle(&[&PRIORITY_CLASSES]);
    assert_eq!((cluster.value(&key)["value"].as_i64(), cluster.writes.len()), (Some(2_000_001_000), 3));
}

#[test]
fn the_roles_of_every_cluster_are_there_and_what_is_made_of_others_has_their_rules() {
    let mut cluster = TestCluster::new();
    let all: [&dyn Controller; 2] = [&DEFAULT_ROLES, &AggregatedRoles];
    cluster.settle(&all);
    let role = |name: &str| ObjectKey::new(id::CLUSTER_ROLES, "", name);
    let rules = |cluster: &TestCluster, name: &str| cluster.value(&role(name))["rules"].as_array().unwrap().len();
    let (view, edit, admin) = (rules(&cluster, "view"), rules(&cluster, "edit"), rules(&cluster, "admin"));
    assert!(0 < view && view < edit && edit < admin, "{view} {edit} {admin}");
    let mut own = cluster.value(&role("system:aggregate-to-view"));
    own["metadata"] = json!({ "name": "mine", "labels": { "rbac.authorization.k8s.io/aggregate-to-view": "true" } });
    own["rules"] = json!([{ "verbs": ["get"], "apiGroups": ["example.com"], "resources": ["widgets"] }]);
    cluster.put(own);
    cluster.remove(&role("cluster-admin"));
    cluster.settle(&all);
    assert_eq!((rules(&cluster, "view"), rules(&cluster, "admin")), (view + 1, admin + 1));
    assert_eq!(rules(&cluster, "cluster-admin"), 2);
}

#[test]
fn what_a_quota_does_not_know_yet_is_counted() {
    let mut cluster = TestCluster::new();
    let asking = |name: &str, cpu: &str| {
        let mut body = pod(name, json!({}));
        body["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": cpu } });
        body
    };
    cluster.put(asking("a", "500m"));
    let mut ended = asking("b", "4");
    ended["status"] = json!({ "phase": "Failed" });
    cluster.put(ended);
    let hard = json!({ "pods": "10", "count/pods": "10", "requests.cpu": "2", "secrets": "1" });
    let quota = cluster.put(json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "q", "namespace": "default" },
        "spec": { "hard": hard },
    }));
    cluster.settle(&[&ResourceQuotas]);
    let used = json!({ "pods": "1", "count/pods": "2", "requests.cpu": "500m", "secrets": "0" });
    assert_eq!(cluster.value(&quota)["status"], json!({ "hard": hard, "used": used }));
    // What is written from now on counts itself.
    cluster.put(asking("c", "1"));
    cluster.settle(&[&ResourceQuotas]);
    assert_eq!(cluster.value(&quota)["status"]["used"], used);
    cluster.edit(&quota, |quota| quota["spec"]["hard"] = json!({ "requests.cpu": "1" }));
    cluster.settle(&[&ResourceQuotas]);
    let status = json!({ "hard": { "requests.cpu": "1" }, "used": { "requests.cpu": "1500m" } });
    assert_eq!(cluster.value(&quota)["status"], status);
    assert_eq!(cluster.writes.len(), 2, "{:?}", cluster.writes);
}
