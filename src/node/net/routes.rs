//! How a node reaches the pods of other nodes: which peers are believed, what the kernel should hold for them, and what to
//! change in what it holds.
//!
//! Pods of a peer on a link of ours are reached through the peer's own address; those of any other peer through one VXLAN
//! device, whose entries all follow from the peer's pod range (as flannel's do), so that nothing has to be agreed on. Each address
//! family has a table and a device of its own, and travels between node addresses of that family.

mod diff;
pub mod paths;
pub mod pod_mtu;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_model::{Cidr, CollectTree as _, IpFamily};

use diff::{missing, unwanted};
use pod_mtu::tunnel_mtu;

/// Most peers that are led to; the cluster's size that the project measures. Further ones (by name) are refused.
pub const MAX_PEERS: usize = 10_000;
/// Bytes that VXLAN adds to a packet over IPv4: outer IP 20, UDP 8, VXLAN 8, inner Ethernet 14 (RFC 7348).
pub const VXLAN_OVERHEAD: u32 = 50;
/// Least bytes of a packet on the device: what every IPv4 host must take (RFC 791).
const MIN_MTU: u32 = 576;
/// The same two for IPv6, whose header has 40 bytes (RFC 8200).
const VXLAN_OVERHEAD_V6: u32 = 70;
const MIN_MTU_V6: u32 = 1280;

/// Hardware address.
pub type Mac = [u8; 6];

/// A peer's pods and where they are to be found, as gossip tells it: not to be believed blindly.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerRoute {
    /// The peer's name.
    pub node: String,
    /// Address by which this node reaches it.
    pub address: IpAddr,
    /// Addresses of its pods.
    pub pod_cidr: Cidr,
}

/// A peer that is not led to, while the others are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedRoute {
    /// What was asked for.
    pub peer: PeerRoute,
    /// Why not.
    pub reason: Reason,
}

/// Why a peer is not led to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Pod traffic travels between node addresses of its own family.
    #[error("its pod CIDR or node address is of a different IP family")]
    Family,
    /// The range has no room for a pod.
    #[error("its pod CIDR is too small for a pod")]
    Narrow,
    /// The range is not (wholly) in the cluster's, so that it could draw in what is no pod traffic.
    #[error("its pod CIDR is outside the cluster CIDR")]
    OutsideCluster,
    /// The range shares addresses with this node's pods.
    #[error("its pod CIDR overlaps this node's")]
    OverlapsOwn,
    /// The range shares addresses with another peer's pods, which has the route already or comes first by name.
    #[error("its pod CIDR overlaps that of {0}")]
    OverlapsPeer(String),
    /// Nobody can be reached there: unspecified, loopback, link-wide or for many.
    #[error("its address is not a unicast address")]
    Address,
    /// The address is in the cluster's pod range: the way to it would lead through itself.
    #[error("its address is inside the cluster CIDR")]
    AddressOfPod,
    /// The address is this machine's: the kernel knows the way to those pods without us.
    #[error("its address is also assigned to this host")]
    ThisMachine,
    /// The kernel knows no way to the address.
    #[error("there is no route to its address")]
    Unreachable,
    /// More peers than [`MAX_PEERS`].
    #[error("there are more than {MAX_PEERS} peers")]
    TooMany,
    /// The peer needs the tunnel, and this node cannot set up its VXLAN device.
    #[error("it needs the VXLAN tunnel, which is unavailable: {0}")]
    NoTunnel(String),
}

/// A peer whose words are sound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// As it was told.
    pub peer: PeerRoute,
    /// Its address.
    pub address: IpAddr,
    /// Its end of the tunnel.
    pub endpoint: IpAddr,
}

/// What the kernel says of the way to an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// It is on a link (by index) that carries packets of `mtu` bytes.
    Link {
        /// The link's index.
        index: u32,
        /// Bytes.
        mtu: u32,
    },
    /// A router is between, or a link without hardware addresses.
    Routed {
        /// Bytes that the first link carries.
        mtu: u32,
    },
    /// It is this machine.
    Here,
    /// None.
    Nowhere,
}

