//! The kernel's memory of connections. Datagrams go on where the first one went, even where nobody is there any more: entries that
//! lead to endpoints which are gone are deleted, so that the next datagram is led anew.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rtnetlink::sys::Socket;
use shoal_model::CollectTree as _;
use shoal_node::net::Protocol;

use crate::Error;
use crate::nft::netfilter::{FAMILY, HEADER, NESTED, REQUEST, message, open, with_header};

/// Of `linux/netfilter/nfnetlink_conntrack.h` and `linux/netlink.h`.
const NEW: u16 = 1 << 8;
const GET: u16 = (1 << 8) | 1;
const DELETE: u16 = (1 << 8) | 2;
const DUMP: u16 = 0x300;
const CREATE_EXCLUSIVE: u16 = 0x600;
const DONE: u16 = 3;
const ERROR: u16 = 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_STATE: u16 = 4;
const SOURCE_NAT: u16 = 6;
const TIMEOUT: u16 = 7;
const MARK: u16 = 8;
const ID: u16 = 12;
const DESTINATION_NAT: u16 = 13;
const ZONE: u16 = 18;
const LABELS: u16 = 22;
const STATUS_MASK: u16 = 26;
/// `IPS_SEEN_REPLY` and `IPS_DST_NAT`.
const ANSWERED_AND_TRANSLATED: u32 = 0x22;
/// `IPS_SEEN_REPLY`.
const ANSWERED: u32 = 0x02;
/// `IPS_DST_NAT`.
const TRANSLATED: u32 = 0x20;
/// `IPS_SRC_NAT`.
const SOURCE_TRANSLATED: u32 = 0x10;
/// `TCP_CONNTRACK_CLOSE_WAIT`, the last state in which one side can still send.
const LAST_OPEN_STATE: u8 = 5;
/// Most messages of one answer; the kernel keeps no more connections than that by default.
const MAX_MESSAGES: usize = 1 << 20;

/// An endpoint that was removed from a frontend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemovedBackend {
    pub protocol: Protocol,
    /// `None` if the frontend had no endpoint until now. The kernel also tracks the untranslated datagrams to it.
    pub target: Option<(IpAddr, u16)>,
    /// The frontend's address and port.
    pub front: (IpAddr, u16),
    pub is_sticky: bool,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Tuple {
    from: (IpAddr, u16),
    to: (IpAddr, u16),
    protocol: u8,
}

/// A TCP connection that an endpoint of a Service has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrackedConnection {
    /// The kernel's ID of the entry.
    pub id: u32,
    /// The address that the client connected to.
    pub service: SocketAddr,
    pub endpoint: IpAddr,
    pub is_open: bool,
}

/// The open and recently closed connections to these Service ports. It blocks while the kernel walks its table.
///
/// # Errors
/// If the kernel does not track connections.
pub fn tcp_connections(ports: &BTreeSet<u16>) -> Result<Vec<TrackedConnection>, Error> {
    // Linux 5.15 and later filter by the status.
    let filter = [STATUS, STATUS_MASK].map(|kind| with_header(kind, &ANSWERED_AND_TRANSLATED.to_be_bytes())).concat();
    let read = |entry: &[u8]| tcp_connection(entry).filter(|connection| ports.contains(&connection.service.port()));
    open()
        .and_then(|socket| dump(&socket, 0, &filter, &read))
        .map_err(|error| Error::System(format!("failed to read the conntrack table: {error}")))
}

fn tcp_connection(entry: &[u8]) -> Option<TrackedConnection> {
    let number = |kind| Some(u32::from_be_bytes(*attribute(entry, kind)?.first_chunk()?));
    let there = tuple(attribute(entry, ORIGINAL)?).filter(|there| there.protocol == Protocol::Tcp.number())?;
    number(STATUS).filter(|status| status & ANSWERED_AND_TRANSLATED == ANSWERED_AND_TRANSLATED)?;
    let state = *attribute(attribute(attribute(entry, PROTOCOL_STATE)?, 1)?, 1)?.first()?;
    let endpoint = tuple(attribute(entry, REPLY)?)?.from.0;
    Some(TrackedConnection { id: number(ID)?, service: there.to.into(), endpoint, is_open: state <= LAST_OPEN_STATE })
}

/// The source and the original destination of each tracked connection. Blocks while the kernel walks its table.
///
/// A TCP connection counts only if it was answered. A UDP flow, such as one to a log collector, may never be.
pub fn address_pairs() -> Result<BTreeSet<(IpAddr, IpAddr)>, Error> {
    let read = |entry: &[u8]| {
        let status = u32::from_be_bytes(*attribute(entry, STATUS)?.first_chunk()?);
        let there = tuple(attribute(entry, ORIGINAL)?)?;
        (status & ANSWERED != 0 || there.protocol == Protocol::Udp.number()).then_some((there.from.0, there.to.0))
    };
    let found = open().and_then(|socket| dump(&socket, 0, &[], &read)).map(|pairs| pairs.into_iter().collect_tree());
    found.map_err(|error| Error::System(format!("failed to read the conntrack table: {error}")))
}

