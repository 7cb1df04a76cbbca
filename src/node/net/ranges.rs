//! Conflicts between the cluster's pod and Service ranges and a host's own networks, and the choice of free ranges.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use shoal_model::{Cidr, IpRanges};

/// The setting that holds the pod range.
pub const POD_SETTING: &str = "network.cluster_cidr";
/// The setting that holds the Service range.
pub const SERVICE_SETTING: &str = "network.service_cidr";

/// Addresses that a host already uses or reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Occupied {
    /// Whether this is the destination of a route, as opposed to a subnet or a single host.
    pub is_route: bool,
    /// The addresses.
    pub range: Cidr,
}

/// One of a host's networks, described for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRange {
    /// The addresses.
    pub occupied: Occupied,
    /// For example `the name server 10.0.0.2`.
    pub description: String,
}

/// The ranges of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterRanges {
    /// Pod addresses of all nodes.
    pub pods: IpRanges,
    /// Service addresses.
    pub services: IpRanges,
}

/// Which ranges a founder may replace: those that no setting determines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replaceable {
    /// The pod range.
    pub pods: bool,
    /// The Service range.
    pub services: bool,
}

/// A range of the cluster that overlaps one of the host's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeConflict {
    /// The setting that holds the range.
    pub setting: &'static str,
    /// The cluster's range.
    pub range: Cidr,
    /// The description of the host's network.
    pub with: String,
}

impl Occupied {
    /// A route conflicts only if it is at least as specific as `range`: a wider one, such as the default route, is an
    /// aggregate that says nothing about these addresses.
    pub fn conflicts_with(self, range: Cidr) -> bool {
        if self.is_route { range.covers(self.range) } else { range.overlaps(self.range) }
    }
}

impl HostRange {
    /// A directly attached subnet, or a load balancer pool.
    pub fn subnet(range: Cidr, description: String) -> Self {
        Self { occupied: Occupied { is_route: false, range }, description }
    }

    /// A single host; `role` is, for example, `the name server`.
    pub fn host(role: &str, address: IpAddr) -> Self {
        Self::subnet(Cidr::single(address), format!("{role} {address}"))
    }

    /// The destination of a route.
    pub fn route(range: Cidr, description: String) -> Self {
        Self { occupied: Occupied { is_route: true, range }, description }
    }
}

impl ClusterRanges {
    /// Parses the ranges as they are stored and sent; `None` if either is malformed.
    pub fn parse(pods: &str, services: &str) -> Option<Self> {
        Some(Self { pods: pods.parse().ok()?, services: services.parse().ok()? })
    }

    /// The first conflict of each range.
    pub fn conflicts(self, host: &[HostRange]) -> Vec<RangeConflict> {
        let conflict = |(setting, range)| {
            let other = host.iter().find(|other| other.occupied.conflicts_with(range))?;
            Some(RangeConflict { setting, range, with: other.description.clone() })
        };
        self.by_setting().filter_map(conflict).collect()
    }

    /// Whether any of the ranges conflicts with `occupied`.
    pub fn conflicts_with(self, occupied: Occupied) -> bool {
        self.by_setting().any(|(_, range)| occupied.conflicts_with(range))
    }

    /// Replaces each replaceable range that conflicts with the first free alternative. A range stays if none is free.
    #[must_use]
    pub fn avoiding(self, host: &[HostRange], replaceable: Replaceable) -> Self {
        let is_free = |range: Cidr| !host.iter().any(|other| other.occupied.conflicts_with(range));
        let replacement = |range: Cidr, first: u8, other: IpRanges| {
            let mut candidates = alternatives(first).filter(|new| !new.overlaps(range) && !other.overlaps(*new));
            if is_free(range) { None } else { candidates.find(|new| is_free(*new)) }
        };
        let mut chosen = self;
        if replaceable.services {
            chosen.services = self.services.replace(|range| replacement(range, 112, self.pods));
        }
        if replaceable.pods {
            chosen.pods = self.pods.replace(|range| replacement(range, 245, chosen.services));
        }
        chosen
    }

