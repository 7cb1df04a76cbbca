//! Links, addresses and routes, by netlink.

use std::net::IpAddr;
use std::os::fd::AsRawFd;

use futures::TryStreamExt;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage,
};
use rtnetlink::{
    AddressAddRequest, Handle, LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth,
    RouteMessageBuilder,
};

use super::{Cidr, IpFamily, IpRanges, sysctl};
use crate::Error;
use shoal_node::net::routes::{Mac, mac};

/// The pod's interface inside.
pub(super) const INSIDE: &str = "eth0";
/// The link group of every node's bridge, by which rules recognize the pods of another node on this host. It is arbitrary.
pub(super) const BRIDGE_GROUP: u32 = 0x5348;
const EEXIST: i32 = nix::libc::EEXIST;
const ENODEV: i32 = nix::libc::ENODEV;
const EADDRNOTAVAIL: i32 = nix::libc::EADDRNOTAVAIL;

/// What one pod's pair of links needs.
#[derive(Debug, Clone)]
pub struct Pair {
    /// Name outside; at most 15 bytes.
    pub outside: String,
    /// Index of the bridge.
    pub bridge: u32,
    /// The pod's addresses.
    pub addresses: Vec<IpAddr>,
    /// MAC address of the pod's interface; `None` for a random one.
    pub mac: Option<Mac>,
    /// The ranges that they are in.
    pub pods: IpRanges,
    /// Bytes; 0 for the kernel's default.
    pub mtu: u32,
    /// The pod reaches the node only, which leads on to other pods.
    pub isolated: bool,
}

/// Opens a socket in the network namespace of the calling thread.
///
/// # Errors
/// Where the kernel refuses.
pub fn connect() -> Result<Handle, Error> {
    let (connection, handle, _) =
        rtnetlink::new_connection().map_err(|error| Error::System(format!("cannot open a netlink socket: {error}")))?;
    // Ends by itself when the last handle is dropped.
    super::netlink_task::drive(connection);
    Ok(handle)
}

/// Makes the bridge (or finds it), gives it its address and brings it up; answers its index.
///
/// # Errors
/// Where the name belongs to something else, or the kernel refuses.
pub async fn ensure_bridge(host: &Handle, name: &str, pods: IpRanges, mtu: u32) -> Result<u32, Error> {
    // A fixed address: otherwise the bridge takes that of a port, and changes it as pods come and go.
    let made =
        host.link().add(LinkBridge::new(name).address(mac(gateway(pods.primary())?).to_vec()).build()).execute().await;
    allow(EEXIST, made).map_err(|error| failed("create bridge", name, &error))?;
    let link = find(host, name).await?.ok_or_else(|| Error::System(format!("bridge {name} has disappeared")))?;
    if kind(&link) != Some(&InfoKind::Bridge) {
        return Err(Error::System(format!("{name} is not a bridge; choose another name with network.bridge")));
    }
    let index = link.header.index;
    for range in pods.iter() {
        give_address(host, name, index, gateway(range)?, range.prefix()).await?;
    }
    let mut change = LinkUnspec::new_with_index(index).up().append_extra_attribute(LinkAttribute::Group(BRIDGE_GROUP));
    if mtu > 0 {
        change = change.mtu(mtu);
    }
    host.link().set(change.build()).execute().await.map_err(|error| failed("bring up", name, &error))?;
    Ok(index)
}