/// A TCP connection whose destination was translated, and whose SYN has no reply yet.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnansweredConnection {
    /// The address that the client connected to.
    pub service: SocketAddr,
    pub endpoint: SocketAddr,
    /// The entry's original tuple and ID, as netlink attributes.
    name: Vec<u8>,
}

impl UnansweredConnection {
    /// The address family and the attributes, for [`delete`].
    pub fn entry(&self) -> (u8, &[u8]) {
        let family = if self.service.is_ipv4() { nix::libc::AF_INET } else { nix::libc::AF_INET6 };
        (u8::try_from(family).unwrap_or_default(), &self.name)
    }
}

/// Lists the translated TCP connections without a reply. Blocks while the kernel walks its table.
pub(super) fn unanswered_connections() -> Result<BTreeSet<UnansweredConnection>, Error> {
    let filter = [(STATUS, TRANSLATED), (STATUS_MASK, ANSWERED_AND_TRANSLATED)];
    let filter = filter.map(|(kind, bits)| with_header(kind, &bits.to_be_bytes())).concat();
    let found = open().and_then(|socket| dump(&socket, 0, &filter, &unanswered_connection)).map(BTreeSet::from_iter);
    found.map_err(|error| Error::System(format!("failed to read the conntrack table: {error}")))
}

fn unanswered_connection(entry: &[u8]) -> Option<UnansweredConnection> {
    let status = u32::from_be_bytes(*attribute(entry, STATUS)?.first_chunk()?);
    let original = attribute(entry, ORIGINAL).filter(|_| status & ANSWERED_AND_TRANSLATED == TRANSLATED)?;
    let there = tuple(original).filter(|there| there.protocol == Protocol::Tcp.number())?;
    let endpoint = tuple(attribute(entry, REPLY)?)?.from.into();
    let name = [with_header(ORIGINAL | NESTED, original), with_header(ID, attribute(entry, ID)?)].concat();
    Some(UnansweredConnection { service: there.to.into(), endpoint, name })
}

/// Deletes entries. Ignores those that no longer exist.
pub(super) fn delete<'a>(mut entries: impl Iterator<Item = (u8, &'a [u8])>) -> Result<(), Error> {
    let send_all = |socket: Socket| {
        entries.try_for_each(|(family, name)| socket.send(&message(DELETE, REQUEST, family, name), 0).map(drop))
    };
    open().and_then(send_all).map_err(|error| Error::System(format!("failed to delete a conntrack entry: {error}")))
}

/// Deletes what leads datagrams to endpoints that are gone. Runs on a thread that may block.
///
/// # Errors
/// Where the kernel does not track connections.
pub fn forget(gone: &BTreeSet<RemovedBackend>) -> Result<(), Error> {
    let udp: BTreeSet<&RemovedBackend> = gone.iter().filter(|lost| lost.protocol == Protocol::Udp).collect_tree();
    if udp.is_empty() {
        return Ok(());
    }
    let failed = |error: io::Error| Error::System(format!("cannot access the conntrack table: {error}"));
    // Deletions have a socket of their own: what the kernel says of one that had ended meanwhile is no answer to the next question.
    let (socket, deletions) = (open().map_err(failed)?, open().map_err(failed)?);
    for family in [nix::libc::AF_INET, nix::libc::AF_INET6] {
        let family = u8::try_from(family).unwrap_or_default();
        for original in stale(&socket, family, &udp).map_err(failed)? {
            deletions.send(&message(DELETE, REQUEST, family, &original), 0).map_err(failed)?;
        }
    }
    Ok(())
}

/// Lets masqueraded connections to the selected addresses survive a change of their route. Blocks.
///
/// The kernel deletes such an entry when its output link changes (`nf_nat_oif_changed`). An entry that was created
/// through netlink has no link, so each one is replaced with a copy.
pub fn pin_sources(is_selected: &dyn Fn(IpAddr) -> bool) -> Result<(), Error> {
    let filter = [STATUS, STATUS_MASK].map(|kind| with_header(kind, &SOURCE_TRANSLATED.to_be_bytes())).concat();
    let replace_all = |socket: Socket| -> io::Result<()> {
        let requests = dump(&socket, 0, &filter, &|entry| replacement(entry, is_selected))?;
        requests.iter().try_for_each(|request| socket.send(request, 0).map(drop))
    };
    open().and_then(replace_all).map_err(|error| Error::System(format!("failed to replace conntrack entries: {error}")))
}

