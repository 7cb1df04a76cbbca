//! Probe packets between the bridge addresses of two nodes, and the sockets that carry them.
//!
//! A probe is an ICMP echo request, so a peer's kernel answers it even if the node process is stopped or older. It must test a
//! path that the routes do not take yet, so it is sent to an explicit next hop. It is received from a rule in the prerouting
//! hook: after the host's ingress filters, which pod traffic must pass too, but before `rp_filter`.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::libc;
use shoal_node::net::routes::Mac;
use shoal_node::net::routes::paths::PeerPath;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};

use super::nflog::PacketLog;
use crate::Error;
use crate::network::{IpFamily, link};
use crate::nft::NftFamily;
use crate::nft::kept::KeptTable;

/// The first bytes of a probe's payload.
pub const MAGIC: [u8; 4] = *b"shpr";
/// Bytes of the ICMP message: header, magic, path with padding, nonce.
const ICMP_LENGTH: u8 = 24;
const HOP_LIMIT: u8 = 64;
/// The lowest log group that is used; programs such as ulogd use small numbers.
const FIRST_GROUP: u16 = 0x8000;

/// A probe or its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbePacket {
    /// The sender's bridge address.
    pub source: IpAddr,
    /// The receiver's bridge address.
    pub destination: IpAddr,
    /// Whether it is an echo reply.
    pub is_reply: bool,
    /// The path that the request was sent on.
    pub path: PeerPath,
    /// Chosen by the prober, and echoed in the reply.
    pub nonce: u64,
}

/// The numbers that differ between ICMP and ICMPv6.
struct Layout {
    ether_type: u16,
    header_length: u8,
    protocol_at: u8,
    protocol: u8,
    /// Offset of the source address; the destination follows it.
    source_at: usize,
    /// Types of request and reply.
    echo: [u8; 2],
}

const V4: Layout =
    Layout { ether_type: 0x0800, header_length: 20, protocol_at: 9, protocol: 1, source_at: 12, echo: [8, 0] };
const V6: Layout =
    Layout { ether_type: 0x86dd, header_length: 40, protocol_at: 6, protocol: 58, source_at: 8, echo: [128, 129] };

fn layout(family: IpFamily) -> &'static Layout {
    if family == IpFamily::V4 { &V4 } else { &V6 }
}

impl ProbePacket {
    /// The whole IP packet.
    fn encode(&self) -> Vec<u8> {
        let Layout { protocol, echo: [request, reply], .. } = *layout(IpFamily::of(self.source));
        let addresses = [octets(self.source), octets(self.destination)].concat();
        let kind = if self.is_reply { reply } else { request };
        let path = [u8::from(self.path == PeerPath::Tunnel), 0, 0, 0];
        let icmp = |[high, low]: [u8; 2]| {
            [&[kind, 0, high, low, 0x53, 0x48, 0, 0][..], &MAGIC, &path, &self.nonce.to_be_bytes()].concat()
        };
        if self.source.is_ipv4() {
            let header = |[high, low]: [u8; 2]| {
                [&[0x45, 0, 0, 20 + ICMP_LENGTH, 0, 0, 0x40, 0, HOP_LIMIT, protocol, high, low][..], &addresses]
                    .concat()
            };
            return [header(checksum(&header([0; 2]))), icmp(checksum(&icmp([0; 2])))].concat();
        }
        let summed = [&addresses[..], &[0, ICMP_LENGTH, 0, protocol], &icmp([0; 2])].concat();
        [&[0x60, 0, 0, 0, 0, ICMP_LENGTH, protocol, HOP_LIMIT][..], &addresses, &icmp(checksum(&summed))].concat()
    }

    fn decode(family: IpFamily, packet: &[u8]) -> Option<Self> {
        let layout = layout(family);
        let (header, icmp) = packet.split_at_checked(layout.header_length.into())?;
        let addresses = header.get(layout.source_at..)?;
        let (source, destination) = addresses.split_at_checked(addresses.len() / 2)?;
        let is_probe =
            header.get(usize::from(layout.protocol_at)) == Some(&layout.protocol) && icmp.get(8..12)? == MAGIC;
        let kind = layout.echo.iter().position(|kind| icmp.first() == Some(kind)).filter(|_| is_probe)?;
        Some(Self {
            source: address(source)?,
            destination: address(destination)?,
            is_reply: kind == 1,
            path: if *icmp.get(12)? == 0 { PeerPath::Direct } else { PeerPath::Tunnel },
            nonce: u64::from_be_bytes(icmp.get(16..24)?.try_into().ok()?),
        })
    }
}

