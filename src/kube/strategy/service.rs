//! What an update of a service means beyond what it says: addresses and ports that were allocated stay, and fields that only
//! its old type had go.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::pairing::ItemIndex;
use crate::json;

/// Fields of a spec that not every service has, and which have them.
const OF_SOME: [(&str, fn(&Value) -> bool); 7] = [
    ("clusterIP", has_address),
    ("clusterIPs", has_address),
    ("ipFamilies", has_address),
    ("ipFamilyPolicy", has_address),
    ("allocateLoadBalancerNodePorts", is_balancer),
    ("loadBalancerClass", is_balancer),
    ("externalTrafficPolicy", is_external),
];

/// Makes `new` the next version of `old`. What a client itself changed stays, for validation to judge.
pub(crate) fn prepare_update(old: &Value, new: &mut Value) {
    if has_address(old) && has_address(new) {
        keep_address(old, new);
    }
    if uses_node_ports(old) && uses_node_ports(new) {
        keep_node_ports(old, new);
    }
    drop_unused(old, new);
}

fn keep_address(old: &Value, new: &mut Value) {
    let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) else { return };
    // One address is said twice, and whoever knows only the older field changes that.
    let before = json::at(old, "/spec");
    let address = spec.get("clusterIP").filter(|address| before.get("clusterIP") != Some(address));
    if let Some(address) = address.filter(|address| address.as_str().is_some_and(|text| !text.is_empty())).cloned()
        && spec.get("clusterIPs") == before.get("clusterIPs")
    {
        spec.insert("clusterIPs".into(), json!([address]));
    }
    let unset = |value: Option<&Value>| value.and_then(Value::as_str).is_none_or(str::is_empty);
    let no_address = unset(spec.get("clusterIP"))
        && (spec.get("clusterIPs").and_then(Value::as_array).is_none_or(Vec::is_empty)
            || spec.get("clusterIPs") == before.get("clusterIPs"));
    let missing = |field: &str| match field {
        "clusterIP" | "clusterIPs" => no_address,
        _ => spec.get(field).is_none_or(Value::is_null),
    };
    let fields = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"].into_iter().filter(|field| missing(field));
    let kept: Vec<_> = fields.filter_map(|field| Some((field, json::at(old, "/spec").get(field)?))).collect();
    spec.extend(kept.into_iter().map(|(field, value)| (field.to_owned(), value.clone())));
}

/// A port keeps its port of the nodes as long as it keeps its number or its name.
fn keep_node_ports(old: &Value, new: &mut Value) {
    let before = json::list(old, "/spec/ports");
    let Some(ports) = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return };
    let mut taken: HashSet<(Value, String)> = ports.iter().filter_map(of_node).collect();
    for fields in [["port", "protocol"], ["name", "protocol"]] {
        let before = ItemIndex::new(before, fields);
        for port in ports.iter_mut().filter(|port| json::number(port, "/nodePort") == 0) {
            let Some(kept) = before.find(port).and_then(of_node).filter(|kept| !taken.contains(kept)) else {
                continue;
            };
            json::set(port, "nodePort", kept.0.clone());
            taken.insert(kept);
        }
    }
}

/// A port's port of the nodes, with its protocol.
fn of_node(port: &Value) -> Option<(Value, String)> {
    let number = port.get("nodePort").filter(|number| **number != 0 && !number.is_null())?;
    Some((number.clone(), json::text(port, "/protocol").to_owned()))
}

fn drop_unused(old: &Value, new: &mut Value) {
    for (field, has) in OF_SOME {
        let changed = json::at(old, "/spec").get(field) != json::at(new, "/spec").get(field);
        if has(old)
            && !has(new)
            && !changed
            && let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut)
        {
            spec.remove(field);
        }
    }
    if uses_node_ports(old) && !uses_node_ports(new) {
        let before: HashSet<_> = json::list(old, "/spec/ports").iter().filter_map(of_node).collect();
        let ports = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten();
        for port in ports.filter(|port| of_node(port).is_none_or(|one| before.contains(&one))) {
            if let Some(port) = port.as_object_mut() {
                port.remove("nodePort");
            }
        }
    }
    if !is_balancer(new)
        && let Some(status) = new.get_mut("status")
    {
        json::set(status, "loadBalancer", json!({}));
    }
}

fn has_address(service: &Value) -> bool {
    json::text(service, "/spec/type") != "ExternalName"
}

fn is_balancer(service: &Value) -> bool {
    json::text(service, "/spec/type") == "LoadBalancer"
}

fn is_external(service: &Value) -> bool {
    uses_node_ports(service) || has_address(service) && !json::list(service, "/spec/externalIPs").is_empty()
}

fn uses_node_ports(service: &Value) -> bool {
    matches!(json::text(service, "/spec/type"), "NodePort" | "LoadBalancer")
}
