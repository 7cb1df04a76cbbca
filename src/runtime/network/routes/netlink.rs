//! The kernel's routes, neighbours and VXLAN device: reading what is ours, and making one change after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, RouteMessageBuilder};

use super::PROTOCOL;
use crate::Error;
use crate::network::link::{self, allow, code, failed, mtu};
use crate::network::sysctl;
use shoal_model::{Cidr, CollectTree as _, IpFamily};
use shoal_node::net::routes::{Hop, Leg, Mac, RouteChange, RouteTable, Tunnel, Way};

const ESRCH: i32 = nix::libc::ESRCH;
const ENOENT: i32 = nix::libc::ENOENT;
/// What a lookup says where no route or a negative one (unreachable, prohibit, blackhole) leads.
const NO_WAY: [i32; 4] = [nix::libc::ENETUNREACH, nix::libc::EHOSTUNREACH, nix::libc::EACCES, nix::libc::EINVAL];
/// Answers to packets that came through the device may leave over another link where only one side needs the tunnel.
const RP_FILTER_LOOSE: &str = "2";
/// The kernel removes a temporary route after this time if the node process dies before it does.
const TEMPORARY_ROUTE_SECONDS: u32 = 60;

/// What a sync has learned of links: bytes that they carry, and whether machines on them have hardware addresses.
pub type Links = BTreeMap<u32, (u32, bool)>;

/// One network namespace, and the marks of what is ours in it.
pub struct Kernel {
    /// A socket in it.
    pub host: Handle,
    /// The family of the routes, and of what carries the tunnel.
    pub family: IpFamily,
    /// Name of the VXLAN device.
    pub device: String,
    /// Metric of our routes.
    pub metric: u32,
}

impl Kernel {
    /// All that is ours.
    pub async fn read(&self) -> Result<RouteTable, Error> {
        let device = link::find(&self.host, &self.device).await?;
        let mut table = RouteTable::default();
        let index = device.as_ref().map(|device| device.header.index);
        if let (Some(device), Some(index)) = (&device, index) {
            table.tunnel = Some(self.tunnel(device, self.address(index).await?)?);
            table.neighbours = self.neighbours(index).await?;
            table.forwards = self.forwards(index).await?;
        }
        table.routes = self.routes(index).await?;
        Ok(table)
    }

    /// Makes the changes in their order; one that fails keeps no other away.
    pub async fn carry_out(&self, changes: &[RouteChange]) -> Result<(), Error> {
        let mut outcome = Ok(());
        for change in changes {
            outcome = outcome.and(self.make(change).await);
        }
        outcome
    }

    /// The names of `links`, of the links whose subnet contains one of `on_link`, and of the links that any route other than a
    /// default route leads into `range` over. `None` if such a route has several next hops.
    pub async fn links_towards(
        &self,
        range: Cidr,
        on_link: &[IpAddr],
        mut links: BTreeSet<u32>,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        for route in self.all_routes().await?.iter().filter(|route| route.header.kind == RouteType::Unicast) {
            let Some(destination) = destination_range(route).filter(|found| found.prefix() > 0) else { continue };
            let router =
                |attribute: &RouteAttribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
            if destination.overlaps(range) {
                let Some(index) = interface(route) else { return Ok(None) };
                links.insert(index);
            } else if !route.attributes.iter().any(router) && on_link.iter().any(|one| destination.contains(*one)) {
                links.extend(interface(route));
            }
        }
        let mut names = BTreeSet::new();
        for index in links {
            // A link may have been removed since the routes were read.
            let attributes = link::at(&self.host, index).await.map(|link| link.attributes).unwrap_or_default();
            names.extend(attributes.into_iter().find_map(|attribute| match attribute {
                LinkAttribute::IfName(name) => Some(name),
                _ => None,
            }));
        }
        Ok(Some(names))
    }

    /// The way to an address, and the source address that the kernel chooses for it.
    pub async fn way(&self, links: &mut Links, address: IpAddr) -> Result<(Way, Option<IpAddr>), Error> {
        let question = link::route_to(Cidr::single(address))?.build();
        let answer = match self.host.route().get(question).execute().try_next().await {
            Err(error) if NO_WAY.contains(&code(&error)) => None,
            answer => answer.map_err(|error| failed("look up the route to", &address.to_string(), &error))?,
        };
        let Some(route) = answer else { return Ok((Way::Nowhere, None)) };
        Ok((self.way_of(links, &route).await?, preferred_source(&route)))
    }

