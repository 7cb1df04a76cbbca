//! The writes of claims over several rounds: reservations, waiting, release and extended resources.

use shoal_plan::Controller as _;
use shoal_plan::pending_allocations::{PendingAllocation, PendingAllocations};

use super::*;

fn node_of(cluster: &TestCluster, pod: &ObjectKey) -> String {
    text(&cluster.value(pod), "/spec/nodeName").to_owned()
}

#[test]
fn one_round_allocates_each_device_once_and_a_release_wakes_the_rest() {
    let mut cluster = cluster(&["a", "b"]);
    for node in ["a", "b"] {
        cluster.put(slice(node, &plain(2), &json!({})));
    }
    let names = ["p0", "p1", "p2", "p3"];
    for name in names {
        add(&mut cluster, name, &one(&json!({})));
    }
    let last = add(&mut cluster, "p4", &one(&json!({})));
    cluster.settle(&[&Scheduler]);
    let mut outcomes = names.map(|name| outcome(&cluster, name));
    let freed = outcomes[0].clone();
    outcomes.sort();
    assert_eq!(outcomes, ["a: r=d0", "a: r=d1", "b: r=d0", "b: r=d1"]);
    let message = "0/2 nodes are available: 2 cannot allocate all claims. still not schedulable, preemption: 0/2 nodes \
                   are available: 2 Preemption is not helpful for scheduling.";
    assert_eq!(text(&cluster.value(&last), "/status/conditions/0/message"), message);
    cluster.edit(&claims::key("default", "p0"), |claim| claim["status"] = json!({}));
    cluster.settle(&[&Scheduler]);
    assert_eq!(outcome(&cluster, "p4"), freed);
}

#[test]
fn pods_wait_for_a_shared_claim_and_follow_it_to_its_node() {
    let mut cluster = cluster(&["a", "b", "c"]);
    for node in ["a", "b", "c"] {
        cluster.put(slice(node, &plain(1), &json!({})));
    }
    let mut pods = Vec::from(["p", "q", "s"].map(|name| cluster.put(claiming(name, &["shared"]))));
    cluster.settle(&[&Scheduler]);
    assert_eq!(outcome(&cluster, "p"), "3 resourceclaim.resource.k8s.io \"shared\" not found (nodes: a, b, c)");
    cluster.put(object("ResourceClaim", "shared", json!({ "devices": one(&json!({})) })));
    cluster.settle(&[&Scheduler]);
    pods.push(cluster.put(claiming("t", &["shared"])));
    cluster.settle(&[&Scheduler]);
    let claim = claim(&cluster, "shared");
    let pool = text(&claim, "/status/allocation/devices/results/0/pool");
    assert_eq!(pods.iter().map(|pod| node_of(&cluster, pod)).collect::<Vec<_>>(), [pool; 4]);
    let consumers: Vec<_> = list(&claim, "/status/reservedFor").iter().map(|one| text(one, "/name")).collect();
    assert_eq!(consumers, ["p", "q", "s", "t"]);
}

