//! Parses a TCP SYN, and builds the IP packets that replay or reject it (RFC 9293).

use std::net::{IpAddr, SocketAddr};

const TCP: u8 = 6;
const HOP_LIMIT: u8 = 64;
const MIN_TCP_HEADER: usize = 20;
const RST_ACK: u8 = 0x14;

/// The first packet of a TCP connection, without the data of TCP Fast Open, which the client sends again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SynPacket {
    pub client: SocketAddr,
    /// The address of the Service that the client connects to.
    pub service: SocketAddr,
    sequence: u32,
    /// The TCP header with its options.
    header: Vec<u8>,
}

impl SynPacket {
    /// `None` if the packet is truncated, is not TCP, or has IPv6 extension headers.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let first = *packet.first()?;
        let (source, destination, segment): (IpAddr, IpAddr, _) = match first >> 4 {
            4 if packet.get(9) == Some(&TCP) => {
                let segment = packet.get(usize::from(first & 0xf) * 4..)?;
                (bytes::<4>(packet, 12)?.into(), bytes::<4>(packet, 16)?.into(), segment)
            }
            6 if packet.get(6) == Some(&TCP) => {
                (bytes::<16>(packet, 8)?.into(), bytes::<16>(packet, 24)?.into(), packet.get(40..)?)
            }
            _ => return None,
        };
        let length = Some(usize::from(segment.get(12)? >> 4) * 4).filter(|length| *length >= MIN_TCP_HEADER)?;
        Some(Self {
            client: SocketAddr::new(source, u16::from_be_bytes(bytes(segment, 0)?)),
            service: SocketAddr::new(destination, u16::from_be_bytes(bytes(segment, 2)?)),
            sequence: u32::from_be_bytes(bytes(segment, 4)?),
            header: segment.get(..length)?.to_vec(),
        })
    }

    pub(super) fn replay(&self) -> Vec<u8> {
        ip_packet(self.client.ip(), self.service.ip(), self.header.clone())
    }

    pub(super) fn reset(&self) -> Vec<u8> {
        let header = [
            &self.service.port().to_be_bytes()[..],
            &self.client.port().to_be_bytes(),
            &[0; 4],
            &self.sequence.wrapping_add(1).to_be_bytes(),
            &[0x50, RST_ACK, 0, 0, 0, 0, 0, 0],
        ];
        ip_packet(self.service.ip(), self.client.ip(), header.concat())
    }
}

/// Wraps a TCP header and computes its checksum, which a packet from a veth link lacks. The kernel fills in the
/// checksum of an IPv4 header.
fn ip_packet(source: IpAddr, destination: IpAddr, mut segment: Vec<u8>) -> Vec<u8> {
    let octets = |address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [octets(source), octets(destination)].concat();
    // A TCP header has at most 60 bytes.
    let length = segment.len() as u8;
    segment.splice(16..18, [0, 0]);
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, length], &segment].concat());
    segment.splice(16..18, sum.to_be_bytes());
    let head: &[u8] = if source.is_ipv4() {
        &[0x45, 0, 0, 20 + length, 0, 0, 0x40, 0, HOP_LIMIT, TCP, 0, 0]
    } else {
        &[0x60, 0, 0, 0, 0, length, TCP, HOP_LIMIT]
    };
    [head, &addresses, &segment].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 = bytes.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

fn bytes<const N: usize>(packet: &[u8], offset: usize) -> Option<[u8; N]> {
    packet.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From port 40000 to port 80, with sequence number 7, a wrong checksum and the MSS option.
    const HEADER: [u8; 24] =
        [0x9c, 0x40, 0, 80, 0, 0, 0, 7, 0, 0, 0, 0, 0x60, 2, 0xff, 0xff, 1, 2, 0, 0, 2, 4, 5, 0xb4];

    #[test]
    fn held_syn_is_replayed_and_reset_with_valid_checksums() {
        for (client, service, addresses, start) in [("10.244.0.2", "10.96.0.5", 12, 20), ("fd00::2", "fd01::5", 8, 40)]
        {
            let (client, service) = (client.parse().unwrap(), service.parse().unwrap());
            let packet = ip_packet(client, service, HEADER.to_vec());
            let syn = SynPacket::parse(&[&packet[..], b"fast open"].concat()).unwrap();
            assert_eq!((syn.client, syn.service), (SocketAddr::new(client, 40_000), SocketAddr::new(service, 80)));
            assert_eq!(syn.replay(), packet);
            let reset = syn.reset();
            assert_eq!(SynPacket::parse(&reset).map(|reset| reset.service), Some(syn.client));
            assert_eq!(reset[start + 8..start + 14], [0, 0, 0, 8, 0x50, RST_ACK]);
            for packet in [&packet, &reset] {
                let pseudo = [0, TCP, 0, (packet.len() - start) as u8];
                assert_eq!(checksum(&[&packet[addresses..], &pseudo].concat()), 0);
            }
            assert!((0..packet.len()).all(|length| SynPacket::parse(&packet[..length]).is_none()));
        }
    }
}