    async fn way_of(&self, links: &mut Links, route: &RouteMessage) -> Result<Way, Error> {
        match route.header.kind {
            RouteType::Local => return Ok(Way::Here),
            RouteType::Unicast => {}
            _ => return Ok(Way::Nowhere),
        }
        let Some(index) = interface(route) else { return Ok(Way::Nowhere) };
        let (mtu, neighbours) = self.link(links, index).await?;
        let router =
            |attribute: &RouteAttribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
        let beyond = route.attributes.iter().any(router) || !neighbours;
        Ok(if beyond { Way::Routed { mtu } } else { Way::Link { index, mtu } })
    }

    async fn link(&self, links: &mut Links, index: u32) -> Result<(u32, bool), Error> {
        if let Some(known) = links.get(&index) {
            return Ok(*known);
        }
        let link = link::at(&self.host, index).await?;
        let bare = LinkFlags::Noarp | LinkFlags::Pointopoint;
        let facts = (mtu(&link), !link.header.flags.intersects(bare));
        links.insert(index, facts);
        Ok(facts)
    }

    fn tunnel(&self, device: &LinkMessage, address: Option<IpAddr>) -> Result<Tunnel, Error> {
        if link::kind(device) != Some(&InfoKind::Vxlan) {
            let name = &self.device;
            return Err(Error::System(format!(
                "{name} is not a VXLAN device; choose another name with network.bridge"
            )));
        }
        let up = device.header.flags.contains(LinkFlags::Up);
        let (mac, mtu) = (Mac::default(), mtu(device));
        let mut tunnel = Tunnel { vni: 0, port: 0, mac, learning: true, mtu, address, up, source: None };
        for attribute in &device.attributes {
            match attribute {
                LinkAttribute::Address(bytes) => tunnel.mac = hardware_address(bytes).unwrap_or_default(),
                LinkAttribute::LinkInfo(items) => items.iter().for_each(|item| describe(&mut tunnel, item)),
                _ => {}
            }
        }
        Ok(tunnel)
    }

    async fn address(&self, index: u32) -> Result<Option<IpAddr>, Error> {
        let question = self.host.address().get().set_link_index_filter(index);
        let messages: Vec<_> = question
            .execute()
            .try_collect()
            .await
            .map_err(|error| failed("list addresses of", &self.device, &error))?;
        let is_link_local = |address: IpAddr| matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
        Ok(messages
            .iter()
            .filter_map(link::local)
            .find(|address| self.family.has(*address) && !is_link_local(*address)))
    }

    async fn neighbours(&self, index: u32) -> Result<BTreeMap<IpAddr, Mac>, Error> {
        let entries = self.entries(self.address_family(), index).await?;
        Ok(entries.iter().filter_map(|entry| Some((destination(entry)?, hardware_address_of(entry)?))).collect_tree())
    }

    async fn forwards(&self, index: u32) -> Result<BTreeMap<Mac, IpAddr>, Error> {
        let entries = self.entries(AddressFamily::Bridge, index).await?;
        Ok(entries.iter().filter_map(|entry| Some((hardware_address_of(entry)?, destination(entry)?))).collect_tree())
    }

    /// Permanent entries of a link: what the kernel found out by itself is none of ours.
    async fn entries(&self, family: AddressFamily, index: u32) -> Result<Vec<NeighbourMessage>, Error> {
        let question = self.host.neighbours().get().set_address_family(family);
        let entries: Vec<_> = question
            .execute()
            .try_collect()
            .await
            .map_err(|error| failed("list neighbours of", &self.device, &error))?;
        let ours = |entry: &NeighbourMessage| {
            entry.header.ifindex == index && matches!(entry.header.state, NeighbourState::Permanent)
        };
        Ok(entries.into_iter().filter(ours).collect())
    }

    async fn all_routes(&self) -> Result<Vec<RouteMessage>, Error> {
        let mut question = RouteMessageBuilder::<IpAddr>::new().build();
        question.header.address_family = self.address_family();
        self.host
            .route()
            .get(question)
            .execute()
            .try_collect()
            .await
            .map_err(|error| failed("list routes to", "pods", &error))
    }

