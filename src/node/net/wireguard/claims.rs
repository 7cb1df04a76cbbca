//! Validates the keys, pod ranges and addresses of nodes. If two claim the same one, its current user keeps it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_model::{Cidr, IpRanges, SharedSort as _};

use super::device::probe_address;
use super::record::{TunnelKey, TunnelNode, TunnelRecord};
use super::status::TunnelProblem;
use super::table::PeerTable;
use crate::net::routes::MAX_PEERS;

/// The accepted part of a node's claims.
#[derive(Debug, Default)]
pub(super) struct Grant {
    /// `None` if the node gets no entry in the device.
    pub record: Option<TunnelRecord>,
    pub pod_cidrs: Vec<Cidr>,
    pub addresses: Vec<IpAddr>,
    pub problem: Option<TunnelProblem>,
}

/// The node that has each key, range and address.
pub(super) struct ClaimIndex<'a> {
    cluster: IpRanges,
    keys: BTreeMap<TunnelKey, &'a str>,
    ranges: BTreeMap<Cidr, &'a str>,
    addresses: BTreeMap<IpAddr, &'a str>,
}

impl<'a> ClaimIndex<'a> {
    /// Starts with the claims of this node.
    pub fn new(name: &'a str, cluster: IpRanges, pods: IpRanges, key: TunnelKey, addresses: &[IpAddr]) -> Self {
        let mut index = Self { cluster, keys: BTreeMap::new(), ranges: BTreeMap::new(), addresses: BTreeMap::new() };
        index.keys.insert(key, name);
        index.ranges.extend(pods.iter().map(|range| (range, name)));
        index.addresses.extend(addresses.iter().map(|address| (*address, name)));
        index
    }

    /// Evaluates all other nodes. `before` is the last result; after a restart, only `table` shows the current users.
    pub fn grant_all(
        mut self,
        mut nodes: Vec<&'a TunnelNode>,
        before: &BTreeMap<String, Grant>,
        table: &PeerTable,
    ) -> BTreeMap<String, Grant> {
        nodes.shared_sort_by_key(|node| {
            let had_ranges = before.get(&node.name).is_some_and(|grant| grant.pod_cidrs == node.pod_cidrs);
            (!had_ranges, installed_key(node, table).is_none())
        });
        nodes.truncate(MAX_PEERS);
        for node in &nodes {
            if let Some(key) = installed_key(node, table) {
                self.keys.entry(key).or_insert(&node.name);
            }
            let first_hop = node.pod_cidrs.first().and_then(|range| table.owner(*range));
            for &address in &node.addresses {
                let is_user = match before.get(&node.name) {
                    Some(grant) => grant.addresses.contains(&address),
                    None => first_hop.is_some() && table.owner(Cidr::single(address)) == first_hop,
                };
                if is_user && !node.is_dead {
                    self.addresses.entry(address).or_insert(&node.name);
                }
            }
        }
        // DHCP may have given the address of a dead node to a live one.
        for node in nodes.iter().filter(|node| !node.is_dead) {
            for &address in &node.addresses {
                self.addresses.entry(address).or_insert(&node.name);
            }
        }
        let mut grants = BTreeMap::new();
        grants.extend(nodes.into_iter().map(|node| (node.name.clone(), self.grant(node))));
        grants
    }

    fn grant(&mut self, node: &'a TunnelNode) -> Grant {
        let mut grant = match self.claim_entry(node) {
            Ok(record) => Grant { record: Some(record), pod_cidrs: node.pod_cidrs.clone(), ..Grant::default() },
            Err(problem) => Grant { problem: Some(problem), ..Grant::default() },
        };
        for &address in node.addresses.iter().filter(|address| is_node_address(**address, self.cluster)) {
            let user = *self.addresses.entry(address).or_insert(&node.name);
            if user != node.name {
                grant.problem.get_or_insert(TunnelProblem::SharedAddress { address, node: user.to_string() });
            } else if !grant.addresses.contains(&address) {
                grant.addresses.push(address);
            }
        }
        grant
    }

    fn claim_entry(&mut self, node: &'a TunnelNode) -> Result<TunnelRecord, TunnelProblem> {
        let record = node.record.clone().filter(|record| record.key != TunnelKey::default());
        let mut record = record.ok_or(TunnelProblem::NoKey)?;
        if node.pod_cidrs.is_empty() {
            return Err(TunnelProblem::InvalidRange);
        }
        for &range in &node.pod_cidrs {
            if range.host_offsets().is_empty() || !self.cluster.iter().any(|all| all.covers(range)) {
                return Err(TunnelProblem::InvalidRange);
            }
            // The ranges are disjoint, so only the adjacent ones can overlap.
            let adjacent = [self.ranges.range(..=range).next_back(), self.ranges.range(range..).next()];
            if let Some((_, user)) = adjacent.into_iter().flatten().find(|(other, _)| other.overlaps(range)) {
                return Err(TunnelProblem::OverlappingRange((*user).to_string()));
            }
        }
        let user = *self.keys.entry(record.key).or_insert(&node.name);
        if user != node.name {
            return Err(TunnelProblem::DuplicateKey(user.to_string()));
        }
        record.next_key = record.next_key.filter(|next| *self.keys.entry(*next).or_insert(&node.name) == node.name);
        self.ranges.extend(node.pod_cidrs.iter().map(|range| (*range, node.name.as_str())));
        Ok(record)
    }
}

/// Whether another machine can have this address outside the pod network.
pub(super) fn is_node_address(address: IpAddr, cluster: IpRanges) -> bool {
    let is_link_scoped = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    !is_link_scoped && !is_special && !cluster.contains(address)
}

/// The key of the node's record that the device already uses for its pod range.
pub(super) fn installed_key(node: &TunnelNode, table: &PeerTable) -> Option<TunnelKey> {
    let record = node.record.as_ref()?;
    let range = node.pod_cidrs.first().filter(|range| table.owner(**range).is_some())?;
    table.owner(Cidr::single(probe_address(*range))).filter(|key| *key == record.key || Some(*key) == record.next_key)
}
