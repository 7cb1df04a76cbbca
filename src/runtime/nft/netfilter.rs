//! Messages to the kernel's netfilter: nftables and tracked connections.

use std::io;

use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use rtnetlink::sys::{Socket, SocketAddr};

/// Bytes of `nlmsghdr`, and of `nfgenmsg` behind it.
pub const HEADER: usize = 16;
pub const FAMILY: usize = 4;
/// Flag of every request (`NLM_F_REQUEST`).
pub const REQUEST: u16 = 1;
/// Flag of an attribute that holds others (`NLA_F_NESTED`).
pub const NESTED: u16 = 0x8000;

/// Opens a socket in the network namespace of the calling thread.
///
/// # Errors
/// Where the kernel has no netfilter.
pub fn open() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// A message: subsystem and command, flags, address family, and attributes as bytes.
pub fn message(kind: u16, flags: u16, family: u8, attributes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + FAMILY + attributes.len()).unwrap_or_default();
    let mut bytes = Vec::with_capacity(HEADER + FAMILY + attributes.len());
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([family, 0, 0, 0]);
    bytes.extend(attributes);
    bytes
}

/// An attribute: length, type, and the value padded to four bytes.
pub fn with_header(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).unwrap_or_default();
    let mut bytes = Vec::with_capacity(value.len() + 8);
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