    async fn routes(&self, device: Option<u32>) -> Result<BTreeMap<Cidr, Hop>, Error> {
        let routes = self.all_routes().await?;
        let ours = |route: &&RouteMessage| {
            route.header.address_family == self.address_family()
                && route.header.protocol == RouteProtocol::Other(PROTOCOL)
                && route.header.table == RouteHeader::RT_TABLE_MAIN
                && route.attributes.contains(&RouteAttribute::Priority(self.metric))
        };
        Ok(routes.iter().filter(ours).filter_map(|route| hop(route, device)).collect_tree())
    }

    async fn make(&self, change: &RouteChange) -> Result<(), Error> {
        match change {
            RouteChange::MakeTunnel(tunnel) => {
                self.create_tunnel(tunnel).await?;
                self.adjust(tunnel).await
            }
            RouteChange::AdjustTunnel(tunnel) => self.adjust(tunnel).await,
            RouteChange::RemoveTunnel => link::remove(&self.host, &self.device).await,
            RouteChange::Forward(mac, peer) => self.forward(mac, *peer).await,
            RouteChange::Neighbour(end, mac) => self.neighbour(*end, mac).await,
            RouteChange::Route(range, hop) => self.set_route(*range, *hop).await,
            RouteChange::RemoveRoute(range, hop) => {
                let removed = self.host.route().del(self.route(*range, *hop).await?).execute().await;
                allow(ESRCH, removed).map_err(|error| failed("remove the route to", &range.to_string(), &error))
            }
            RouteChange::RemoveNeighbour(end, mac) => self.forget(self.address_family(), *end, mac).await,
            RouteChange::RemoveForward(mac, peer) => self.forget(AddressFamily::Bridge, *peer, mac).await,
        }
    }

    /// Creates the VXLAN device, which stays down.
    pub async fn create_tunnel(&self, tunnel: &Tunnel) -> Result<(), Error> {
        let device = LinkVxlan::new(&self.device, tunnel.vni).port(tunnel.port).learning(tunnel.learning);
        let device = match (tunnel.source, self.family) {
            (Some(IpAddr::V4(source)), _) => device.local(source),
            (Some(IpAddr::V6(source)), _) => device.local6(source),
            (None, IpFamily::V6) => device.local6(Ipv6Addr::UNSPECIFIED),
            (None, IpFamily::V4) => device,
        };
        let device = device.address(tunnel.mac.to_vec()).mtu(tunnel.mtu).down().build();
        self.host.link().add(device).execute().await.map_err(|error| match code(&error) {
            nix::libc::EEXIST => Error::System(format!(
                "cannot create {}: another VXLAN device uses VNI {} on port {}",
                self.device, tunnel.vni, tunnel.port
            )),
            nix::libc::EOPNOTSUPP => {
                Error::System(format!("cannot create {}: the kernel lacks CONFIG_VXLAN", self.device))
            }
            _ => failed("create VXLAN device", &self.device, &error),
        })?;
        sysctl::set(&format!("net/ipv4/conf/{}/rp_filter", self.device), RP_FILTER_LOOSE)
    }

    /// Sets the device's address and MTU, and brings it up.
    pub async fn adjust(&self, tunnel: &Tunnel) -> Result<(), Error> {
        let index = self.device().await?;
        if let Some(address) = tunnel.address {
            // One address only: the range itself is on the bridge.
            link::give_address(&self.host, &self.device, index, address, Cidr::single(address).prefix()).await?;
        }
        let change = LinkUnspec::new_with_index(index).mtu(tunnel.mtu).up().build();
        self.host.link().set(change).execute().await.map_err(|error| failed("bring up", &self.device, &error))
    }

    async fn forward(&self, mac: &Mac, peer: IpAddr) -> Result<(), Error> {
        let entry = self.host.neighbours().add_bridge(self.device().await?, mac);
        let made = entry.destination(peer).flags(NeighbourFlags::Own).replace().execute().await;
        made.map_err(|error| failed("add the VXLAN forwarding entry for", &peer.to_string(), &error))
    }

    async fn neighbour(&self, end: IpAddr, mac: &Mac) -> Result<(), Error> {
        let entry = self.host.neighbours().add(self.device().await?, end);
        let made = entry.link_layer_address(mac).replace().execute().await;
        made.map_err(|error| failed("add the neighbour", &end.to_string(), &error))
    }

