//! The host ports that a node publishes, so that other hosts reach them through the tunnel.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_model::SharedSort as _;

/// With 14 bytes each, this many ranges fit into a record.
const MAX_RANGES: usize = 40;

/// Port numbers of any protocol, as ascending ranges that do not overlap. Beyond [`MAX_RANGES`], the smallest gaps are
/// filled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u16, u16)>")]
pub struct PortRanges(Vec<(u16, u16)>);

impl PortRanges {
    /// The ranges that cover `ports`.
    pub fn covering(ports: &BTreeSet<u16>) -> Self {
        ports.iter().map(|port| (*port, *port)).collect::<Vec<_>>().into()
    }

    /// The first and the last port of each range.
    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Another node writes the list, and nftables rejects a whole table for one reversed or overlapping range.
impl From<Vec<(u16, u16)>> for PortRanges {
    fn from(mut ranges: Vec<(u16, u16)>) -> Self {
        ranges.retain(|(first, last)| first <= last);
        ranges.shared_sort_by_key(|range| *range);
        let ranges = merge(ranges, 1);
        let mut gaps: Vec<u16> = ranges.iter().zip(ranges.iter().skip(1)).map(|(low, high)| high.0 - low.1).collect();
        gaps.shared_sort_by_key(|gap| *gap);
        let widest_filled = gaps.iter().rev().nth(MAX_RANGES - 1).copied();
        Self(merge(ranges, widest_filled.unwrap_or(1)))
    }
}

/// Joins sorted ranges whose distance is at most `gap`.
fn merge(sorted: Vec<(u16, u16)>, gap: u16) -> Vec<(u16, u16)> {
    let mut merged: Vec<(u16, u16)> = Vec::new();
    for (first, last) in sorted {
        match merged.last_mut() {
            Some((_, end)) if first.saturating_sub(*end) <= gap => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::wireguard::{TunnelKey, TunnelRecord, TunnelStage};

    #[test]
    fn port_ranges_of_another_node_are_normalized() {
        let read: PortRanges = serde_json::from_str("[[90,80],[443,443],[10,20],[15,17],[21,30]]").unwrap();
        assert_eq!(read.ranges(), [(10, 30), (443, 443)]);
    }

    #[test]
    fn many_host_ports_are_covered_by_a_record_that_others_accept() {
        let ports: BTreeSet<u16> = (100..250).map(|nth| nth * nth).chain([80]).collect();
        let host_ports = PortRanges::covering(&ports);
        let is_covered = |port: &u16| host_ports.ranges().iter().any(|(first, last)| (first..=last).contains(&port));
        assert!(ports.iter().all(is_covered) && !is_covered(&22) && !is_covered(&6443));
        assert_eq!(host_ports.ranges().len(), MAX_RANGES);
        let record = TunnelRecord {
            next_key: Some(TunnelKey::default()),
            endpoint: "[1111:2222:3333:4444:5555:6666:7777:8888]:51843".parse().ok(),
            stage: TunnelStage::Require,
            instance: u64::MAX,
            host_ports,
            ..TunnelRecord::default()
        };
        assert_eq!(TunnelRecord::parse(&record.to_annotation()), Some(record));
    }
}
