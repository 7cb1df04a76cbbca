//! Defaults of services and of the endpoints behind them.

use serde_json::{Value, json};

use super::{Fields, existing, items, part, put, put_over_zero};

/// Three hours, from the Kubernetes API reference.
const CLIENT_IP_TIMEOUT_SECONDS: i64 = 10_800;

pub(crate) fn service(object: &mut Fields) {
    if let Some(status) = part(object, "status") {
        part(status, "loadBalancer");
    }
    let Some(spec) = part(object, "spec") else { return };
    if spec.get("clusterIP").is_some_and(|address| address == "") {
        spec.remove("clusterIP");
    }
    put_over_zero(spec, "type", "ClusterIP");
    put_over_zero(spec, "sessionAffinity", "None");
    affinity(spec);
    for port in items(spec, "ports") {
        put_over_zero(port, "protocol", "TCP");
        if let Some(number) = port.get("port").cloned() {
            put_over_zero(port, "targetPort", number);
        }
    }
    let kind = spec.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    if kind == "ExternalName" {
        return;
    }
    put(spec, "internalTrafficPolicy", "Cluster");
    let has_own = spec.get("externalIPs").and_then(Value::as_array).is_some_and(|addresses| !addresses.is_empty());
    if has_own || matches!(kind.as_str(), "NodePort" | "LoadBalancer") {
        put_over_zero(spec, "externalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        put(spec, "allocateLoadBalancerNodePorts", true);
    }
    cluster_addresses(spec);
}

fn affinity(spec: &mut Fields) {
    if spec.get("sessionAffinity").is_some_and(|kind| kind == "ClientIP") {
        if let Some(config) = part(spec, "sessionAffinityConfig")
            && let Some(client) = part(config, "clientIP")
        {
            put(client, "timeoutSeconds", CLIENT_IP_TIMEOUT_SECONDS);
        }
    } else {
        spec.remove("sessionAffinityConfig");
    }
}

/// Families and their policy depend on the cluster: they are filled in where addresses are allocated.
fn cluster_addresses(spec: &mut Fields) {
    let address = spec.get("clusterIP").and_then(Value::as_str).unwrap_or_default().to_owned();
    if !address.is_empty() {
        put(spec, "clusterIPs", json!([address]));
    }
}

pub(crate) fn endpoints(object: &mut Fields) {
    for subset in items(object, "subsets") {
        items(subset, "ports").for_each(|port| put_over_zero(port, "protocol", "TCP"));
    }
}

pub(crate) fn endpoint_slice(object: &mut Fields) {
    items(object, "endpoints").for_each(|endpoint| drop(endpoint.remove("deprecatedTopology")));
    for port in items(object, "ports") {
        put(port, "name", "");
        put(port, "protocol", "TCP");
    }
}

/// How packets come from a load balancer, for each of its addresses.
pub fn addresses(service: &mut Fields) {
    let balancer = existing(service, "status").and_then(|status| existing(status, "loadBalancer"));
    let points = balancer.into_iter().flat_map(|balancer| items(balancer, "ingress"));
    points.filter(|point| point.get("ip").is_some_and(|ip| ip != "")).for_each(|point| put(point, "ipMode", "VIP"));
}
