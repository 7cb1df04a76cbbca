//! Services: type, ports, addresses, traffic; in the order in which Kubernetes tells their faults.

mod addresses;
mod ports;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{endpoints, meta, syntax};

/// One day.
const AFFINITY_SECONDS_MAX: i64 = 86_400;
/// Maximum product of ports and external IPs. Each pair is a frontend on every node.
const MAX_EXTERNAL_FRONTENDS: usize = 100_000;
/// Maximum product of ports and source ranges. Each pair is an nftables set element on every node.
const MAX_SOURCE_RULES: usize = 250_000;
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
const TYPES: Limit = Limit::OneOf(&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"]);
const POLICY: Limit = Limit::OneOf(&["Cluster", "Local"]);
const DISTRIBUTION: Limit = Limit::OneOf(&["PreferClose", "PreferSameZone", "PreferSameNode"]);

/// A service.
pub fn service(service: &Field, found: &mut Causes) {
    let (metadata, spec) = (service.get("metadata"), service.get("spec"));
    let (kind, ports, headless) = (spec.get("type"), spec.get("ports"), is_headless(&spec));
    topology(&metadata.get("annotations"), found);
    if ports.is_empty() && !headless && kind.text() != "ExternalName" {
        found.required(&ports, "");
    }
    match kind.text() {
        "LoadBalancer" | "NodePort" if headless => {
            let addresses = spec.get("clusterIPs");
            let first = addresses.items().next();
            let why = format!("may not be set to 'None' for {} services", kind.text());
            found.invalid_as(first.as_ref().unwrap_or(&addresses), "None", &why);
        }
        "ExternalName" => external_name(&spec, found),
        _ => {}
    }
    ports::each(&ports, headless, found);
    meta::labels(&spec.get("selector"), found);
    affinity(&spec, found);
    if kind.text() != "ExternalName" {
        addresses::of_cluster(&spec, found);
    }
    spec.get("externalIPs").items().for_each(|address| endpoints::destination(&address, found));
    found.limit(&kind, TYPES);
    ports::together(&ports, kind.text(), found);
    balancer(&metadata.get("annotations"), &spec, found);
    traffic(&spec, found);
    for (list, size, limit) in port_products(service) {
        if size > limit {
            // The message omits the size, so that `validate::update` tolerates it in a stored Service that shrinks.
            found.forbidden(&ports, &product_message(list, limit));
        }
    }
}

/// What may not change of a service.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    for ((list, before, limit), (_, after, _)) in port_products(old).into_iter().zip(port_products(new)) {
        if before > limit && after > before {
            found.forbidden(&new.get("spec").get("ports"), &product_message(list, limit));
        }
    }
    let (old, new) = (old.get("spec"), new.get("spec"));
    addresses::change(&old, &new, found);
    let is = |spec: &Field, kind: &str| spec.get("type").text() == kind;
    if !is(&old, "LoadBalancer") || !is(&new, "LoadBalancer") {
        return;
    }
    let (class, port) = (new.get("loadBalancerClass"), new.get("healthCheckNodePort"));
    if old.get("loadBalancerClass").value() != class.value() {
        found.invalid_as(&class, class.value().clone(), "may not change once set");
    }
    let before = old.get("healthCheckNodePort");
    if before.is_set() && port.is_set() && before.value() != port.value() {
        found.forbidden(&port, "field is immutable");
    }
}

