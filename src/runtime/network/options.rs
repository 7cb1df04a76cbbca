//! What one node's pod network is called, and which addresses it has.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use shoal_node::net::routes::paths::Routing;

use super::owner::Owner;
use super::routes::{RouteOptions, VXLAN_PORT};
use super::services::ServiceOptions;
use super::{Cidr, IpRanges};

/// Names and addresses of one node's pod network. Two nodes on one machine must differ in all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkOptions {
    /// Directory for what lives while the machine is up; pins go to `ns` in it.
    pub run: PathBuf,
    /// Name of the bridge; at most 15 bytes.
    pub bridge: String,
    /// Name of the nftables table.
    pub nft_table: String,
    /// Pod addresses.
    pub pod_cidr: IpRanges,
    /// Pod addresses of all nodes: what pods reach under their own addresses.
    pub cluster_cidr: IpRanges,
    /// Bytes; 0 for the kernel's default.
    pub mtu: u32,
    /// The node's own addresses, which `hostNetwork` pods have.
    pub node_addresses: Vec<IpAddr>,
    /// Ports that the node itself listens at: none of them leads to a pod.
    pub own_ports: Vec<u16>,
    /// Where pods reach the API.
    pub api: Option<ApiAddress>,
    /// Addresses of services, where something leads what is sent there.
    pub services: Option<IpRanges>,
    /// Routing between nodes and source checks.
    pub traffic: TrafficOptions,
}

/// How pod traffic travels between nodes, and which sources are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficOptions {
    /// How nodes on the same link are reached; `None` if the cloud routes pod ranges.
    pub routing: Option<Routing>,
    /// UDP port of VXLAN.
    pub vxlan_port: u16,
    /// Ranges from which VXLAN is accepted in addition to the members' addresses.
    pub vxlan_sources: Vec<Cidr>,
    /// Kubernetes namespaces whose pods may send from any address.
    pub source_check_exempt: Vec<String>,
    /// Whether rules for pod traffic are added to the host's firewall.
    pub open_firewall: bool,
    /// The kubelet port that this node has bound. The host's firewall lets pods reach it.
    pub kubelet_port: Option<u16>,
}

impl Default for TrafficOptions {
    fn default() -> Self {
        Self {
            routing: Some(Routing::Auto),
            vxlan_port: VXLAN_PORT,
            vxlan_sources: Vec::new(),
            source_check_exempt: Vec::new(),
            open_firewall: true,
            kubelet_port: None,
        }
    }
}

/// The API's address inside the cluster, at port 443 and the same on every node, and where this node answers for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiAddress {
    /// That of the service `kubernetes`.
    pub service: IpAddr,
    /// The node's own.
    pub node: SocketAddr,
}

impl NetworkOptions {
    /// Whose the bridge is.
    pub(super) fn owner(&self) -> Owner {
        Owner { table: self.nft_table.clone(), pods: self.pod_cidr, run: self.run.clone() }
    }

    /// The services' table has the name of the pod network's, in family `inet`.
    pub fn services(&self, services: IpRanges) -> ServiceOptions {
        let (table, bridge) = (self.nft_table.clone(), self.bridge.clone());
        ServiceOptions {
            table,
            bridge,
            cluster: self.cluster_cidr,
            services,
            own_ports: self.own_ports.clone(),
            pools: Vec::new(),
        }
    }

    /// Name of the table of network policies, in family `inet`.
    pub fn policies(&self) -> String {
        format!("{}-policies", self.nft_table)
    }

    /// The routes from this network to the pods of other nodes, for each family; none if the cloud provides them.
    pub fn routes(&self) -> Vec<RouteOptions> {
        let Some(routing) = self.traffic.routing else { return Vec::new() };
        let of_family = |pods| {
            let mut options = RouteOptions::new(&self.bridge, pods, self.cluster_of(pods));
            options.ground.port = self.traffic.vxlan_port;
            RouteOptions {
                routing,
                table: self.nft_table.clone(),
                vxlan_sources: self.traffic.vxlan_sources.clone(),
                ..options
            }
        };
        self.pod_cidr.iter().map(of_family).collect()
    }

    /// The cluster's range of the family of `pods`.
    pub(super) fn cluster_of(&self, pods: Cidr) -> Cidr {
        self.cluster_cidr.of(pods.family()).unwrap_or(pods)
    }
}