/// The sockets of one address family.
pub struct ProbeSockets {
    family: IpFamily,
    /// Sends complete IP packets; the address given with a packet is only its next hop.
    raw: Socket,
    /// Sends frames on the VXLAN device.
    frames: Socket,
    log: PacketLog,
}

impl ProbeSockets {
    /// Opens the sockets in the network namespace of the calling thread. `table` is the name of the node's nftables table.
    pub fn open(family: IpFamily, table: &str) -> io::Result<Self> {
        let domain = if family == IpFamily::V4 { Domain::IPV4 } else { Domain::IPV6 };
        let hash = link::digest(table.bytes().chain(family.name().bytes()));
        Ok(Self {
            family,
            raw: Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?,
            frames: Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?,
            log: PacketLog::open(FIRST_GROUP + (hash % 0x4000) as u16)?,
        })
    }

    /// The table that copies the probes for the bridge address `own` to these sockets. It is not written yet.
    pub fn capture(&self, table: &str, own: IpAddr) -> KeptTable {
        let (ip, group) = (NftFamily::of(self.family).ip, self.log.group());
        let (protocol, magic) = (layout(self.family).protocol, u32::from_be_bytes(MAGIC));
        let frame = format!(
            "  chain prerouting {{
    type filter hook prerouting priority filter + 5; policy accept;
    {ip} daddr {own} meta l4proto {protocol} @th,64,32 {magic:#x} log group {group}
  }}
"
        );
        KeptTable::in_family(ip, capture_table(table), frame)
    }

    /// Sends a packet unencapsulated to the peer with the node address `next_hop`.
    pub fn send_direct(&self, packet: &ProbePacket, next_hop: IpAddr) -> io::Result<()> {
        let send = |packet: &ProbePacket| self.raw.send_to(&packet.encode(), &SocketAddr::new(next_hop, 0).into());
        if packet.is_reply || next_hop.is_ipv6() {
            return send(packet).map(drop);
        }
        // An ARP request names the source of the packet that waits for it: first the oldest, on retries the newest. A peer with
        // strict `rp_filter` ignores one that names the bridge address until its route is direct. So the probe goes between two
        // packets from the node address, which the kernel fills in. The peer discards them.
        let plain = ProbePacket { source: self.family.unspecified(), destination: next_hop, is_reply: true, ..*packet };
        [&plain, packet, &plain].into_iter().try_for_each(|packet| send(packet).map(drop))
    }

    /// Sends a packet through the VXLAN device `index` to the peer whose device has the address `mac`.
    pub fn send_tunnelled(&self, packet: &ProbePacket, index: u32, mac: Mac) -> io::Result<()> {
        self.frames.send_to(&packet.encode(), &link_address(index, layout(self.family).ether_type, mac)).map(drop)
    }

    /// The next probe packet, with the index of the link that it arrived on.
    pub async fn receive(&self) -> (u32, ProbePacket) {
        loop {
            if let Some((link, bytes)) = self.log.receive().await
                && let Some(packet) = ProbePacket::decode(self.family, &bytes)
            {
                return (link, packet);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Removes the table that captures the probes of `family`, if there is one.
pub async fn destroy(table: &str, family: IpFamily) -> Result<(), Error> {
    KeptTable::destroy_in_family(NftFamily::of(family).ip, &capture_table(table)).await
}

fn capture_table(table: &str) -> String {
    format!("{table}-probes")
}

fn link_address(index: u32, ether_type: u16, [a, b, c, d, e, f]: Mac) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is a socket address type, and the length is its own.
    unsafe {
        *storage.view_as::<libc::sockaddr_ll>() = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: ether_type.to_be(),
            sll_ifindex: index as i32,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        };
        SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t)
    }
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks(2).map(|pair| pair.iter().fold(0, |word, byte| word << 8 | u32::from(*byte)));
    let sum: u32 = words.sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!((folded + (folded >> 16)) as u16)).to_be_bytes()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_round_trips_and_truncated_packets_are_rejected() {
        for (source, destination) in [("10.244.0.1", "10.244.1.1"), ("fd00::1", "fd00:0:0:1::1")] {
            let (source, destination) = (source.parse().unwrap(), destination.parse().unwrap());
            let probe = ProbePacket { source, destination, is_reply: true, path: PeerPath::Tunnel, nonce: 77 };
            let (bytes, family) = (probe.encode(), IpFamily::of(source));
            assert_eq!(ProbePacket::decode(family, &bytes), Some(probe));
            assert!((0..bytes.len()).all(|length| ProbePacket::decode(family, &bytes[..length]).is_none()));
        }
    }
}