/// For each list that nodes repeat per port: its name, its length times the number of ports, and the limit.
fn port_products(service: &Field) -> [(&'static str, usize, usize); 2] {
    let spec = service.get("spec");
    let ports = spec.get("ports").len();
    let mut ranges = spec.get("loadBalancerSourceRanges").len();
    if ranges == 0 {
        ranges = service.get("metadata").get("annotations").entry(SOURCE_RANGES).text().split_terminator(',').count();
    }
    let addresses = spec.get("externalIPs").len();
    [
        ("externalIPs", ports.saturating_mul(addresses), MAX_EXTERNAL_FRONTENDS),
        ("loadBalancerSourceRanges", ports.saturating_mul(ranges), MAX_SOURCE_RULES),
    ]
}

fn product_message(list: &str, limit: usize) -> String {
    format!("the number of ports times the number of {list} may not exceed {limit}")
}

/// Whether pods are found by name alone.
fn is_headless(spec: &Field) -> bool {
    let addresses = spec.get("clusterIPs");
    addresses.len() == 1 && addresses.items().all(|address| address.text() == "None")
}

/// Whether it is reached from outside of the cluster.
fn is_external(spec: &Field) -> bool {
    match spec.get("type").text() {
        "LoadBalancer" | "NodePort" => true,
        "ClusterIP" => !spec.get("externalIPs").is_empty(),
        _ => false,
    }
}

fn topology(annotations: &Field, found: &mut Causes) {
    let (mode, hints) = (annotations.entry(TOPOLOGY_MODE), annotations.entry(TOPOLOGY_HINTS));
    if mode.is_set() && hints.is_set() && mode.value() != hints.value() {
        found.invalid(&mode, &format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified"));
    }
}

fn external_name(spec: &Field, found: &mut Causes) {
    let (addresses, name) = (spec.get("clusterIPs"), spec.get("externalName"));
    let has_address = !spec.get("clusterIP").is_empty() || !addresses.is_empty();
    for (set, field) in [
        (has_address, addresses),
        (!spec.get("ipFamilies").is_empty(), spec.get("ipFamilies")),
        (spec.get("ipFamilyPolicy").is_set(), spec.get("ipFamilyPolicy")),
    ] {
        if set {
            found.forbidden(&field, "may not be set for ExternalName services");
        }
    }
    match name.text().strip_suffix('.').unwrap_or(name.text()) {
        "" => found.required(&name, ""),
        bare => found.syntax_of(&name, bare, syntax::subdomain_name),
    }
}

fn affinity(spec: &Field, found: &mut Causes) {
    let (kind, config) = (spec.get("sessionAffinity"), spec.get("sessionAffinityConfig"));
    found.limit(&kind, Limit::OneOf(&["ClientIP", "None"]));
    let client = config.get("clientIP");
    let timeout = client.get("timeoutSeconds");
    let fits = timeout.int().is_none_or(|seconds| (1..=AFFINITY_SECONDS_MAX).contains(&seconds));
    if kind.text() == "ClientIP" && !fits {
        found.invalid(&timeout, &format!("must be greater than 0 and less than {AFFINITY_SECONDS_MAX}"));
    }
}

/// What only load balancers have.
fn balancer(annotations: &Field, spec: &Field, found: &mut Causes) {
    let is_balancer = spec.get("type").text() == "LoadBalancer";
    let (ranges, annotation) = (spec.get("loadBalancerSourceRanges"), annotations.entry(SOURCE_RANGES));
    // Kubernetes spells the field so where it tells of it.
    let told = spec.get("LoadBalancerSourceRanges").holding(ranges.value());
    if !ranges.is_empty() {
        only(is_balancer, &told, found);
        told.items().for_each(|range| found.syntax_of(&range, range.text().trim(), syntax::address_range));
    } else if annotation.is_set() {
        only(is_balancer, &annotation, found);
        let ranges = annotation.text().split(',').map(str::trim);
        for range in ranges.filter(|_| !annotation.text().trim().is_empty()) {
            found.syntax_of(&annotation, range, syntax::address_range);
        }
    }
    let (allocates, class) = (spec.get("allocateLoadBalancerNodePorts"), spec.get("loadBalancerClass"));
    only(is_balancer || !allocates.is_set(), &allocates, found);
    if is_balancer && class.is_set() {
        found.syntax(&class, syntax::qualified_name);
    }
    only(is_balancer || !class.is_set(), &class, found);
}

fn only(fits: bool, field: &Field, found: &mut Causes) {
    if !fits {
        found.forbidden(field, BALANCER_ONLY);
    }
}

fn traffic(spec: &Field, found: &mut Causes) {
    let (external, health) = (spec.get("externalTrafficPolicy"), spec.get("healthCheckNodePort"));
    if is_external(spec) {
        found.limit(&external, POLICY);
    } else if !external.is_empty() {
        found.invalid(&external, "may only be set for externally-accessible services");
    }
    let number = health.int().unwrap_or(0);
    if number != 0 && !(spec.get("type").text() == "LoadBalancer" && external.text() == "Local") {
        let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        found.invalid(&health, detail);
    } else if number != 0 {
        syntax::port_number(number).iter().for_each(|complaint| found.invalid(&health, complaint));
    }
    found.limit(&spec.get("internalTrafficPolicy"), POLICY);
    found.limit(&spec.get("trafficDistribution"), DISTRIBUTION);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::SOURCE_RANGES;
    use crate::resource::TABLE;
    use crate::validate::{create, update};

    #[test]
    fn service_port_products_are_limited_unless_stored() {
        let resource = TABLE.iter().find(|resource| resource.kind == "Service").unwrap();
        let ranges = vec!["192.0.2.0/24"; 2500];
        let too_many_ranges = "loadBalancerSourceRanges may not exceed 250000";
        for (base, message) in [
            (json!({ "spec": { "externalIPs": vec!["192.0.2.1"; 1000] } }), "externalIPs may not exceed 100000"),
            (json!({ "spec": { "loadBalancerSourceRanges": ranges } }), too_many_ranges),
            (json!({ "metadata": { "annotations": { SOURCE_RANGES: ranges.join(",") } } }), too_many_ranges),
        ] {
            let with_ports = |count: u16| {
                let ports: Value = (1..=count).map(|n| json!({ "name": format!("p{n}"), "port": n })).collect();
                let mut object = json!({
                    "metadata": { "name": "a", "namespace": "default", "resourceVersion": "1" },
                    "spec": { "type": "LoadBalancer", "ports": ports },
                });
                json_patch::merge(&mut object, &base);
                crate::default::apply(resource, &mut object);
                object
            };
            assert_eq!(create(resource, &with_ports(100)), Vec::new());
            assert!(create(resource, &with_ports(101))[0].message.ends_with(message));
            for (old, new, causes) in [(100, 101, 1), (101, 101, 0), (102, 101, 0), (101, 102, 1)] {
                assert_eq!(update(resource, None, &with_ports(old), &with_ports(new)).len(), causes, "{old} to {new}");
            }
        }
    }
}