/// Connects the network namespace of the calling thread (`pod` is a socket in it) to the bridge outside.
///
/// # Errors
/// Where the kernel refuses; what was made goes with the namespace.
pub async fn join(host: &Handle, pod: &Handle, pair: &Pair) -> Result<(), Error> {
    let here = std::fs::File::open("/proc/thread-self/ns/net")
        .map_err(|error| Error::System(format!("cannot open the pod's namespace: {error}")))?;
    let mut inside = LinkMessageBuilder::<LinkUnspec>::new().name(INSIDE.to_string()).setns_by_fd(here.as_raw_fd());
    let mut outside = LinkVeth::new(&pair.outside, INSIDE).controller(pair.bridge).up();
    if let Some(mac) = pair.mac {
        inside = inside.address(mac.to_vec());
    }
    if pair.mtu > 0 {
        inside = inside.mtu(pair.mtu);
        outside = outside.mtu(pair.mtu);
    }
    let outside = outside.set_info_data(InfoData::Veth(InfoVeth::Peer(inside.build())));
    host.link().add(outside.build()).execute().await.map_err(|error| failed("create link", &pair.outside, &error))?;
    set_up_port(host, &pair.outside, pair.isolated).await?;
    omit_link_local_address(host, &pair.outside).await;
    raise_loopback(pod).await?;
    let link = find(pod, INSIDE).await?.ok_or_else(|| Error::System(format!("link {INSIDE} has disappeared")))?;
    let index = link.header.index;
    if pair.pods.of(IpFamily::V6).is_some() {
        sysctl::static_ipv6(INSIDE)?;
    }
    let up = LinkUnspec::new_with_index(index).up().build();
    pod.link().set(up).execute().await.map_err(|error| failed("bring up", INSIDE, &error))?;
    for (address, range) in pair.addresses.iter().zip(pair.pods.iter()) {
        give_address(pod, INSIDE, index, *address, pod_prefix(*address, range)).await?;
        default_route(pod, index, gateway(range)?).await?;
    }
    Ok(())
}

/// The prefix length of an address on the pod's interface.
pub(super) fn pod_prefix(address: IpAddr, range: Cidr) -> u8 {
    // IPv6 has no counterpart of proxy ARP for isolated ports: a pod's only neighbour is its gateway.
    if address.is_ipv4() { range.prefix() } else { Cidr::single(address).prefix() }
}

/// A port of the bridge needs no IPv6 address, whose duplicate detection and multicast reports would cost CPU time. Call it
/// before the link has a carrier.
async fn omit_link_local_address(host: &Handle, name: &str) {
    let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    let change = LinkUnspec::new_with_name(name).append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![mode]));
    // A kernel without IPv6 rejects the request.
    let _ = host.link().set(change.build()).execute().await;
}

/// Makes a pod's link one of the bridge's, where it is not; somebody may have made the bridge anew.
///
/// # Errors
/// Where the kernel refuses.
pub async fn lead_to(host: &Handle, link: &LinkMessage, bridge: u32, isolated: bool) -> Result<(), Error> {
    if link.attributes.contains(&LinkAttribute::Controller(bridge)) {
        return Ok(());
    }
    let change = LinkUnspec::new_with_index(link.header.index).controller(bridge).up();
    let changed = host.link().set(change.build()).execute().await;
    changed.map_err(|error| failed("attach a pod's link to", "the bridge", &error))?;
    make_port(host, link.header.index, isolated).await
}

/// Says how a pod's link takes part in the bridge. One that is not there is fine.
///
/// # Errors
/// Where the kernel refuses.
pub async fn set_up_port(host: &Handle, name: &str, isolated: bool) -> Result<(), Error> {
    match find(host, name).await? {
        Some(link) => make_port(host, link.header.index, isolated).await,
        None => Ok(()),
    }
}

async fn make_port(host: &Handle, link: u32, isolated: bool) -> Result<(), Error> {
    // A pod may reach itself through a host port; where br_netfilter is on, such a frame goes back to its own port.
    let port = LinkBridgePort::new(link).hairpin(true).isolated(isolated);
    let set = host.link().set_port(port.build()).execute().await;
    set.map_err(|error| failed("set up", "a port of the bridge", &error))
}

