//! What one node's pod network is called, and which addresses it has.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use super::owner::Owner;
use super::routes::RouteOptions;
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

    /// The usual ways from this network to the pods of other nodes, for each family.
    pub fn routes(&self) -> Vec<RouteOptions> {
        self.pod_cidr.iter().map(|pods| RouteOptions::new(&self.bridge, pods, self.cluster_of(pods))).collect()
    }

    /// The cluster's range of the family of `pods`.
    pub(super) fn cluster_of(&self, pods: Cidr) -> Cidr {
        self.cluster_cidr.of(pods.family()).unwrap_or(pods)
    }
}
