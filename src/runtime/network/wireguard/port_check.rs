//! Checks that datagrams pass in both directions between the WireGuard ports of a joining node and a member.
//!
//! A device responds only to its peers, and it owns the port. Both ends therefore use raw sockets, which receive a copy of
//! each datagram that the firewall has accepted, whether or not a device exists. A device drops the probes.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures::future::select_all;
use shoal_model::IpFamily;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until, timeout};

/// The start of each probe. No WireGuard message starts like this.
const MAGIC: [u8; 4] = *b"shoj";
const UDP_HEADER_BYTES: usize = 8;
/// The magic, the nonce, the kind and the destination address.
const PAYLOAD_BYTES: usize = 4 + 16 + 1 + 16;
const RESEND_INTERVAL: Duration = Duration::from_millis(200);
/// How long a joining node waits for a reply.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member waits for the first request, which follows the responses of the other members.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a member waits for another request, in case its reply was lost.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A member's invitation could take the joining node's port in a NAT router, so the node gets a head start.
const INVITATION_DELAY: Duration = Duration::from_millis(400);

/// One end of a check.
pub struct PortCheck {
    port: u16,
    /// Identifies the check.
    nonce: [u8; 16],
    /// One for each address family of the host.
    sockets: Vec<UdpSocket>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// From the joining node.
    Request,
    /// From a member that has received a request.
    Reply,
    /// From a member that has received none. It opens the member's own firewall or NAT, as a handshake would.
    Invitation,
}

struct Probe {
    kind: Kind,
    from: SocketAddr,
    /// The address that the sender used. Behind NAT, it is not an address of this host.
    to: IpAddr,
}