    async fn forget(&self, family: AddressFamily, address: IpAddr, mac: &Mac) -> Result<(), Error> {
        let mut entry = NeighbourMessage::default();
        entry.header.family = family;
        entry.header.ifindex = self.device().await?;
        if family == AddressFamily::Bridge {
            entry.header.flags = NeighbourFlags::Own;
            entry.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        }
        entry.attributes.push(NeighbourAttribute::Destination(match address {
            IpAddr::V4(address) => NeighbourAddress::Inet(address),
            IpAddr::V6(address) => NeighbourAddress::Inet6(address),
        }));
        let removed = self.host.neighbours().del(entry).execute().await;
        allow(ENOENT, removed).map_err(|error| failed("remove the neighbour", &address.to_string(), &error))
    }

    /// Adds or replaces a route. Linux refuses an IPv6 `onlink` gateway that a route other than the default one reaches
    /// through another device, such as the direct route that this one replaces. A temporary host route gets past that.
    async fn set_route(&self, range: Cidr, hop: Hop) -> Result<(), Error> {
        let replace = |route: RouteMessage| self.host.route().add(route).replace().execute();
        let route = self.route(range, hop).await?;
        let mut outcome = replace(route.clone()).await;
        let is_refused = outcome.as_ref().is_err_and(|error| code(error) == nix::libc::EINVAL);
        if is_refused && self.family == IpFamily::V6 && hop.leg == Leg::Tunnel {
            let to_gateway = link::route_to(Cidr::single(hop.via))?.output_interface(self.device().await?);
            let mut to_gateway = to_gateway.protocol(RouteProtocol::Other(PROTOCOL)).priority(self.metric).build();
            to_gateway.attributes.push(RouteAttribute::Expires(TEMPORARY_ROUTE_SECONDS));
            let added = replace(to_gateway.clone()).await;
            added.map_err(|error| failed("add the route to", &hop.via.to_string(), &error))?;
            outcome = replace(route).await;
            outcome = outcome.and(allow(ESRCH, self.host.route().del(to_gateway).execute().await));
        }
        outcome.map_err(|error| failed("add the route to", &range.to_string(), &error))
    }

    async fn route(&self, range: Cidr, hop: Hop) -> Result<RouteMessage, Error> {
        let route = link::route_to(range)?
            .gateway(hop.via)
            .map_err(link::bad_route)?
            .protocol(RouteProtocol::Other(PROTOCOL))
            .priority(self.metric);
        Ok(match hop.leg {
            Leg::Link(index) => route.output_interface(index).build(),
            Leg::Tunnel => route.output_interface(self.device().await?).onlink().build(),
        })
    }

    fn address_family(&self) -> AddressFamily {
        if self.family == IpFamily::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
    }

    async fn device(&self) -> Result<u32, Error> {
        let device = link::find(&self.host, &self.device).await?;
        device
            .map(|device| device.header.index)
            .ok_or_else(|| Error::System(format!("link {} has disappeared", self.device)))
    }
}

fn describe(tunnel: &mut Tunnel, item: &LinkInfo) {
    let LinkInfo::Data(InfoData::Vxlan(facts)) = item else { return };
    for fact in facts {
        match fact {
            InfoVxlan::Id(vni) => tunnel.vni = *vni,
            InfoVxlan::Port(port) => tunnel.port = *port,
            InfoVxlan::Local(source) if !source.is_unspecified() => tunnel.source = Some((*source).into()),
            InfoVxlan::Local6(source) if !source.is_unspecified() => tunnel.source = Some((*source).into()),
            InfoVxlan::Learning(learning) => tunnel.learning = *learning,
            _ => {}
        }
    }
}

fn interface(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

fn hop(route: &RouteMessage, device: Option<u32>) -> Option<(Cidr, Hop)> {
    let via = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => ip(address),
        _ => None,
    });
    let index = interface(route)?;
    let leg = if Some(index) == device { Leg::Tunnel } else { Leg::Link(index) };
    Some((destination_range(route)?, Hop { via: via?, leg }))
}

pub fn preferred_source(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::PrefSource(address) => ip(address),
        _ => None,
    })
}

pub fn destination_range(route: &RouteMessage) -> Option<Cidr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => Cidr::new(ip(address)?, route.header.destination_prefix_length),
        _ => None,
    })
}

fn hardware_address(bytes: &[u8]) -> Option<Mac> {
    bytes.try_into().ok()
}

fn hardware_address_of(entry: &NeighbourMessage) -> Option<Mac> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(bytes) => hardware_address(bytes),
        _ => None,
    })
}

/// Of a bridge's entries the kernel says the address, but not the address' family.
fn destination(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some((*address).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some((*address).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_slice()).ok().map(IpAddr::from);
            v4.or_else(|| <[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from))
        }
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
