//! A packet capture on all links of a segment, which looks for the tests' traffic in plain text.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};

use super::traffic::{Background, Flow, MARKER, PORT, in_namespace};
use crate::mesh::harness::process::pin;
use crate::mesh::harness::{Machine, Segment};

/// Holds the frames of many seconds, in case the reader gets no CPU time.
const BUFFER_BYTES: usize = 128 << 20;
/// All headers and a marker fit into this much of a frame.
const SNAPSHOT_BYTES: usize = 512;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The start of a WireGuard transport data message.
const WIREGUARD_DATA: [u8; 4] = [4, 0, 0, 0];

pub struct Capture(Background<Reader>);

struct Reader {
    socket: File,
    ignored_mac: Vec<u8>,
    /// The names of flows, and the addresses of TCP packets of the servers' port: a SYN has no marker.
    plain: BTreeSet<String>,
    has_wireguard: bool,
}

impl Capture {
    /// Ignores the frames from and to `outside`, a client that is not a node.
    pub fn start(segment: &Segment, outside: &Machine) -> Self {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
        let packets = in_namespace(&pin(segment.namespace()), open).unwrap();
        setsockopt(&packets, sockopt::RcvBufForce, &BUFFER_BYTES).unwrap();
        let ignored_mac = outside.mac().split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
        let reader = Reader { socket: packets.into(), ignored_mac, plain: BTreeSet::new(), has_wireguard: false };
        Self(Background::start(reader, Reader::drain))
    }

    pub fn assert_encrypted(self) {
        let reader = self.finish();
        assert!(reader.plain.is_empty(), "found in plain text: {:#?}", reader.plain);
        assert!(reader.has_wireguard, "the capture has no WireGuard packet");
    }

    pub fn assert_plain(self, flows: &[Flow]) {
        let plain = self.finish().plain;
        let missing: Vec<_> = flows.iter().map(|flow| &flow.name).filter(|name| !plain.contains(*name)).collect();
        assert!(missing.is_empty(), "not found in plain text: {missing:#?}");
        assert!(plain.iter().any(|found| found.starts_with("TCP")), "the capture recognizes no TCP header");
    }

    fn finish(self) -> Reader {
        let mut reader = self.0.finish();
        reader.drain();
        reader
    }
}

impl Reader {
    fn drain(&mut self) {
        let mut frame = [0; SNAPSHOT_BYTES];
        while self.socket.read(&mut frame).is_ok_and(|length| length > 0) {
            if !frame[..12].chunks(6).any(|mac| mac == self.ignored_mac.as_slice()) {
                self.inspect(&frame);
            }
            frame.fill(0);
        }
    }

    fn inspect(&mut self, frame: &[u8]) {
        if let Some(start) = frame.windows(MARKER.len()).position(|bytes| bytes == MARKER.as_bytes()) {
            let name = frame[start + MARKER.len()..].iter().take_while(|byte| **byte != b'.');
            self.plain.insert(name.copied().map(char::from).collect());
        }
        let ipv4 = |at: usize| IpAddr::from(<[u8; 4]>::try_from(&frame[at..at + 4]).unwrap());
        let ipv6 = |at: usize| IpAddr::from(<[u8; 16]>::try_from(&frame[at..at + 16]).unwrap());
        let (protocol, from, to, transport) = match [frame[12], frame[13]] {
            [0x08, 0x00] => (frame[23], ipv4(26), ipv4(30), &frame[34..]),
            [0x86, 0xdd] => (frame[20], ipv6(22), ipv6(38), &frame[54..]),
            _ => return,
        };
        self.has_wireguard |= protocol == UDP && transport[8..].starts_with(&WIREGUARD_DATA);
        if protocol == TCP && transport[..4].chunks(2).any(|port| port == PORT.to_be_bytes()) {
            self.plain.insert(format!("TCP from {from} to {to} with the flags {:#04x}", transport[13]));
        }
    }
}