    fn by_setting(self) -> impl Iterator<Item = (&'static str, Cidr)> {
        let pods = self.pods.iter().map(|range| (POD_SETTING, range));
        pods.chain(self.services.iter().map(|range| (SERVICE_SETTING, range)))
    }
}

impl fmt::Display for RangeConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} overlaps {}", self.setting, self.range, self.with)
    }
}

/// The conflicts as one clause.
pub fn describe(conflicts: &[RangeConflict]) -> String {
    conflicts.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ")
}

/// Private /16 ranges, from `10.<first>` on. 172.16.0.0/12 is tried from the top because Docker allocates from its
/// bottom; the benchmarking range (RFC 2544) is the last resort.
fn alternatives(first: u8) -> impl Iterator<Item = Cidr> {
    let ten = (first..=254).chain(128..first).map(|second| (10, second));
    let others = (18..=30).rev().map(|second| (172, second)).chain([(198, 18), (198, 19)]);
    ten.chain(others).filter_map(|(a, b)| Cidr::new(Ipv4Addr::new(a, b, 0, 0).into(), 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: Replaceable = Replaceable { pods: true, services: true };

    fn defaults() -> ClusterRanges {
        ClusterRanges::parse("10.244.0.0/16", "10.96.0.0/12").unwrap()
    }

    /// Each entry is a subnet, or `route` and a destination.
    fn host(entries: &[&str]) -> Vec<HostRange> {
        let entry = |text: &&str| match text.strip_prefix("route ") {
            Some(range) => HostRange::route(range.parse().unwrap(), (*text).to_owned()),
            None => HostRange::subnet(text.parse().unwrap(), (*text).to_owned()),
        };
        entries.iter().map(entry).collect()
    }

    #[test]
    fn founder_replaces_only_the_ranges_that_conflict() {
        for (entries, pods, services) in [
            (&["192.168.1.0/24", "fd00::/64"][..], "10.244.0.0/16", "10.96.0.0/12"),
            (&["route 0.0.0.0/0", "route 0.0.0.0/1", "route 10.0.0.0/8"], "10.244.0.0/16", "10.96.0.0/12"),
            (&["10.99.0.0/24"], "10.244.0.0/16", "10.112.0.0/16"),
            (&["10.100.0.2/32", "route 10.112.4.0/24"], "10.244.0.0/16", "10.113.0.0/16"),
            (&["route 10.244.0.0/16"], "10.245.0.0/16", "10.96.0.0/12"),
            (&["10.0.0.0/8", "172.30.0.0/24"], "172.28.0.0/16", "172.29.0.0/16"),
            (&["10.0.0.0/8", "172.16.0.0/12"], "198.19.0.0/16", "198.18.0.0/16"),
        ] {
            let chosen = defaults().avoiding(&host(entries), BOTH);
            assert_eq!(Some(chosen), ClusterRanges::parse(pods, services), "{entries:?}");
            assert_eq!(chosen.conflicts(&host(entries)), []);
        }
    }

    #[test]
    fn range_that_cannot_be_replaced_is_reported_with_its_setting() {
        let lan = host(&["10.99.0.0/24", "route 10.244.7.0/24"]);
        let chosen = defaults().avoiding(&lan, Replaceable { services: false, ..BOTH });
        assert_eq!(describe(&chosen.conflicts(&lan)), "network.service_cidr 10.96.0.0/12 overlaps 10.99.0.0/24");
        let full = host(&["0.0.0.0/0"]);
        assert_eq!(defaults().avoiding(&full, BOTH).conflicts(&full).len(), 2);
    }

    #[test]
    fn both_families_are_compared() {
        let dual = ClusterRanges::parse("10.244.0.0/16,fd00:244::/56", "10.96.0.0/16,fd00:96::/112").unwrap();
        let conflicts = dual.conflicts(&host(&["route ::/0", "route fd00::/8", "fd00:96::/64"]));
        assert_eq!(describe(&conflicts), "network.service_cidr fd00:96::/112 overlaps fd00:96::/64");
    }
}