/// Packets between pods of one node must go through its tables, or no service and no policy would be about them. `br_netfilter` sees
/// to it on the bridge itself. Without it pods are kept apart there, and the node answers for each when another one asks where it
/// is; gives whether that is so.
///
/// # Errors
/// Where the kernel refuses.
pub async fn isolates(bridge: &str) -> Result<bool, Error> {
    let bridged =
        || ["ip", "ip6"].iter().try_for_each(|ip| sysctl::set(&format!("net/bridge/bridge-nf-call-{ip}tables"), "1"));
    if bridged().is_ok() {
        return Ok(false);
    }
    let _ = tokio::process::Command::new("modprobe").arg("br_netfilter").output().await;
    if bridged().is_ok() {
        return Ok(false);
    }
    sysctl::set(&format!("net/ipv4/conf/{bridge}/proxy_arp_pvlan"), "1")?;
    sysctl::set(&format!("net/ipv4/neigh/{bridge}/proxy_delay"), "0")?;
    Ok(true)
}

/// Gives what the node itself sends to services a way out, and the bridge's address to come from, which all pods can answer.
///
/// # Errors
/// Where the kernel refuses.
pub async fn lead_services(host: &Handle, bridge: u32, services: Cidr) -> Result<(), Error> {
    let route = route_to(services)?.output_interface(bridge);
    // Another node of this machine may lead there already.
    let added = host.route().add(route.build()).execute().await;
    allow(EEXIST, added).map_err(|error| failed("add the route to", &services.to_string(), &error))
}

/// Brings up `lo` in the namespace of `pod`.
///
/// # Errors
/// Where the kernel refuses.
pub async fn raise_loopback(pod: &Handle) -> Result<(), Error> {
    let up = LinkUnspec::new_with_name("lo").up().build();
    pod.link().set(up).execute().await.map_err(|error| failed("bring up", "lo", &error))
}

/// Removes a link and waits until it is gone. One that is not there is fine.
///
/// # Errors
/// Where the kernel refuses.
pub async fn remove(host: &Handle, name: &str) -> Result<(), Error> {
    let Some(link) = find(host, name).await? else { return Ok(()) };
    let removed = host.link().del(link.header.index).execute().await;
    allow(ENODEV, removed).map_err(|error| failed("remove link", name, &error))
}

/// The link of a name; `None` where there is none.
///
/// # Errors
/// Where the kernel refuses.
pub async fn find(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, Error> {
    let found = handle.link().get().match_name(name.to_string()).execute().try_next().await;
    match found {
        Ok(link) => Ok(link),
        Err(error) if code(&error) == ENODEV => Ok(None),
        Err(error) => Err(failed("look up link", name, &error)),
    }
}

/// Sets the MTU of a link.
pub(super) async fn set_mtu(handle: &Handle, index: u32, mtu: u32) -> Result<(), Error> {
    let changed = handle.link().set(LinkUnspec::new_with_index(index).mtu(mtu).build()).execute().await;
    changed.map_err(|error| failed("set the MTU of link", &index.to_string(), &error))
}

/// The link with this index.
pub(super) async fn at(handle: &Handle, index: u32) -> Result<LinkMessage, Error> {
    let found = handle.link().get().match_index(index).execute().try_next().await;
    Ok(found.map_err(|error| failed("inspect link", &index.to_string(), &error))?.unwrap_or_default())
}

/// The MAC address of the link with this index.
pub(super) async fn mac_of(handle: &Handle, index: u32) -> Result<Mac, Error> {
    let mac = at(handle, index).await?.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
        _ => None,
    });
    mac.ok_or_else(|| Error::System(format!("link {index} has no MAC address")))
}

/// The MTU of a link; 0 if the message has none.
pub(super) fn mtu(link: &LinkMessage) -> u32 {
    let mtu = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    });
    mtu.unwrap_or_default()
}

/// The index that the other end of a veth pair has in its own namespace.
pub(super) fn peer_index(link: &LinkMessage) -> u32 {
    let peer = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Link(index) => Some(*index),
        _ => None,
    });
    peer.unwrap_or(link.header.index)
}

async fn default_route(pod: &Handle, index: u32, gateway: IpAddr) -> Result<(), Error> {
    let everywhere = RouteMessageBuilder::<IpAddr>::new().destination_prefix(IpFamily::of(gateway).unspecified(), 0);
    add_route(pod, everywhere.map_err(bad_route)?, index, gateway).await
}