/// What does not change while a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverlaySettings {
    /// Addresses of this node's pods.
    pub own: Cidr,
    /// Addresses of all pods.
    pub cluster: Cidr,
    /// VXLAN network identifier, 24 bits; the same on every node.
    pub vni: u32,
    /// UDP port of VXLAN; the same on every node.
    pub port: u16,
    /// Bytes that the VXLAN device carries; 0 for what the links beneath it leave.
    pub mtu: u32,
}

/// What the kernel holds for us, or should.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteTable {
    /// The VXLAN device; `None` where nobody is reached through it.
    pub tunnel: Option<Tunnel>,
    /// By pod range.
    pub routes: BTreeMap<Cidr, Hop>,
    /// On the VXLAN device: hardware addresses of the peers' ends.
    pub neighbours: BTreeMap<IpAddr, Mac>,
    /// On the VXLAN device: the peer behind a hardware address.
    pub forwards: BTreeMap<Mac, IpAddr>,
}

/// A VXLAN device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// Network identifier.
    pub vni: u32,
    /// UDP port.
    pub port: u16,
    /// Hardware address.
    pub mac: Mac,
    /// Whether it believes what it hears of who is where; must not.
    pub learning: bool,
    /// Bytes.
    pub mtu: u32,
    /// Its address, which this machine has when it speaks to pods beyond; `None` where it has none yet.
    pub address: Option<IpAddr>,
    /// Whether it is up.
    pub up: bool,
    /// Source address of the outer packets; `None` if the kernel chooses it.
    pub source: Option<IpAddr>,
}

/// Where a route leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    /// The gateway: the peer's address, or its end of the tunnel.
    pub via: IpAddr,
    /// Over what.
    pub leg: Leg,
}

/// What a route goes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leg {
    /// A link of the machine, by index.
    Link(u32),
    /// The VXLAN device.
    Tunnel,
}

/// One change of the kernel's state, to be made in the order given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteChange {
    /// Make the VXLAN device.
    MakeTunnel(Tunnel),
    /// Set size, address and state of the VXLAN device.
    AdjustTunnel(Tunnel),
    /// Remove the VXLAN device, with all that goes over it.
    RemoveTunnel,
    /// Say which peer is behind a hardware address, whatever was said before.
    Forward(Mac, IpAddr),
    /// Say which hardware address a peer's end has.
    Neighbour(IpAddr, Mac),
    /// Lead a range somewhere, wherever it led.
    Route(Cidr, Hop),
    /// Take a route away.
    RemoveRoute(Cidr, Hop),
    /// Forget an end's hardware address.
    RemoveNeighbour(IpAddr, Mac),
    /// Forget who is behind a hardware address.
    RemoveForward(Mac, IpAddr),
}

/// Sorts out whom to believe. Where two overlap, the one that `found` leads to already stays, else the first by name: so a
/// newcomer takes nothing from anybody. The same peer told twice counts once.
pub fn admit(ground: &OverlaySettings, found: &RouteTable, peers: &[PeerRoute]) -> (Vec<Admitted>, Vec<RefusedRoute>) {
    let mut sorted: Vec<Cidr> = peers.iter().map(|peer| peer.pod_cidr).collect();
    sorted.sort_unstable();
    // A wide range directly precedes a range that it covers.
    let is_contested = peers.len() > MAX_PEERS || sorted.iter().zip(sorted.iter().skip(1)).any(|(a, b)| a.overlaps(*b));
    // Every node does this after every join. Unless peers compete, it needs no index of the ranges.
    let held = if is_contested { found.held() } else { BTreeSet::new() };
    let newcomer = |peer: &PeerRoute| !held.contains(&(peer.pod_cidr, peer.address));
    let mut told: Vec<_> = peers.iter().map(|peer| (newcomer(peer), peer)).collect();
    told.sort();
    told.dedup();
    let (mut admitted, mut refused) = (Vec::new(), Vec::new());
    let mut ranges: BTreeMap<Cidr, &str> = BTreeMap::new();
    for (_, peer) in told {
        let sound = if admitted.len() < MAX_PEERS { sound(ground, peer) } else { Err(Reason::TooMany) };
        let alone = sound.and_then(|sound| match overlapping(&ranges, peer.pod_cidr) {
            Some(other) => Err(Reason::OverlapsPeer(other.to_string())),
            None => Ok(sound),
        });
        match alone {
            Ok(sound) => {
                if is_contested {
                    ranges.insert(peer.pod_cidr, &peer.node);
                }
                admitted.push(sound);
            }
            Err(reason) => refused.push(RefusedRoute { peer: peer.clone(), reason }),
        }
    }
    (admitted, refused)
}

