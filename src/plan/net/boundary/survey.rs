//! The survey of outside sources, which precedes [`ClosedDefault::PrivateRanges`] in an upgraded cluster.
//!
//! Until the restriction is in force, each node samples its conntrack table. Workers do not know the feature level, so
//! the controller starts the survey with a value of the restriction's label. Each node responds with an annotation.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;

use super::{format_ranges, member_addresses, parse_ranges};
use crate::cluster::defaults::{self, ClosedDefault};
use crate::net::services::Services;
use crate::{Command, Snapshot, select, write};
use shoal_kube::object::Object;
use shoal_model::{Cidr, IpRanges, Timestamp};

/// The annotation of a Node with its response: the survey's name, a colon and the sources.
pub const RESPONSE: &str = "shoal.dev/outside-sources";
/// The most items that a setting may have.
const MAX_RANGES: usize = 64;
const PREFIX: &str = "survey-";

/// A survey, identified by its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Survey(pub Timestamp);

impl Survey {
    /// The survey that is under way. `snapshot` must follow [`defaults::RECORD`].
    pub fn current(snapshot: &Snapshot) -> Option<Self> {
        let value = select::label(snapshot.get(&defaults::key())?, ClosedDefault::PrivateRanges.label())?;
        value.strip_prefix(PREFIX)?.parse().ok().map(|start| Self(Timestamp(start)))
    }

    /// Starts the survey, unless `kube_system` has changed.
    pub fn start(self, kube_system: &Object) -> Command {
        let labels = json!({ ClosedDefault::PrivateRanges.label(): self.name() });
        write::patch(kube_system, json!({ "metadata": { "labels": labels } }))
    }

    /// The value of [`RESPONSE`] for these sources.
    pub fn response(self, sources: &[Cidr]) -> String {
        format!("{}:{}", self.name(), format_ranges(sources))
    }

    /// The sources that a Node has reported; `None` if it has not responded to this survey.
    pub fn sources_of(self, node: &Object) -> Option<Vec<Cidr>> {
        let (name, sources) = select::annotation(node, RESPONSE)?.split_once(':')?;
        (name == self.name()).then(|| parse_ranges(sources))
    }

    fn name(self) -> String {
        format!("{PREFIX}{}", self.0.0)
    }
}

/// The sources among `connections`, pairs of a source and a destination, that the private ranges would refuse.
pub fn outside_sources(snapshot: &Snapshot, pods: IpRanges, connections: &BTreeSet<(IpAddr, IpAddr)>) -> Vec<Cidr> {
    let members = member_addresses(snapshot);
    let services = snapshot.projection::<Services>();
    let is_private = |to: IpAddr| services.at(to).is_some() || pods.contains(to) && !members.contains(&to);
    let is_outside = |from: IpAddr| !pods.contains(from) && !members.contains(&from);
    let refused = connections.iter().filter(|(from, to)| is_outside(*from) && is_private(*to));
    Cidr::apart(refused.map(|(from, _)| Cidr::single(*from)))
}

/// Ranges that cover `ranges` and fit into the setting. If there are too many, the narrowest are widened bit by bit.
pub fn condense(ranges: Vec<Cidr>) -> Vec<Cidr> {
    let mut ranges = Cidr::apart(ranges.into_iter());
    for free_bits in 1..=32_u8 {
        if ranges.len() <= MAX_RANGES {
            break;
        }
        let widen = |range: &Cidr| {
            let longest = if range.network().is_ipv4() { 32 - free_bits } else { 128 - 4 * free_bits };
            Cidr::new(range.network(), range.prefix().min(longest))
        };
        ranges = Cidr::apart(ranges.iter().filter_map(widen));
    }
    ranges
}