/// Adds a route of a pod through its gateway, unless it has one to that destination.
pub(super) async fn add_route(
    pod: &Handle,
    destination: RouteMessageBuilder<IpAddr>,
    index: u32,
    gateway: IpAddr,
) -> Result<(), Error> {
    let route = destination.output_interface(index).gateway(gateway).map_err(bad_route)?;
    let route = if gateway.is_ipv6() { route.onlink() } else { route };
    let added = pod.route().add(route.build()).execute().await;
    allow(EEXIST, added).map_err(|error| failed("add the route via", &gateway.to_string(), &error))
}

/// A route to a range, without its next hop.
pub(super) fn route_to(range: Cidr) -> Result<RouteMessageBuilder<IpAddr>, Error> {
    RouteMessageBuilder::<IpAddr>::new().destination_prefix(range.network(), range.prefix()).map_err(bad_route)
}

/// The error for a route of mixed families.
pub(super) fn bad_route(error: impl std::fmt::Display) -> Error {
    Error::System(format!("cannot create a route: {error}"))
}

/// The bridge's address in a range of pods.
pub(super) fn gateway(pods: Cidr) -> Result<IpAddr, Error> {
    pods.nth(1).ok_or_else(|| Error::Config(format!("pod range {pods} is too small")))
}

/// Gives a link of ours an address, unless it has it.
pub(super) async fn give_address(
    handle: &Handle,
    name: &str,
    index: u32,
    address: IpAddr,
    prefix: u8,
) -> Result<(), Error> {
    if address.is_ipv6() {
        sysctl::static_ipv6(name)?;
    }
    let added = new_address(handle, index, address, prefix).execute().await;
    allow(EEXIST, added).map_err(|error| failed("assign an address to", name, &error))
}

/// A request for an address that is usable at once, without duplicate address detection.
pub(super) fn new_address(handle: &Handle, index: u32, address: IpAddr, prefix: u8) -> AddressAddRequest {
    let mut request = handle.address().add(index, address, prefix);
    request.message_mut().header.flags.set(AddressHeaderFlags::Nodad, address.is_ipv6());
    request
}

/// The machine's own address in a message. IPv6 names it `Local` only where there is a peer.
pub(super) fn local(message: &AddressMessage) -> Option<IpAddr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) | AddressAttribute::Address(address @ IpAddr::V6(_)) => Some(*address),
        _ => None,
    })
}

/// A hash (FNV-1a) that is the same in every process.
pub(super) fn digest(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// What kind of link it is; `None` for a physical one.
pub(super) fn kind(link: &LinkMessage) -> Option<&InfoKind> {
    let info = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(info) => Some(info),
        _ => None,
    });
    info?.iter().find_map(|item| match item {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    })
}

/// Takes one of the system's error numbers for success.
pub(super) fn allow(wanted: i32, outcome: Result<(), rtnetlink::Error>) -> Result<(), rtnetlink::Error> {
    match outcome {
        Err(error) if code(&error) == wanted => Ok(()),
        other => other,
    }
}

/// The system's error number, positive; 0 where there is none.
pub(super) fn code(error: &rtnetlink::Error) -> i32 {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.raw_code().saturating_abs(),
        _ => 0,
    }
}

/// The error as the user reads it.
pub(super) fn failed(action: &str, what: &str, error: &rtnetlink::Error) -> Error {
    let reason = match error {
        rtnetlink::Error::NetlinkError(_) => std::io::Error::from_raw_os_error(code(error)).to_string(),
        other => other.to_string(),
    };
    let advice = match code(error) {
        nix::libc::EPERM => " (needs root)",
        nix::libc::EOPNOTSUPP => " (the kernel needs CONFIG_BRIDGE and CONFIG_VETH)",
        EADDRNOTAVAIL => " (the address is not valid for the interface)",
        _ => "",
    };
    Error::System(format!("cannot {action} {what}: {reason}{advice}"))
}
