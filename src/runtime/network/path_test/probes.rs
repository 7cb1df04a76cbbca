//! Blocking DNS, TCP and ICMP probes, sent from the network namespace of the calling thread.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::libc;
use rand::RngExt as _;
use shoal_world::entropy::{Entropy as _, SystemEntropy};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::time::Instant;

use super::{PathOutcome, PathTarget};
use crate::network::IpFamily;

/// Datagrams sent before a probe fails, and the wait after each.
const ATTEMPTS: u32 = 4;
const RESEND_AFTER: Duration = Duration::from_millis(400);
/// Long enough for one retransmission of the SYN.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of an ordinary echo request with its IP header, in bytes.
const SMALL_PACKET: usize = 84;
/// The search for the largest packet starts here: every IPv4 host must accept this size.
const MIN_MTU: usize = 576;
const DNS_PORT: u16 = 53;
/// A port that pods do not listen on (RFC 863).
const DISCARD_PORT: u16 = 9;

/// Probes one destination.
pub fn check(target: &PathTarget) -> PathOutcome {
    let outcome = match target {
        PathTarget::Dns { server, name } => dns(*server, name).map(|()| PathOutcome::Reached),
        PathTarget::Api(address) => connect(*address).map(|_| PathOutcome::Reached).map_err(|error| failure(&error)),
        PathTarget::Node { bridge, pods, .. } => node(*bridge, pods).map_err(|error| failure(&error)),
    };
    outcome.unwrap_or_else(PathOutcome::Failed)
}

fn failure(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "no response".into(),
        _ => error.to_string(),
    }
}

fn dns(server: SocketAddr, name: &str) -> Result<(), String> {
    let query = dns_query(name, IpFamily::of(server.ip()));
    let udp = dns_over_udp(server, &query).map_err(|error| format!("{} over UDP", failure(&error)))?;
    let tcp = dns_over_tcp(server, &query).map_err(|error| format!("{} over TCP", failure(&error)))?;
    // Bytes 6 and 7 of the header count the answers.
    if [udp, tcp].iter().any(|response| response.get(6..8).is_none_or(|count| count == [0, 0])) {
        return Err(format!("the server has no address for {name}"));
    }
    Ok(())
}

/// A recursive query for the A or AAAA record of `name` (RFC 1035, 4.1).
fn dns_query(name: &str, family: IpFamily) -> Vec<u8> {
    let mut query = SystemEntropy::new().fork().random::<[u8; 2]>().to_vec();
    query.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.').filter(|label| !label.is_empty()) {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, if family == IpFamily::V4 { 1 } else { 28 }, 0, 1]);
    query
}

fn dns_over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    exchange(&udp_socket(server)?, query, ATTEMPTS, |response| response.get(..2) == query.get(..2))
}

fn dns_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = connect(server)?;
    stream.set_read_timeout(Some(TCP_TIMEOUT))?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

fn node(bridge: IpAddr, pods: &[IpAddr]) -> io::Result<PathOutcome> {
    let mtu = route_mtu(bridge)?;
    let mut tcp_error = None;
    for pod in pods.iter().copied().filter(|pod| ping(*pod, SMALL_PACKET, ATTEMPTS).is_ok()) {
        // Some firewalls, such as ufw, forward ICMP and nothing else. A refusal shows that TCP gets through.
        match connect(SocketAddr::new(pod, DISCARD_PORT)) {
            Err(error) if error.kind() != ErrorKind::ConnectionRefused => tcp_error = Some(error),
            _ => return Ok(measure(pod, mtu)),
        }
    }
    if let Some(error) = tcp_error {
        return Ok(PathOutcome::Failed(format!("{} over TCP, although ICMP passes", failure(&error))));
    }
    let answers_ping = ping(bridge, SMALL_PACKET, ATTEMPTS).is_ok();
    if !answers_ping {
        // The other host may drop ICMP that is addressed to itself.
        dns_over_udp(SocketAddr::new(bridge, DNS_PORT), &dns_query("shoal-edge.invalid", IpFamily::of(bridge)))?;
    }
    Ok(match (pods.is_empty(), answers_ping) {
        (true, true) => measure(bridge, mtu),
        (true, false) => PathOutcome::Reached,
        (false, _) => PathOutcome::BridgeOnly,
    })
}