/// What the kernel should hold, given the way to each peer; and those to whom there is none.
pub fn wanted(ground: &OverlaySettings, peers: Vec<(Admitted, Way)>) -> (RouteTable, Vec<RefusedRoute>) {
    let (mut table, mut refused) = (RouteTable::default(), Vec::new());
    let mut carried = None;
    for (Admitted { peer, address, endpoint }, way) in peers {
        let hop = match way {
            Way::Link { index, .. } => Hop { via: address, leg: Leg::Link(index) },
            Way::Routed { mtu } => {
                carried = Some(carried.map_or(mtu, |least: u32| least.min(mtu)));
                table.neighbours.insert(endpoint, mac(endpoint));
                table.forwards.insert(mac(endpoint), address);
                Hop { via: endpoint, leg: Leg::Tunnel }
            }
            Way::Here | Way::Nowhere => {
                let reason = if way == Way::Here { Reason::ThisMachine } else { Reason::Unreachable };
                refused.push(RefusedRoute { peer, reason });
                continue;
            }
        };
        table.routes.insert(peer.pod_cidr, hop);
    }
    table.tunnel = carried.and_then(|mtu| tunnel(ground, mtu));
    (table, refused)
}

/// What leads from `found` to `wanted`; nothing where they are the same. What is needed is made before what is not is
/// removed, so that traffic which may flow on does.
pub fn changes(found: &RouteTable, wanted: &RouteTable) -> Vec<RouteChange> {
    let mut changes = Vec::new();
    let mut found = found.clone();
    match (&found.tunnel, &wanted.tunnel) {
        (None, Some(tunnel)) => changes.push(RouteChange::MakeTunnel(tunnel.clone())),
        (Some(old), Some(new)) if !old.may_become(new) => {
            changes.extend([RouteChange::RemoveTunnel, RouteChange::MakeTunnel(new.clone())]);
            found.lose_tunnel();
        }
        (Some(old), Some(new)) if old != new => changes.push(RouteChange::AdjustTunnel(new.clone())),
        _ => {}
    }
    changes.extend(missing(&found.forwards, &wanted.forwards).map(|(mac, peer)| RouteChange::Forward(mac, peer)));
    changes.extend(missing(&found.neighbours, &wanted.neighbours).map(|(end, mac)| RouteChange::Neighbour(end, mac)));
    changes.extend(missing(&found.routes, &wanted.routes).map(|(range, hop)| RouteChange::Route(range, hop)));
    if found.tunnel.is_some() && wanted.tunnel.is_none() {
        changes.push(RouteChange::RemoveTunnel);
        found.lose_tunnel();
    }
    let unwanted_routes = unwanted(&found.routes, &wanted.routes);
    changes.extend(unwanted_routes.map(|(range, hop)| RouteChange::RemoveRoute(range, hop)));
    let unwanted_ends = unwanted(&found.neighbours, &wanted.neighbours);
    changes.extend(unwanted_ends.map(|(end, mac)| RouteChange::RemoveNeighbour(end, mac)));
    changes
        .extend(unwanted(&found.forwards, &wanted.forwards).map(|(mac, peer)| RouteChange::RemoveForward(mac, peer)));
    changes
}