impl PortCheck {
    /// Starts to receive the probes with this nonce at `port`.
    pub fn open(port: u16, nonce: [u8; 16]) -> io::Result<Self> {
        let mut sockets = Vec::new();
        for family in IpFamily::ALL {
            match open_receiver(family) {
                Ok(socket) => sockets.push(socket),
                // The kernel may lack IPv6.
                Err(_) if family == IpFamily::V6 => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self { port, nonce, sockets })
    }

    /// The joining node's end. Returns whether a member has replied.
    pub async fn request(&self, members: &[SocketAddr]) -> bool {
        let exchange = async {
            let mut resend_at = Instant::now();
            loop {
                match self.receive_until(resend_at).await {
                    Some(Probe { kind: Kind::Reply, .. }) => return,
                    Some(Probe { kind: Kind::Invitation, from, to }) => self.send(Kind::Request, Some(to), from),
                    Some(_) => {}
                    None => {
                        members.iter().for_each(|member| self.send(Kind::Request, None, *member));
                        resend_at = Instant::now() + RESEND_INTERVAL;
                    }
                }
            }
        };
        timeout(CHECK_TIMEOUT, exchange).await.is_ok()
    }

    /// A member's end. `node` has the addresses at which the joining node may be reachable.
    pub async fn respond(&self, node: &[SocketAddr]) {
        let exchange = async {
            let mut wake_at = Instant::now() + INVITATION_DELAY;
            let mut has_replied = false;
            loop {
                match self.receive_until(wake_at).await {
                    Some(Probe { kind: Kind::Request, from, to }) => {
                        self.send(Kind::Reply, Some(to), from);
                        has_replied = true;
                        wake_at = Instant::now() + NEXT_REQUEST_TIMEOUT;
                    }
                    Some(_) => {}
                    None if has_replied => return,
                    None => {
                        node.iter().for_each(|address| self.send(Kind::Invitation, None, *address));
                        wake_at = Instant::now() + RESEND_INTERVAL;
                    }
                }
            }
        };
        let _ = timeout(FIRST_REQUEST_TIMEOUT, exchange).await;
    }

    async fn receive_until(&self, deadline: Instant) -> Option<Probe> {
        let receivers = self.sockets.iter().map(|socket| Box::pin(self.receive(socket)));
        tokio::select! {
            biased;
            () = sleep_until(deadline) => None,
            (probe, ..) = select_all(receivers) => Some(probe),
        }
    }

    async fn receive(&self, socket: &UdpSocket) -> Probe {
        let mut buffer = [0; 256];
        loop {
            if let Ok((length, sender)) = socket.recv_from(&mut buffer).await
                && let Some(probe) = buffer.get(..length).and_then(|packet| self.decode(packet, sender))
            {
                return probe;
            }
        }
    }

    fn decode(&self, packet: &[u8], mut from: SocketAddr) -> Option<Probe> {
        // Only an IPv4 socket also returns the IP header.
        let header_bytes = if from.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
        let (header, payload) = packet.get(header_bytes..)?.split_first_chunk::<UDP_HEADER_BYTES>()?;
        let [source_high, source_low, destination_high, destination_low, ..] = *header;
        let (kind, to) = payload.strip_prefix(&MAGIC)?.strip_prefix(&self.nonce)?.split_first()?;
        let kind = [Kind::Request, Kind::Reply, Kind::Invitation].into_iter().find(|known| *known as u8 == *kind)?;
        let to = Ipv6Addr::from(*to.first_chunk::<16>()?).to_canonical();
        from.set_port(u16::from_be_bytes([source_high, source_low]));
        (u16::from_be_bytes([destination_high, destination_low]) == self.port).then_some(Probe { kind, from, to })
    }

    /// A probe that cannot be sent counts as lost.
    fn send(&self, kind: Kind, source: Option<IpAddr>, target: SocketAddr) {
        if let Err(error) = self.try_send(kind, source, target) {
            tracing::debug!(%error, %target, "failed to probe a WireGuard port");
        }
    }

    fn try_send(&self, kind: Kind, source: Option<IpAddr>, target: SocketAddr) -> io::Result<()> {
        let socket = Socket::new(Domain::for_address(target), Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        // Like a device, reply from the address that was used. If it is not local, the route chooses the source.
        if let Some(source) = source {
            let _ = socket.bind(&SocketAddr::new(source, 0).into());
        }
        let mut host = target;
        host.set_port(0);
        socket.connect(&host.into())?;
        let source = socket.local_addr()?.as_socket().ok_or(ErrorKind::AddrNotAvailable)?.ip();
        let payload = [&MAGIC[..], &self.nonce, &[kind as u8], &mapped_octets(target.ip())].concat();
        socket.send(&datagram(SocketAddr::new(source, self.port), target, &payload)).map(drop)
    }
}

/// The filter keeps the host's other UDP traffic from filling the socket's buffer.
fn open_receiver(family: IpFamily) -> io::Result<UdpSocket> {
    // The opcodes of classic BPF, from `linux/filter.h`.
    const LOAD_X_IP_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_X_CONSTANT: u16 = 0x01;
    const LOAD_WORD_AFTER_X: u16 = 0x40;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let (domain, skip_header) =
        if family == IpFamily::V4 { (Domain::IPV4, LOAD_X_IP_HEADER_LENGTH) } else { (Domain::IPV6, LOAD_X_CONSTANT) };
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    socket.attach_filter(&[
        SockFilter::new(skip_header, 0, 0, 0),
        SockFilter::new(LOAD_WORD_AFTER_X, 0, 0, UDP_HEADER_BYTES as u32),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, u32::from_be_bytes(MAGIC)),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ])?;
    UdpSocket::from_std(OwnedFd::from(socket).into())
}

/// A UDP datagram with its checksum (RFC 768). The pseudo-headers of IPv4 and IPv6 have the same sum, apart from the
/// addresses, and the prefix of a mapped IPv4 address adds zero in one's complement.
fn datagram(from: SocketAddr, to: SocketAddr, payload: &[u8]) -> Vec<u8> {
    const UDP: u16 = 17;
    let length = ((UDP_HEADER_BYTES + PAYLOAD_BYTES) as u16).to_be_bytes();
    let header = [from.port().to_be_bytes(), to.port().to_be_bytes(), length].concat();
    let addresses = [mapped_octets(from.ip()), mapped_octets(to.ip())].concat();
    // The last byte pads a payload of odd length.
    let covered = [&addresses[..], &UDP.to_be_bytes(), &length, &header, payload, &[0]].concat();
    let sum = covered.as_chunks::<2>().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    // Zero would mean that there is no checksum.
    let checksum = if sum == u16::MAX { sum } else { !sum };
    [&header[..], &checksum.to_be_bytes(), payload].concat()
}

fn mapped_octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket stands for the device that has the port.
    async fn device(host: &str) -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind((host, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn port_check_passes_beside_a_device_in_both_families() {
        for host in ["127.0.0.1", "::1"] {
            let (member_device, member_at) = device(host).await;
            let (_node_device, node_at) = device(host).await;
            let member = PortCheck::open(member_at.port(), [1; 16]).unwrap();
            let node = PortCheck::open(node_at.port(), [1; 16]).unwrap();
            // With no address of the member, only its invitation can start the exchange.
            for known in [&[][..], &[member_at]] {
                let invited = [node_at];
                tokio::select! {
                    has_reply = node.request(known) => assert!(has_reply, "{host} {known:?}"),
                    () = member.respond(&invited) => panic!("{host}: the member ended first"),
                }
            }
            // The kernel delivers only a datagram with a valid checksum.
            let received = timeout(CHECK_TIMEOUT, member_device.recv_from(&mut [0; 64])).await;
            assert_eq!(received.unwrap().unwrap(), (PAYLOAD_BYTES, node_at));
        }
    }

    #[tokio::test]
    async fn port_check_ignores_other_checks_and_ports() {
        let check = PortCheck::open(7, [1; 16]).unwrap();
        let from: SocketAddr = "[::1]:5".parse().unwrap();
        for (nonce, port, is_accepted) in [(1, 7, true), (2, 7, false), (1, 8, false)] {
            let payload = [&MAGIC[..], &[nonce; 16], &[Kind::Reply as u8], &[0; 16]].concat();
            let packet = datagram(from, SocketAddr::new(from.ip(), port), &payload);
            assert_eq!(check.decode(&packet, from).is_some(), is_accepted, "{nonce} {port}");
            assert!((0..packet.len()).all(|length| check.decode(&packet[..length], from).is_none()));
        }
    }
}
