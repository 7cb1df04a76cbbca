//! The tunnel's routing table of one address family, and the policy rules that select it.
//!
//! Each route into the device has a blackhole route behind it, which stays if the device is deleted. At the stage
//! `Require`, the rules need no mark from nftables. At the other stages they do, so that `rp_filter` still finds the
//! plain routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::TryStreamExt;
use nix::libc::{EEXIST, ENOENT, ESRCH};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::{Handle, IpVersion, RouteMessageBuilder};
use shoal_model::CollectTree as _;
use shoal_node::net::policies::{ENDPOINT_MARK, PROXY_MARK};

use crate::Error;
use crate::network::link::{self, allow, failed};
use crate::network::routes::{PROTOCOL, destination_range, preferred_source, wireguard_name};
use crate::network::wireguard::guard::{PLAIN_MARK, TUNNEL_MARK};
use crate::network::{Cidr, IpFamily};

/// The table's number is this plus 16 bits of a hash of the bridge's name.
const FIRST_TABLE: u32 = 8_300_000;
/// The priority of the rule that follows the main table. It serves pod ranges that have no plain route.
const LAST_RESORT: u32 = 32_830;
/// `RT_TABLE_LOCAL`.
const LOCAL_TABLE: u32 = 255;

/// The action of a route. The value is its metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteKind {
    Device = 1,
    Blackhole = 2,
}

pub struct TunnelTable<'a> {
    host: &'a Handle,
    family: IpFamily,
    device: String,
    id: u32,
}

impl<'a> TunnelTable<'a> {
    pub fn new(host: &'a Handle, bridge: &str, family: IpFamily) -> Self {
        let id = FIRST_TABLE + (link::digest(bridge.bytes()) >> 48) as u32;
        Self { host, family, device: wireguard_name(bridge), id }
    }

    /// The routes that the kernel has in the table.
    pub async fn routes(&self) -> Result<BTreeSet<(RouteKind, Cidr)>, Error> {
        let mut request = RouteMessageBuilder::<IpAddr>::new().build();
        request.header.address_family = self.address_family();
        let all: Result<Vec<RouteMessage>, _> = self.host.route().get(request).execute().try_collect().await;
        let all = all.map_err(|error| failed("list the routes of", &self.device, &error))?;
        let own = all.iter().filter(|route| route.attributes.contains(&RouteAttribute::Table(self.id)));
        let keys = own.filter_map(|route| {
            let kind = match route.header.kind {
                RouteType::BlackHole => RouteKind::Blackhole,
                // An IPv6 route loses its source if the bridge is deleted, and must then be replaced.
                _ => preferred_source(route).map(|_| RouteKind::Device)?,
            };
            Some((kind, destination_range(route).filter(|range| range.family() == self.family)?))
        });
        Ok(keys.collect_tree())
    }

    /// Adds a route. `device` is the index of the device and the source address, for [`RouteKind::Device`].
    pub async fn add_route(&self, kind: RouteKind, range: Cidr, device: Option<(u32, IpAddr)>) -> Result<(), Error> {
        let mut route = self.route(kind, range)?;
        if kind == RouteKind::Device {
            let Some((index, source)) = device else { return Ok(()) };
            route = route.output_interface(index).pref_source(source).map_err(link::bad_route)?;
        }
        let added = self.host.route().add(route.build()).replace().execute().await;
        added.map_err(|error| failed("add the encrypted route to", &range.to_string(), &error))
    }

    pub async fn remove_route(&self, kind: RouteKind, range: Cidr) -> Result<(), Error> {
        let route = self.route(kind, range)?.build();
        let removed = self.host.route().del(route).execute().await;
        allow(ESRCH, removed).map_err(|error| failed("remove the encrypted route to", &range.to_string(), &error))
    }

    /// The tunnel's rules in the kernel, by priority.
    pub async fn rules(&self) -> Result<BTreeMap<u32, RuleMessage>, Error> {
        let version = if self.family == IpFamily::V4 { IpVersion::V4 } else { IpVersion::V6 };
        let all: Result<Vec<RuleMessage>, _> = self.host.rule().get(version).execute().try_collect().await;
        let all = all.map_err(|error| self.rule_error("list", &error))?;
        let signs = [RuleAttribute::Table(self.id), RuleAttribute::Iifname(self.device.clone())];
        let own = all.into_iter().filter(|rule| signs.iter().any(|sign| rule.attributes.contains(sign)));
        let by_priority = own.filter_map(|rule| {
            let priority = rule.attributes.iter().find_map(|attribute| match attribute {
                RuleAttribute::Priority(priority) => Some(*priority),
                _ => None,
            })?;
            Some((priority, rule))
        });
        Ok(by_priority.collect_tree())
    }