/// A locally administered hardware address that follows from an address: `0a:58` and the bytes of an IPv4 address; `0e` and those
/// of an IPv6 address folded into five, so that addresses which differ within 40 consecutive bits never share one.
pub fn mac(address: IpAddr) -> Mac {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            [0x0a, 0x58, a, b, c, d]
        }
        IpAddr::V6(address) => {
            let bits = address.to_bits();
            let [.., a, b, c, d, e] = (bits ^ (bits >> 40) ^ (bits >> 80) ^ (bits >> 120)).to_be_bytes();
            [0x0e, a, b, c, d, e]
        }
    }
}

/// A node's end of the tunnel. The first address of an IPv6 range is an anycast address (RFC 4291), so the gateway's is used.
fn tunnel_end(pods: Cidr) -> Option<IpAddr> {
    pods.nth(u32::from(pods.family() == IpFamily::V6))
}

fn is_unicast(address: IpAddr) -> bool {
    let is_reserved = match address {
        // 0.0.0.0/8 is "this network", 240.0.0.0/4 reserved.
        IpAddr::V4(address) => matches!(address.octets(), [0 | 240.., ..]),
        IpAddr::V6(address) => address.is_unspecified() || address.is_unicast_link_local(),
    };
    !is_reserved && !address.is_loopback() && !address.is_multicast()
}

impl RouteTable {
    /// Which range is led to which peer.
    fn held(&self) -> BTreeSet<(Cidr, IpAddr)> {
        let peer = |hop: &Hop| match hop.leg {
            Leg::Link(_) => Some(hop.via),
            Leg::Tunnel => self.neighbours.get(&hop.via).and_then(|mac| self.forwards.get(mac)).copied(),
        };
        self.routes.iter().filter_map(|(range, hop)| Some((*range, peer(hop)?))).collect_tree()
    }

    fn lose_tunnel(&mut self) {
        self.tunnel = None;
        self.neighbours.clear();
        self.forwards.clear();
        self.routes.retain(|_, hop| hop.leg != Leg::Tunnel);
    }
}

impl Tunnel {
    /// Whether the kernel can change the device into `other` without making it anew.
    fn may_become(&self, other: &Self) -> bool {
        (self.vni, self.port, self.mac, self.learning) == (other.vni, other.port, other.mac, other.learning)
            && self.source == other.source
    }
}

fn tunnel(ground: &OverlaySettings, carried: u32) -> Option<Tunnel> {
    let address = tunnel_end(ground.own)?;
    let mtu = if ground.mtu > 0 { ground.mtu } else { tunnel_mtu(ground.own.family(), carried) };
    let (vni, port, mac) = (ground.vni, ground.port, mac(address));
    Some(Tunnel { vni, port, mac, learning: false, mtu, address: Some(address), up: true, source: None })
}

fn sound(ground: &OverlaySettings, peer: &PeerRoute) -> Result<Admitted, Reason> {
    let (family, address) = (ground.own.family(), peer.address);
    if !family.has(address) || peer.pod_cidr.family() != family {
        return Err(Reason::Family);
    }
    if ground.own.overlaps(peer.pod_cidr) {
        return Err(Reason::OverlapsOwn);
    }
    if !ground.cluster.covers(peer.pod_cidr) {
        return Err(Reason::OutsideCluster);
    }
    let endpoint =
        tunnel_end(peer.pod_cidr).filter(|_| !peer.pod_cidr.host_offsets().is_empty()).ok_or(Reason::Narrow)?;
    if !is_unicast(address) {
        return Err(Reason::Address);
    }
    if ground.cluster.contains(peer.address) || ground.own.contains(peer.address) {
        return Err(Reason::AddressOfPod);
    }
    Ok(Admitted { peer: peer.clone(), address, endpoint })
}

/// Who of the disjoint `ranges` overlaps `range`: only its neighbours in order can.
fn overlapping<'a>(ranges: &BTreeMap<Cidr, &'a str>, range: Cidr) -> Option<&'a str> {
    let near = ranges.range(..=range).next_back().into_iter().chain(ranges.range(range..).next());
    near.into_iter().find(|(other, _)| other.overlaps(range)).map(|(_, node)| *node)
}

#[cfg(test)]
mod tests;