#[test]
fn allocation_in_flight_holds_its_device_until_the_claim_changes() {
    let mut cluster = cluster(&["a"]);
    cluster.put(slice("a", &plain(2), &json!({})));
    let slow = add(&mut cluster, "slow", &one(&json!({})));
    Scheduler.prepare(&mut cluster.snapshot);
    let plan = Scheduler.reconcile(&slow, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    cluster.remove(&slow);
    cluster.snapshot.set_input(PendingAllocations(PendingAllocation::all_of(&plan)));
    assert_eq!(schedule(&mut cluster, "p", &one(&json!({}))), "a: r=d1");
    cluster.edit(&claims::key("default", "slow"), |claim| claim["metadata"]["labels"] = json!({ "changed": "yes" }));
    assert_eq!(schedule(&mut cluster, "q", &one(&json!({}))), "a: r=d0");
}

#[test]
fn undecodable_claim_keeps_the_devices_that_it_names() {
    let mut cluster = cluster(&["a"]);
    cluster.put(slice("a", &plain(2), &json!({})));
    assert_eq!(schedule(&mut cluster, "p", &one(&json!({}))), "a: r=d0");
    let mut damaged = claim(&cluster, "p");
    damaged["spec"] = 7.into();
    cluster.plant(&claims::key("default", "p"), &damaged.to_string());
    assert_eq!(schedule(&mut cluster, "q", &one(&json!({}))), "a: r=d1");
}

#[test]
fn unused_allocation_on_an_unsuitable_node_is_replaced() {
    let mut cluster = cluster(&["a", "b"]);
    cluster.put(slice("a", &plain(1), &json!({})));
    let pod = add(&mut cluster, "p", &one(&json!({})));
    cluster.settle(&[&Scheduler]);
    cluster.remove(&pod);
    cluster.put(slice("b", &plain(1), &json!({})));
    let mut on_b = claiming("p", &["p"]);
    on_b["spec"]["nodeSelector"] = json!({ "kubernetes.io/hostname": "b" });
    cluster.put(on_b);
    cluster.settle(&[&Scheduler]);
    // The claim is still reserved for the first pod.
    assert!(outcome(&cluster, "p").ends_with("1 resourceclaim not available on the node (nodes: b)"));
    cluster.edit(&claims::key("default", "p"), |claim| claim["status"]["reservedFor"] = json!([]));
    cluster.settle(&[&Scheduler]);
    assert_eq!(outcome(&cluster, "p"), "b: r=d0");
    assert_eq!(text(&claim(&cluster, "p"), "/status/allocation/devices/results/0/pool"), "b");
}

#[test]
fn binding_conditions_delay_the_binding_until_they_succeed_fail_or_time_out() {
    let device = json!({ "name": "d0", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Failed"] });
    let mut cluster = cluster(&["a"]);
    cluster.put(slice("a", &json!([device]), &json!({})));
    let pod = add(&mut cluster, "p", &one(&json!({})));
    let report = |cluster: &mut TestCluster, name: &str| {
        let condition = json!({
            "type": name, "status": "True", "reason": "Done", "message": "", "lastTransitionTime": cluster.now.rfc3339(),
        });
        let devices = json!([{ "driver": DRIVER, "pool": "a", "device": "d0", "conditions": [condition] }]);
        cluster.edit(&claims::key("default", "p"), |claim| claim["status"]["devices"] = devices);
        cluster.settle(&[&Scheduler]);
    };
    let has_event = |cluster: &TestCluster, part: &str| cluster.events.iter().any(|event| event.contains(part));
    cluster.settle(&[&Scheduler]);
    assert_eq!(text(&cluster.value(&pod), "/status/nominatedNodeName"), "a");
    assert!(has_event(&cluster, "BindingConditionsPending"));
    report(&mut cluster, "Failed");
    assert!(has_event(&cluster, "device binding failed: claim=p, reason=Done"), "{:?}", cluster.events);
    assert_eq!(claim(&cluster, "p")["status"]["devices"], Value::Null);
    cluster.pass(601);
    cluster.settle(&[&Scheduler]);
    assert!(has_event(&cluster, "device binding timeout: claim=p"), "{:?}", cluster.events);
    assert_eq!(node_of(&cluster, &pod), "");
    report(&mut cluster, "Attached");
    assert_eq!(outcome(&cluster, "p"), "a: r=d0");
}

#[test]
fn extended_resource_gets_a_claim_unless_the_node_offers_it() {
    let mut cluster = cluster(&["a"]);
    cluster.put(object("DeviceClass", "gpu", json!({ "extendedResourceName": "example.com/gpu" })));
    cluster.put(slice("a", &plain(3), &json!({})));
    let mut with_plugin = node("b", "8", "8Gi", 100);
    with_plugin["status"]["allocatable"]["example.com/gpu"] = "2".into();
    cluster.put(with_plugin);
    let container = |name: &str, count: &str| {
        let amounts = json!({ "example.com/gpu": count });
        json!({ "name": name, "image": "a", "resources": { "requests": amounts, "limits": amounts } })
    };
    let mut large = pod("large", json!({}));
    large["spec"] = json!({ "initContainers": [container("init", "3")], "containers": [container("main", "2")] });
    let mut small = pod("small", json!({}));
    small["spec"] = json!({ "containers": [container("main", "2")] });
    let pods = [large, small].map(|body| {
        let key = cluster.put(body);
        cluster.settle(&[&Scheduler]);
        key
    });
    assert_eq!(pods.each_ref().map(|pod| node_of(&cluster, pod)), ["a", "b"]);
    let status = &cluster.value(&pods[0])["status"]["extendedResourceClaimStatus"];
    let name = text(status, "/resourceClaimName");
    assert_eq!(cluster.names(id::RESOURCE_CLAIMS), [name]);
    let expected = "container-0-request-0=d0 container-1-request-0=d1 container-1-request-0=d2";
    assert_eq!(allocated(&cluster, name), expected);
    let mappings = list(status, "/requestMappings").iter();
    let mappings: Vec<_> = mappings.map(|one| [text(one, "/containerName"), text(one, "/requestName")]).collect();
    let shared = "container-1-request-0";
    assert_eq!(mappings, [["main", shared], ["init", shared], ["init", "container-0-request-0"]]);
}
