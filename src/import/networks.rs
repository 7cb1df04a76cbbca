//! Reads the address ranges of a cluster from its objects.

use std::net::IpAddr;

use serde_json::Value;

use crate::fields::strings;
use crate::objects::{ClusterObjects, object_key, of_resource};
use shoal_kube::json::{at, list, text};
use shoal_model::Cidr;
use shoal_plan::cluster::restore::pods::is_terminating;
use shoal_plan::cluster::settings;

pub const SERVICE_CIDRS: &str = "servicecidrs.networking.k8s.io";

/// The Service ranges, with the primary one first. Empty if the cluster does not publish them.
pub fn service_ranges(cluster: &ClusterObjects) -> Vec<Cidr> {
    let added = of_resource(cluster, SERVICE_CIDRS).filter(|(_, range)| !is_terminating(range));
    let added = added.flat_map(|(_, range)| strings(range, "/spec/cidrs")).filter_map(|range| range.parse().ok());
    initial_service_ranges(cluster).into_iter().chain(added).collect()
}

/// The Service ranges that the cluster was created with: one for each of its IP families.
pub fn initial_service_ranges(cluster: &ClusterObjects) -> Vec<Cidr> {
    match cluster.get(&object_key(SERVICE_CIDRS, "", "kubernetes")) {
        Some(range) => strings(range, "/spec/cidrs").filter_map(|range| range.parse().ok()).collect(),
        None => setting(cluster, "/data/network.service_cidr"),
    }
}

/// The pod ranges of a Shoal cluster, or those of the nodes of any other.
pub fn pod_ranges(cluster: &ClusterObjects) -> Vec<Cidr> {
    let mut ranges = setting(cluster, "/data/network.cluster_cidr");
    let of_nodes = of_resource(cluster, "nodes").flat_map(|(_, node)| strings(node, "/spec/podCIDRs"));
    for range in of_nodes.filter_map(|range| range.parse::<Cidr>().ok()) {
        if !ranges.iter().any(|known| known.covers(range)) {
            ranges.push(range);
        }
    }
    ranges
}

pub fn node_addresses(cluster: &ClusterObjects) -> Vec<Cidr> {
    let addresses = of_resource(cluster, "nodes").flat_map(|(_, node)| list(node, "/status/addresses"));
    addresses.filter_map(|entry| text(entry, "/address").parse().ok()).map(Cidr::single).collect()
}

/// The addresses of a Service. Empty if it is headless or an ExternalName.
pub fn cluster_ips(service: &Value) -> Vec<IpAddr> {
    let all = at(service, "/spec/clusterIP").as_str().into_iter().chain(strings(service, "/spec/clusterIPs").skip(1));
    all.filter_map(|address| address.parse().ok()).collect()
}

pub fn service_addresses(cluster: &ClusterObjects, namespace: &str, name: &str) -> Vec<Cidr> {
    let service = cluster.get(&object_key("services", namespace, name));
    service.into_iter().flat_map(cluster_ips).map(Cidr::single).collect()
}

fn setting(cluster: &ClusterObjects, pointer: &str) -> Vec<Cidr> {
    let value = cluster.get(&settings::key()).map_or("", |settings| text(settings, pointer));
    value.split(',').filter_map(|range| range.trim().parse().ok()).collect()
}