/// The deletion and the creation of an entry in one datagram, so that the process cannot die between them.
fn replacement(entry: &[u8], is_selected: &dyn Fn(IpAddr) -> bool) -> Option<Vec<u8>> {
    let status = u32::from_be_bytes(*attribute(entry, STATUS)?.first_chunk()?);
    let there = tuple(attribute(entry, ORIGINAL)?)?;
    let back = tuple(attribute(entry, REPLY)?)?;
    if status & SOURCE_TRANSLATED == 0 || attribute(entry, ZONE).is_some() || !is_selected(back.from.0) {
        return None;
    }
    let copy = |kind: u16| attribute(entry, kind & !NESTED).map(|value| with_header(kind, value)).unwrap_or_default();
    let nested = |kind: u16, parts: &[Vec<u8>]| with_header(kind | NESTED, &parts.concat());
    let port = |kind: u16, port: u16| with_header(kind, &port.to_be_bytes());
    let address = |v4: u16, v6: u16, address: IpAddr| match address {
        IpAddr::V4(address) => with_header(v4, &address.octets()),
        IpAddr::V6(address) => with_header(v6, &address.octets()),
    };
    let mut created = [ORIGINAL | NESTED, STATUS, TIMEOUT, PROTOCOL_STATE | NESTED, MARK, LABELS].map(copy).concat();
    // The kernel expects the reply tuple before translation.
    let addresses = nested(1, &[address(1, 3, there.to.0), address(2, 4, there.from.0)]);
    let ports = nested(2, &[with_header(1, &[there.protocol]), port(2, there.to.1), port(3, there.from.1)]);
    created.extend(nested(REPLY, &[addresses, ports]));
    for (kind, to) in [(SOURCE_NAT, back.to), (DESTINATION_NAT, back.from)] {
        created.extend(nested(kind, &[address(1, 4, to.0), nested(3, &[port(1, to.1), port(2, to.1)])]));
    }
    let family = u8::try_from(if there.to.0.is_ipv4() { nix::libc::AF_INET } else { nix::libc::AF_INET6 }).ok()?;
    let deletion = message(DELETE, REQUEST, family, &[ORIGINAL | NESTED, ID].map(copy).concat());
    Some([deletion, message(NEW, REQUEST | CREATE_EXCLUSIVE, family, &created)].concat())
}

/// The attributes, as they came, that name the connections to forget.
fn stale(socket: &Socket, family: u8, gone: &BTreeSet<&RemovedBackend>) -> io::Result<Vec<Vec<u8>>> {
    dump(socket, family, &[], &|entry| original_of(entry, gone))
}

/// Reads every entry of an address family, or of all if it is 0.
fn dump<T>(socket: &Socket, family: u8, filter: &[u8], read: &dyn Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    socket.send(&message(GET, REQUEST | DUMP, family, filter), 0)?;
    let mut found = Vec::new();
    for _ in 0..MAX_MESSAGES {
        let (answer, _) = socket.recv_from_full()?;
        let mut rest = &answer[..];
        while let Some((kind, body, next)) = split(rest) {
            match kind {
                DONE => return Ok(found),
                ERROR => return Err(io::Error::other("the kernel rejected the request")),
                _ => found.extend(read(body.get(FAMILY..).unwrap_or_default())),
            }
            rest = next;
        }
    }
    Ok(found)
}

/// The first message: its type, its body, and what comes after it.
fn split(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = usize::try_from(u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?)).ok()?;
    let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
    let body = bytes.get(HEADER..length)?;
    Some((kind, body, bytes.get(length.next_multiple_of(4)..).unwrap_or_default()))
}

fn original_of(attributes: &[u8], gone: &BTreeSet<&RemovedBackend>) -> Option<Vec<u8>> {
    let original = attribute(attributes, ORIGINAL)?;
    let (there, back) = (tuple(original)?, tuple(attribute(attributes, REPLY)?)?);
    let leads = |lost: &&&RemovedBackend| {
        let by_address = lost.front.0.is_unspecified() || lost.front.0 == there.to.0;
        let at_front = by_address && lost.front.1 == there.to.1;
        // Without a target: what was sent to the service's own address and answered by nobody.
        at_front && lost.target.map_or(back.from == there.to, |target| back.from == target)
    };
    let is_stale = there.protocol == 17 && gone.iter().any(|lost| leads(&lost));
    is_stale.then(|| with_header(ORIGINAL | NESTED, original))
}

/// The value of an attribute among others.
fn attribute(mut bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?) & 0x3fff;
        let value = bytes.get(4..length)?;
        if kind == wanted {
            return Some(value);
        }
        bytes = bytes.get(length.next_multiple_of(4)..)?;
    }
}

/// Addresses are in attribute 1, ports and protocol in 2.
fn tuple(bytes: &[u8]) -> Option<Tuple> {
    let (ip, transport) = (attribute(bytes, 1)?, attribute(bytes, 2)?);
    let address = |v4, v6| {
        let v4 = attribute(ip, v4).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        let v6 = || attribute(ip, v6).and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
        v4.map(|bytes| IpAddr::V4(Ipv4Addr::from(bytes))).or_else(|| v6().map(|bytes| Ipv6Addr::from(bytes).into()))
    };
    let port = |kind| Some(u16::from_be_bytes(attribute(transport, kind)?.get(..2)?.try_into().ok()?));
    Some(Tuple {
        from: (address(1, 3)?, port(2)?),
        to: (address(2, 4)?, port(3)?),
        protocol: *attribute(transport, 1)?.first()?,
    })
}
