//! Which devices a claim gets, and the reasons if it gets none.

use super::*;

fn with_devices(devices: &Value) -> TestCluster {
    let mut cluster = cluster(&["a"]);
    cluster.put(slice("a", devices, &json!({})));
    cluster
}

#[test]
fn requests_select_devices_in_order() {
    let device = |name: &str, numa: i64, memory: &str| json!({ "name": name, "attributes": { "numa": { "int": numa } }, "capacity": { "memory": { "value": memory } } });
    let devices = json!([device("d0", 0, "16Gi"), device("d1", 1, "80Gi"), device("d2", 1, "16Gi")]);
    let large = cel("device.capacity['gpu.example.com'].memory.isGreaterThan(quantity('40Gi'))");
    let pair = |constraint: &str| json!({ "requests": [request("r", &json!({ "count": 2 }))], "constraints": [{ constraint: "gpu.example.com/numa" }] });
    let sub = |name: &str, count: u32| json!({ "name": name, "deviceClassName": "gpu", "count": count });
    let competing = [request("x", &json!({ "count": 2 })), request("y", &json!({ "selectors": large }))];
    for (spec, expected) in [
        (one(&json!({})), "a: r=d0".to_owned()),
        (json!({}), "a: ".into()),
        (one(&json!({ "selectors": large })), "a: r=d1".into()),
        (one(&json!({ "capacity": { "requests": { "memory": "20Gi" } } })), "a: r=d1".into()),
        (one(&json!({ "allocationMode": "All" })), "a: r=d0 r=d1 r=d2".into()),
        (pair("matchAttribute"), "a: r=d1 r=d2".into()),
        (pair("distinctAttribute"), "a: r=d0 r=d1".into()),
        (json!({ "requests": competing }), "a: x=d0 x=d2 y=d1".into()),
        (
            json!({ "requests": [{ "name": "r", "firstAvailable": [sub("four", 4), sub("two", 2)] }] }),
            "a: r/two=d0 r/two=d1".into(),
        ),
        (
            one(&json!({ "count": 2, "selectors": large })),
            no_devices("p", "needs 2 of the node's 3 device(s): 2 not matching, 1 available"),
        ),
        (
            one(&json!({ "allocationMode": "All", "selectors": cel("false") })),
            no_devices("p", "needs all matching (1 to 32) of the node's 3 device(s): 3 not matching"),
        ),
        (
            one(&json!({ "deviceClassName": "other" })),
            "1 request r: device class other does not exist (nodes: a)".into(),
        ),
    ] {
        assert_eq!(schedule(&mut with_devices(&devices), "p", &spec), expected, "{spec}");
    }
}

#[test]
fn admin_access_neither_needs_nor_takes_a_free_device() {
    let mut cluster = with_devices(&plain(1));
    let admin = one(&json!({ "adminAccess": true }));
    assert_eq!(schedule(&mut cluster, "before", &admin), "a: r=d0");
    assert_eq!(schedule(&mut cluster, "user", &one(&json!({}))), "a: r=d0");
    assert_eq!(schedule(&mut cluster, "after", &admin), "a: r=d0");
    let expected = no_devices("late", "needs 1 of the node's 1 device(s): 1 in use");
    assert_eq!(schedule(&mut cluster, "late", &one(&json!({}))), expected);
}

#[test]
fn taints_of_slices_and_rules_need_a_toleration() {
    let taint = |effect: &str| json!({ "key": "repair", "effect": effect });
    let mut cluster = with_devices(&json!([
        { "name": "d0", "taints": [taint("NoSchedule")] }, { "name": "d1" }, { "name": "d2", "taints": [taint("None")] },
    ]));
    let spec = json!({ "deviceSelector": { "device": "d1" }, "taint": taint("NoExecute") });
    let rule = cluster.put(object("DeviceTaintRule", "rule", spec));
    assert_eq!(schedule(&mut cluster, "p", &one(&json!({}))), "a: r=d2");
    let expected = no_devices("q", "needs 1 of the node's 3 device(s): 1 in use, 2 with an untolerated taint");
    assert_eq!(schedule(&mut cluster, "q", &one(&json!({}))), expected);
    let tolerant = one(&json!({ "tolerations": [{ "key": "repair", "operator": "Exists" }] }));
    assert_eq!(schedule(&mut cluster, "tolerant", &tolerant), "a: r=d0");
    cluster.remove(&rule);
    cluster.settle(&[&Scheduler]);
    assert_eq!(outcome(&cluster, "q"), "a: r=d1");
}

#[test]
fn shared_device_rounds_requests_up_until_its_capacity_is_used() {
    let policy = json!({ "default": "1G", "validRange": { "min": "1G", "step": "2G" } });
    let capacity = json!({ "bandwidth": { "value": "9G", "requestPolicy": policy } });
    let mut cluster = with_devices(&json!([{ "name": "d0", "allowMultipleAllocations": true, "capacity": capacity }]));
    let needing = |amount: &str| one(&json!({ "capacity": { "requests": { "bandwidth": amount } } }));
    for (name, spec, consumed) in [("p", needing("4G"), "5G"), ("q", one(&json!({})), "1G"), ("s", needing("3G"), "3G")]
    {
        assert_eq!(schedule(&mut cluster, name, &spec), "a: r=d0");
        let result = &claim(&cluster, name)["status"]["allocation"]["devices"]["results"][0];
        assert_eq!(result["consumedCapacity"], json!({ "bandwidth": consumed }));
        assert_eq!(text(result, "/shareID").len(), 36);
    }
    let expected = no_devices("t", "needs 1 of the node's 1 device(s): 1 with too little free capacity");
    assert_eq!(schedule(&mut cluster, "t", &needing("1")), expected);
}

