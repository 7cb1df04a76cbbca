//! ICMP echo requests through the WireGuard device. A peer's kernel replies, also while its node process is stopped.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use nix::sys::socket::{setsockopt, sockopt};
use shoal_model::IpFamily;
use shoal_node::net::wireguard::TunnelProbe;
use shoal_world::entropy::{Entropy as _, SystemEntropy};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;

/// Holds one packet for each of several thousand peers.
const BUFFER_BYTES: usize = 4 << 20;

/// Sends probes of one address family, and receives their replies.
pub struct TunnelProber {
    device: String,
    family: IpFamily,
    /// The identifier, sequence number and payload of each request. It is random, so that outsiders cannot forge replies.
    token: [u8; 20],
    /// A raw socket. It is not bound to the device, which may be replaced, and which a reply may bypass during a switch.
    replies: UdpSocket,
}

impl TunnelProber {
    pub fn open(device: String, family: IpFamily) -> io::Result<Self> {
        let socket = open_socket(family)?;
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES);
        let replies = UdpSocket::from_std(OwnedFd::from(socket).into())?;
        let mut token = [0; 20];
        SystemEntropy::new().fill(&mut token);
        Ok(Self { device, family, token, replies })
    }

    /// A probe that cannot be sent counts as lost.
    pub fn send(&self, probes: &[TunnelProbe]) {
        let request = self.request();
        for probe in probes {
            if let Err(error) = self.send_one(&request, probe.source, probe.target) {
                tracing::debug!(%error, peer = %probe.target, "failed to send a WireGuard probe");
            }
        }
    }

    /// Returns the source address of the next reply. Cancel safe.
    pub async fn receive(&self) -> IpAddr {
        let reply_type = if self.family == IpFamily::V4 { 0 } else { 129 };
        let mut buffer = [0; 128];
        loop {
            // Matched from the end, because only an IPv4 socket also returns the IP header.
            if let Ok((length, sender)) = self.replies.recv_from(&mut buffer).await
                && let Some([.., kind, 0, _, _]) =
                    buffer.get(..length).and_then(|bytes| bytes.strip_suffix(&self.token))
                && *kind == reply_type
            {
                return sender.ip();
            }
        }
    }

    fn send_one(&self, request: &[u8], source: IpAddr, target: IpAddr) -> io::Result<()> {
        let socket = open_socket(self.family)?;
        // With IPv6, an interface in `IPV6_PKTINFO` would be only a hint.
        socket.bind_device(Some(self.device.as_bytes()))?;
        socket.bind(&SocketAddr::new(source, 0).into())?;
        socket.send_to(request, &SocketAddr::new(target, 0).into()).map(drop)
    }

    /// The kernel computes the checksum of ICMPv6 itself.
    fn request(&self) -> Vec<u8> {
        let kind = if self.family == IpFamily::V4 { 8 } else { 128 };
        let sum = self.token.as_chunks::<2>().0.iter().fold(u16::from_be_bytes([kind, 0]), |sum, word| {
            let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
            sum + u16::from(carry)
        });
        [&[kind, 0][..], &(!sum).to_be_bytes(), &self.token].concat()
    }
}

fn open_socket(family: IpFamily) -> io::Result<Socket> {
    match family {
        IpFamily::V4 => Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4)),
        IpFamily::V6 => Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6)),
    }
}
