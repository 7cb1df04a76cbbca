//! The connections that a node refuses at the boundary of the pod network, whatever the NetworkPolicies are.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_model::Cidr;

/// The ranges to which pods open no TCP connection. The last has the IPv6 addresses of AWS's metadata services.
pub const LINK_LOCAL_RANGES: [&str; 3] = ["169.254.0.0/16", "fe80::/10", "fd00:ec2::/32"];

/// What one node enforces. The default restricts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Boundary {
    pub restrictions: BoundaryRestrictions,
    /// The addresses of the cluster's nodes.
    pub members: BTreeSet<IpAddr>,
    /// The Service range may overlap a network of the host, so only the addresses in use are private.
    pub cluster_ips: BTreeSet<IpAddr>,
    /// The addresses of this node's pods that may connect to link-local addresses.
    pub link_local_clients: BTreeSet<IpAddr>,
}

/// The part of a [`Boundary`] that rarely changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BoundaryRestrictions {
    /// Whether only pods, members and `routed_from` may open connections to pods and cluster IPs.
    pub has_private_ranges: bool,
    /// The setting `network.routed_from`, without overlaps.
    pub routed_from: Vec<Cidr>,
    /// Whether pods are kept from [`LINK_LOCAL_RANGES`].
    pub blocks_link_local: bool,
}

/// A pod that has addresses on this node, whether or not the node's store lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedPod {
    pub uid: String,
    /// `None` until the node has adopted a pod of an early release.
    pub namespace: Option<String>,
    pub addresses: Vec<IpAddr>,
}

/// The ranges of [`LINK_LOCAL_RANGES`].
pub fn link_local_ranges() -> impl Iterator<Item = Cidr> {
    LINK_LOCAL_RANGES.into_iter().filter_map(|range| range.parse().ok())
}
