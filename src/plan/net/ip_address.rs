//! The IPAddress objects that record the cluster IPs of Services.

use serde_json::{Value, json};

pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub const MANAGER: &str = "ipallocator.k8s.io";

/// The object that says that a service has an address.
pub fn ip_address(ip: &str, namespace: &str, service: &str) -> Value {
    let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": { "name": ip, "labels": { MANAGED_BY: MANAGER, "ipaddress.kubernetes.io/ip-family": family } },
        "spec": { "parentRef": { "group": "", "resource": "services", "namespace": namespace, "name": service } },
    })
}