#[test]
fn pool_is_used_only_if_its_newest_generation_is_complete_and_valid() {
    let part = |name: &str, generation: u32, device: &str| {
        let pool = json!({ "pool": { "generation": generation, "resourceSliceCount": 2 } });
        let mut body = slice("a", &json!([{ "name": device }]), &pool);
        body["metadata"]["name"] = name.into();
        body
    };
    let mut cluster = cluster(&["a"]);
    cluster.put(part("first", 1, "old"));
    cluster.put(part("second", 2, "d0"));
    let incomplete = "1 cannot allocate all claims: claim default/p, request r: the node has no devices; \
                      1 incomplete resource pool(s) ignored (nodes: a)";
    assert_eq!(schedule(&mut cluster, "p", &one(&json!({}))), incomplete);
    for (device, expected) in [("d0", "1 invalid resource pools were encountered (nodes: a)"), ("d1", "a: r=d0")] {
        cluster.put(part("third", 2, device));
        cluster.settle(&[&Scheduler]);
        assert_eq!(outcome(&cluster, "p"), expected);
    }
}

#[test]
fn allocation_has_the_configuration_and_the_nodes_of_its_devices() {
    let opaque = |source: &str| json!({ "driver": DRIVER, "parameters": { "from": source } });
    let term = |term: Value| json!({ "nodeSelectorTerms": [term] });
    let by_name = term(json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["a"] }] }));
    let by_label = term(json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "Exists" }] }));
    for (access, selector) in [
        (json!({}), by_name),
        (json!({ "nodeName": null, "nodeSelector": by_label }), by_label.clone()),
        (json!({ "nodeName": null, "allNodes": true }), Value::Null),
    ] {
        let mut cluster = cluster(&["a"]);
        cluster.put(object("DeviceClass", "gpu", json!({ "config": [{ "opaque": opaque("class") }] })));
        cluster.put(slice("a", &plain(2), &access));
        let requests = [request("x", &json!({})), request("y", &json!({}))];
        let spec = json!({ "requests": requests, "config": [{ "requests": ["y"], "opaque": opaque("claim") }] });
        assert_eq!(schedule(&mut cluster, "p", &spec), "a: x=d0 y=d1");
        let allocation = &claim(&cluster, "p")["status"]["allocation"];
        assert_eq!(allocation["nodeSelector"], selector);
        let config = json!([
            { "source": "FromClass", "opaque": opaque("class") },
            { "source": "FromClaim", "requests": ["y"], "opaque": opaque("claim") },
        ]);
        assert_eq!(allocation["devices"]["config"], config);
    }
}

#[test]
fn node_with_the_preferred_alternative_wins() {
    let mut cluster = cluster(&["a", "b", "c", "d"]);
    for node in ["a", "b", "c", "d"] {
        cluster.put(slice(node, &plain(if node == "c" { 2 } else { 1 }), &json!({})));
    }
    let sub = |name: &str, count: u32| json!({ "name": name, "deviceClassName": "gpu", "count": count });
    let spec = json!({ "requests": [{ "name": "r", "firstAvailable": [sub("two", 2), sub("one", 1)] }] });
    assert_eq!(schedule(&mut cluster, "p", &spec), "c: r/two=d0 r/two=d1");
}

#[test]
fn selector_error_on_one_node_keeps_the_pod_from_all_nodes() {
    let mut cluster = cluster(&["a", "b"]);
    cluster.put(slice("a", &json!([{ "name": "d0", "attributes": { "ecc": { "bool": true } } }]), &json!({})));
    cluster.put(slice("b", &plain(1), &json!({})));
    let key = add(&mut cluster, "p", &one(&json!({ "selectors": cel("device.attributes['gpu.example.com'].ecc") })));
    cluster.settle(&[&Scheduler]);
    let pod = cluster.value(&key);
    assert_eq!(text(&pod, "/status/conditions/0/reason"), "SchedulerError", "{pod}");
    let cause = "claim default/p: selector #0 on device gpu.example.com/b/d0: CEL runtime error: no such key: ecc";
    assert!(text(&pod, "/status/conditions/0/message").contains(cause), "{pod}");
    assert!(outcome(&cluster, "p").contains(cause));
    assert_eq!(schedule(&mut cluster, "other", &one(&json!({}))).get(1..), Some(": r=d0"));
}

/// Any 16 of the devices exceed the counter, and the search cannot know that without trying them.
#[test]
fn hard_search_ends_at_the_work_limit_and_hides_no_other_node() {
    let counters = |value: &str| json!({ "memory": { "value": value } });
    let consumes = json!([{ "counterSet": "card", "counters": counters("1") }]);
    let devices = (0..40).map(|nth| json!({ "name": format!("d{nth}"), "consumesCounters": consumes })).collect();
    let mut cluster = cluster(&["a"]);
    cluster.put(slice("a", &devices, &json!({ "sharedCounters": [{ "name": "card", "counters": counters("15") }] })));
    let expected = "1 reached the work limit trying to allocate devices (nodes: a)";
    assert_eq!(schedule(&mut cluster, "p", &one(&json!({ "count": 16 }))), expected);
    cluster.put(node("b", "8", "8Gi", 100));
    cluster.put(slice("b", &plain(16), &json!({})));
    cluster.settle(&[&Scheduler]);
    assert!(outcome(&cluster, "p").starts_with("b: r=d0 r=d1"));
}

#[test]
fn interchangeable_devices_are_not_permuted() {
    let requests: Vec<_> = (0..21).map(|nth| request(&format!("r{nth}"), &json!({}))).collect();
    let expected = "1 cannot allocate all claims: each request has enough devices, but no choice satisfies all \
                    requests and constraints (nodes: a)";
    assert_eq!(schedule(&mut with_devices(&plain(20)), "p", &json!({ "requests": requests })), expected);
}
