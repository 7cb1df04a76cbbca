//! The addresses, routes and name servers of the host, without those that Shoal created.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::TryStreamExt as _;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::routes::{PROTOCOL, tunnel_name, wireguard_name};
use super::{Cidr, IpFamily, link};
use crate::Error;
use crate::machine::MachineNames;
use shoal_model::CollectTree as _;
use shoal_node::net::ranges::HostRange;

/// The start of the alias of every Shoal bridge.
const BRIDGE_ALIAS: &str = "shoal ";
/// The default bridge, which early releases did not mark with an alias.
const DEFAULT_BRIDGE: &str = "shoal0";
/// Maximum number of routes kept for each family; a router may have a million.
const MAX_ROUTES: usize = 65_536;

/// Reads the host's networks: subnets first, then name servers, gateways and the routes of all tables. `bridge` is the name
/// of this node's bridge. The devices and routes of every Shoal node on the host are left out, running or not.
///
/// # Errors
/// If the kernel refuses a netlink request.
pub async fn read(bridge: &str) -> Result<Vec<HostRange>, Error> {
    let host = link::connect()?;
    let links: Vec<LinkMessage> =
        host.link().get().execute().try_collect().await.map_err(|error| link::failed("list", "links", &error))?;
    let links = HostLinks::new(&links, bridge);
    let addresses: Vec<AddressMessage> = (host.address().get().execute().try_collect().await)
        .map_err(|error| link::failed("list", "addresses", &error))?;
    let mut ranges: Vec<HostRange> = addresses.iter().flat_map(|address| links.subnets(address)).collect();
    let resolv_conf = MachineNames::of_machine().resolv_conf();
    ranges.extend(name_servers(&resolv_conf).map(|server| HostRange::host("the name server", server)));
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        ranges.extend(routes(&host, family, &links).await?);
    }
    Ok(ranges)
}

async fn routes(host: &Handle, family: AddressFamily, links: &HostLinks) -> Result<Vec<HostRange>, Error> {
    let mut request = RouteMessageBuilder::<IpAddr>::new().build();
    request.header.address_family = family;
    let mut messages = std::pin::pin!(host.route().get(request).execute());
    let mut found = BTreeMap::new();
    while let Some(route) = messages.try_next().await.map_err(|error| link::failed("list", "routes", &error))? {
        // A kernel without IPv6 responds with the routes of all families.
        if route.header.address_family == family && found.len() < MAX_ROUTES {
            found.extend(links.destinations(&route).into_iter().map(|range| (range.occupied, range)));
        }
    }
    Ok(found.into_values().collect())
}

/// The names of the links that are not Shoal's, by index.
struct HostLinks(BTreeMap<u32, String>);

impl HostLinks {
    fn new(links: &[LinkMessage], bridge: &str) -> Self {
        let is_marked = |link: &&LinkMessage| {
            link.attributes
                .iter()
                .any(|one| matches!(one, LinkAttribute::IfAlias(text) if text.starts_with(BRIDGE_ALIAS)))
        };
        let bridges = links.iter().filter(is_marked).filter_map(name).chain([bridge, DEFAULT_BRIDGE]);
        let mut own = BTreeSet::new();
        for bridge in bridges {
            own.extend([bridge.to_owned(), wireguard_name(bridge)]);
            own.extend(IpFamily::ALL.map(|family| tunnel_name(bridge, family)));
        }
        let named = links.iter().filter_map(|link| Some((link.header.index, name(link)?.to_owned())));
        Self(named.filter(|(_, name)| !own.contains(name)).collect_tree())
    }

    /// The subnet of an address and, on a point-to-point link, that of its peer.
    fn subnets(&self, message: &AddressMessage) -> Vec<HostRange> {
        let Some(link) = self.0.get(&message.header.index) else { return Vec::new() };
        let prefix = message.header.prefix_len;
        let subnet = |attribute: &AddressAttribute| match attribute {
            AddressAttribute::Address(address) | AddressAttribute::Local(address) => Some(HostRange::subnet(
                Cidr::new(*address, prefix)?,
                format!("the address {address}/{prefix} on {link}"),
            )),
            _ => None,
        };
        let mut subnets: Vec<HostRange> = message.attributes.iter().filter_map(subnet).collect();
        subnets.dedup();
        subnets
    }

    /// The destination and the gateway of a route.
    fn destinations(&self, route: &RouteMessage) -> Vec<HostRange> {
        let mut ranges = Vec::new();
        let is_generated = matches!(route.header.kind, RouteType::Local | RouteType::Broadcast | RouteType::Anycast);
        let is_from_boot = route.attributes.contains(&RouteAttribute::Priority(super::wireguard::BOOT_METRIC));
        if is_generated || is_from_boot || route.header.protocol == RouteProtocol::Other(PROTOCOL) {
            return ranges;
        }
        let (mut destination, mut gateway, mut device) = (None, None, String::new());
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(address) => destination = ip(address),
                RouteAttribute::Gateway(address) => gateway = ip(address),
                RouteAttribute::Oif(index) => match self.0.get(index) {
                    Some(link) => device = format!(" on {link}"),
                    None => return ranges,
                },
                _ => {}
            }
        }
        ranges.extend(gateway.map(|gateway| HostRange::host("the gateway", gateway)));
        let destination = destination.and_then(|address| Cidr::new(address, route.header.destination_prefix_length));
        ranges.extend(destination.map(|range| HostRange::route(range, format!("the route to {range}{device}"))));
        ranges
    }
}

fn name_servers(resolv_conf: &str) -> impl Iterator<Item = IpAddr> {
    resolv_conf.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == "nameserver")?;
        words.next()?.split(['%', '#', ';']).next()?.parse().ok()
    })
}

fn name(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_servers_are_read_with_zones_and_comments() {
        let text =
            "# nameserver 10.0.0.1\nnameserver\t10.96.0.2 # office\nnameserver fe80::1%eth0\nsearch a\nnameserver\n";
        let servers: Vec<String> = super::name_servers(text).map(|server| server.to_string()).collect();
        assert_eq!(servers, ["10.96.0.2", "fe80::1"]);
    }
}