    /// The attributes of the rules for a stage, by priority. A priority identifies its rule.
    pub fn wanted_rules(&self, cluster: Cidr, is_required: bool) -> Vec<(u32, Vec<RuleAttribute>)> {
        use RuleAttribute::{Destination, FwMark, FwMask, Iifname, Oifname, Source, Table};
        let pods = cluster.network();
        let main = u32::from(RouteHeader::RT_TABLE_MAIN);
        let mut rules = vec![
            // A relay's IPv6 redirect quotes the packet, and would otherwise leave by another link.
            (82, vec![Oifname(self.device.clone()), Table(self.id)]),
            // Also matches the reverse path of a plain packet that is forwarded into the tunnel.
            (84, vec![Iifname(self.device.clone()), FwMark(PLAIN_MARK), FwMask(PLAIN_MARK), Table(main)]),
            (85, vec![FwMark(TUNNEL_MARK), FwMask(TUNNEL_MARK), Table(self.id)]),
        ];
        if is_required {
            rules.extend([
                (83, vec![Destination(pods), Table(self.id)]),
                (86, vec![Source(pods), FwMark(0), FwMask(PLAIN_MARK), Table(self.id)]),
                (87, vec![Iifname(self.device.clone()), Table(self.id)]),
                (88, vec![FwMark(PROXY_MARK), FwMask(PROXY_MARK | PLAIN_MARK), Table(self.id)]),
                (89, vec![FwMark(ENDPOINT_MARK), FwMask(ENDPOINT_MARK), Table(self.id)]),
            ]);
        } else {
            rules.push((LAST_RESORT, vec![Destination(pods), Table(self.id)]));
        }
        rules
    }

    /// Adds one of [`Self::wanted_rules`].
    pub async fn add_rule(&self, priority: u32, attributes: &[RuleAttribute], cluster: Cidr) -> Result<(), Error> {
        let prefix = |address: RuleAttribute| if attributes.contains(&address) { cluster.prefix() } else { 0 };
        let mut request = self.host.rule().add().priority(priority).action(RuleAction::ToTable);
        let rule = request.message_mut();
        rule.header.family = self.address_family();
        rule.header.src_len = prefix(RuleAttribute::Source(cluster.network()));
        rule.header.dst_len = prefix(RuleAttribute::Destination(cluster.network()));
        rule.attributes.extend_from_slice(attributes);
        // systemd-networkd deletes the rules of every other protocol when it reconfigures a link.
        rule.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
        allow(EEXIST, request.execute().await).map_err(|error| self.rule_error("add", &error))
    }

    pub async fn remove_rule(&self, rule: RuleMessage) -> Result<(), Error> {
        let removed = self.host.rule().del(rule).execute().await;
        allow(ENOENT, removed).map_err(|error| self.rule_error("remove", &error))
    }

    fn route(&self, kind: RouteKind, range: Cidr) -> Result<RouteMessageBuilder<IpAddr>, Error> {
        let route = link::route_to(range)?.table_id(self.id).protocol(RouteProtocol::Other(PROTOCOL));
        Ok(route.priority(kind as u32).kind(match kind {
            RouteKind::Device => RouteType::Unicast,
            RouteKind::Blackhole => RouteType::BlackHole,
        }))
    }

    fn rule_error(&self, verb: &str, error: &rtnetlink::Error) -> Error {
        let option = if self.family == IpFamily::V4 { "IP" } else { "IPV6" };
        Error::System(format!(
            "failed to {verb} the routing rules of {}: {error}; check that the kernel has CONFIG_{option}_MULTIPLE_TABLES",
            self.device
        ))
    }

    fn address_family(&self) -> AddressFamily {
        if self.family == IpFamily::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
    }
}

/// Before Linux 5.14, the first address of the bridge's subnet is a broadcast address, and would answer no probe.
pub async fn remove_broadcast_route(host: &Handle, address: IpAddr) -> Result<(), Error> {
    let route = link::route_to(Cidr::single(address))?.table_id(LOCAL_TABLE).kind(RouteType::Broadcast);
    let route = route.protocol(RouteProtocol::Kernel).scope(RouteScope::Link).build();
    let removed = host.route().del(route).execute().await;
    allow(ESRCH, removed).map_err(|error| failed("remove the broadcast route to", &address.to_string(), &error))
}