/// Finds the largest packet that gets a response. If a router reports a smaller MTU, the kernel fragments the next attempt
/// and the full size passes; only silent loss counts.
fn measure(address: IpAddr, mtu: usize) -> PathOutcome {
    if ping(address, mtu, ATTEMPTS).is_ok() {
        return PathOutcome::Measured { mtu, largest: mtu };
    }
    let (mut passes, mut fails) = (MIN_MTU.min(mtu), mtu);
    while passes + 1 < fails {
        let size = passes.midpoint(fails);
        if ping(address, size, 2).is_ok() {
            passes = size;
        } else {
            fails = size;
        }
    }
    PathOutcome::Measured { mtu, largest: passes }
}

/// Sends ICMP echo requests of `size` bytes, including the IP header, until one gets a reply.
fn ping(address: IpAddr, size: usize, attempts: u32) -> io::Result<()> {
    let (domain, protocol, header, request_type, reply_type) = match address {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, 20, 8, 0),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, 40, 128, 129),
    };
    let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    socket.connect(&SocketAddr::new(address, 0).into())?;
    let id: [u8; 4] = SystemEntropy::new().fork().random();
    // The payload is zero, so only the first 8 bytes count. The kernel replaces the checksum for ICMPv6.
    let [high, low] = checksum(&[[request_type, 0], [id[0], id[1]], [id[2], id[3]]]).to_be_bytes();
    let mut request = [[request_type, 0, high, low], id].concat();
    request.resize(size.saturating_sub(header).max(request.len()), 0);
    // A raw IPv4 socket receives the IP header too.
    let start = if address.is_ipv4() { header } else { 0 };
    let is_reply =
        |reply: &[u8]| reply.get(start) == Some(&reply_type) && reply.get(start + 4..start + 8) == Some(&id[..]);
    exchange(&socket.into(), &request, attempts, is_reply).map(drop)
}

/// The Internet checksum (RFC 1071).
fn checksum(words: &[[u8; 2]]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !words.iter().fold(0, add)
}

/// Sends `request` up to `attempts` times; returns the start of the first matching response, or the last error.
fn exchange(socket: &UdpSocket, request: &[u8], attempts: u32, matches: impl Fn(&[u8]) -> bool) -> io::Result<Vec<u8>> {
    let (mut buffer, mut last_error) = ([0; 512], io::Error::from(ErrorKind::TimedOut));
    for _ in 0..attempts {
        let deadline = Instant::now() + RESEND_AFTER;
        if let Err(error) = socket.send(request) {
            last_error = error;
        }
        while let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            socket.set_read_timeout(Some(left))?;
            match socket.recv(&mut buffer).map(|length| buffer.get(..length).unwrap_or_default()) {
                Ok(response) if matches(response) => return Ok(response.to_vec()),
                Err(error) if error.kind() != ErrorKind::WouldBlock => last_error = error,
                _ => {}
            }
        }
    }
    Err(last_error)
}

/// The MTU of the route to `address`.
fn route_mtu(address: IpAddr) -> io::Result<usize> {
    let socket = udp_socket(SocketAddr::new(address, DNS_PORT))?;
    let (level, option) =
        if address.is_ipv4() { (libc::IPPROTO_IP, libc::IP_MTU) } else { (libc::IPPROTO_IPV6, libc::IPV6_MTU) };
    let (mut mtu, mut length): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: both pointers are valid for the call, and `length` is the size of `mtu`.
    let status = unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, (&raw mut mtu).cast(), &raw mut length) };
    if status == 0 { Ok(mtu as usize) } else { Err(io::Error::last_os_error()) }
}

fn udp_socket(peer: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((IpFamily::of(peer.ip()).unspecified(), 0))?;
    socket.connect(peer)?;
    Ok(socket)
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&address, TCP_TIMEOUT)
}
