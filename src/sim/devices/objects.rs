//! The nodes, devices, classes and claims of the scenario. Any two different claims fit on an empty node.

use serde_json::{Value, json};

pub(super) const NODES: [&str; 3] = ["n0", "n1", "n2"];
/// Their names are those of the ResourceClaimTemplates.
pub(super) const TEMPLATES: [&str; 6] = ["one", "pair", "fast", "link", "bandwidth", "partition"];
/// ResourceClaims that pods share.
pub(super) const SHARED_CLAIMS: [&str; 2] = ["shared-0", "shared-1"];
/// The class `gpu` backs it.
pub(super) const EXTENDED_RESOURCE: &str = "gpu.sim/device";
/// The capacity of the one device that claims can share.
pub(super) const BANDWIDTH: i64 = 10;
/// The devices of the pool `card`, with their use of its counter.
pub(super) const PARTITIONS: [(&str, i64); 3] = [("whole", 4), ("half-0", 2), ("half-1", 2)];
pub(super) const CARD_MEMORY: i64 = 4;

pub(super) const RESOURCE_API: &str = "/apis/resource.k8s.io/v1";
pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";

/// Each object with the path of its collection.
pub(super) fn all() -> Vec<(String, Value)> {
    let mut all = Vec::from(NODES.map(|name| ("/api/v1/nodes".to_owned(), node(name))));
    let mut add = |collection: &str, name: &str, spec: Value| {
        all.push((format!("{RESOURCE_API}/{collection}"), json!({ "metadata": { "name": name }, "spec": spec })));
    };
    for name in ["gpu", "link", "nic", "card"] {
        let selectors = selectors(&format!("device.driver == '{name}.sim'"));
        let extended = (name == "gpu").then_some(EXTENDED_RESOURCE);
        add("deviceclasses", name, json!({ "selectors": selectors, "extendedResourceName": extended }));
    }
    for (name, spec) in slices() {
        add("resourceslices", name, spec);
    }
    for name in TEMPLATES {
        add("namespaces/default/resourceclaimtemplates", name, json!({ "spec": claim(name) }));
    }
    for name in SHARED_CLAIMS {
        add("namespaces/default/resourceclaims", name, claim("one"));
    }
    all
}

/// A pod with these templates, shared claims and extended resources.
pub(super) fn pod(name: &str, needs: &[&str]) -> Value {
    let entries = needs.iter().filter(|need| **need != EXTENDED_RESOURCE).map(|need| {
        let source = if TEMPLATES.contains(need) { "resourceClaimTemplateName" } else { "resourceClaimName" };
        json!({ "name": need, source: need })
    });
    let limits = needs.contains(&EXTENDED_RESOURCE).then(|| json!({ EXTENDED_RESOURCE: "1" }));
    json!({
        "metadata": { "name": name },
        "spec": {
            "containers": [{ "name": "main", "image": "sim.local/app:1", "resources": { "limits": limits } }],
            "resourceClaims": entries.collect::<Vec<_>>(),
            "nodeSelector": { "devices": "yes" },
            "tolerations": [{ "operator": "Exists" }],
        },
    })
}

fn node(name: &str) -> Value {
    json!({
        "metadata": { "name": name, "labels": { "devices": "yes" } },
        "status": {
            "allocatable": { "cpu": "8", "memory": "8Gi", "pods": "100" },
            "conditions": [{ "type": "Ready", "status": "True" }],
        },
    })
}

/// The pool of a node's GPUs has the node's name. All nodes can access the other pools.
fn slices() -> Vec<(&'static str, Value)> {
    let pool = |name: &str, slices: u32| json!({ "name": name, "generation": 1, "resourceSliceCount": slices });
    let gpus =
        [0, 1, 2].map(|nth| json!({ "name": format!("gpu-{nth}"), "attributes": { "fast": { "bool": nth == 0 } } }));
    let local = |node| json!({ "driver": "gpu.sim", "nodeName": node, "pool": pool(node, 1), "devices": gpus });
    let shared = |name: &str, slices, field: &str, items: Value| {
        let driver = format!("{name}.sim");
        json!({ "driver": driver, "allNodes": true, "pool": pool(name, slices), field: items })
    };
    let memory = |amount: i64| json!({ "memory": { "value": amount.to_string() } });
    let partitions = PARTITIONS.map(|(name, amount)| {
        let consumes = json!([{ "counterSet": "card", "counters": memory(amount) }]);
        json!({ "name": name, "attributes": { "size": { "int": amount } }, "consumesCounters": consumes })
    });
    let capacity = json!({ "bandwidth": { "value": BANDWIDTH.to_string() } });
    let nic = json!({ "name": "nic", "allowMultipleAllocations": true, "capacity": capacity });
    let counters = json!([{ "name": "card", "counters": memory(CARD_MEMORY) }]);
    let mut all = Vec::from(NODES.map(|node| (node, local(node))));
    all.extend([
        ("link", shared("link", 1, "devices", json!([{ "name": "link-0" }, { "name": "link-1" }]))),
        ("nic", shared("nic", 1, "devices", json!([nic]))),
        ("card", shared("card", 2, "devices", json!(partitions))),
        ("card-counters", shared("card", 2, "sharedCounters", counters)),
    ]);
    all
}

fn claim(template: &str) -> Value {
    let sized = |name: &str, size: i64| {
        let selectors = selectors(&format!("device.attributes['card.sim'].size == {size}"));
        json!({ "name": name, "deviceClassName": "card", "selectors": selectors })
    };
    let (field, request) = match template {
        "partition" => ("firstAvailable", json!([sized("whole", 4), sized("half", 2)])),
        "pair" => ("exactly", json!({ "deviceClassName": "gpu", "count": 2 })),
        "link" => ("exactly", json!({ "deviceClassName": "link" })),
        "bandwidth" => {
            ("exactly", json!({ "deviceClassName": "nic", "capacity": { "requests": { "bandwidth": "4" } } }))
        }
        "fast" => {
            let selectors = selectors("device.attributes['gpu.sim'].fast");
            ("exactly", json!({ "deviceClassName": "gpu", "selectors": selectors }))
        }
        _ => ("exactly", json!({ "deviceClassName": "gpu" })),
    };
    json!({ "devices": { "requests": [{ "name": "device", field: request }] } })
}

fn selectors(expression: &str) -> Value {
    json!([{ "cel": { "expression": expression } }])
}
