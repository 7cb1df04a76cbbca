//! A netlink socket that receives the packets which an nftables rule copies with `log group`.

use std::io::{self, Read as _};

use nix::libc;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::unix::AsyncFd;

use crate::nft::netfilter::{FAMILY, HEADER, REQUEST, message, with_header};

/// From `linux/netfilter/nfnetlink_log.h`: the message that configures a group, and its attributes.
const CONFIGURE: u16 = (4 << 8) | 1;
const COMMAND: u16 = 1;
const MODE: u16 = 2;
const QUEUE_THRESHOLD: u16 = 5;
/// Attributes of a logged packet.
const INPUT_LINK: u16 = 4;
const PAYLOAD: u16 = 9;
/// `NLM_F_ACK`.
const ACKNOWLEDGE: u16 = 4;
/// Bytes that are copied of each packet.
const COPIED: u8 = 64;
/// Groups that are tried; another program or node may have bound some.
const GROUP_ATTEMPTS: usize = 16;

/// A bound log group.
pub struct PacketLog {
    socket: AsyncFd<Socket>,
    group: u16,
}

impl PacketLog {
    /// Binds the first free group from `first_group` on, in the network namespace of the calling thread.
    pub fn open(first_group: u16) -> io::Result<Self> {
        Self::open_copying(first_group, COPIED)
    }

    /// Like [`Self::open`], with the number of bytes that are copied of each packet.
    pub fn open_copying(first_group: u16, copied: u8) -> io::Result<Self> {
        let protocol = Some(Protocol::from(libc::NETLINK_NETFILTER));
        let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW.nonblocking(), protocol)?;
        let mut outcome = Err(io::ErrorKind::AddrInUse.into());
        for group in (first_group..=u16::MAX).take(GROUP_ATTEMPTS) {
            outcome = bind(&socket, group, copied).map(|()| group);
            if outcome.is_ok() {
                break;
            }
        }
        // SAFETY: the socket owns its descriptor, and is moved into the registration.
        Ok(Self { group: outcome?, socket: unsafe { AsyncFd::register(socket) }? })
    }

    /// Enlarges the receive buffer as far as the process may.
    pub fn reserve(&self, bytes: usize) {
        let socket = self.socket.get_ref();
        if nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::RcvBufForce, &bytes).is_err() {
            let _ = socket.set_recv_buffer_size(bytes);
        }
    }

    /// The group that rules must log to.
    pub fn group(&self) -> u16 {
        self.group
    }

    /// The index of the next packet's input link, and the packet's first bytes. `None` after a buffer overflow.
    pub async fn receive(&self) -> Option<(u32, Vec<u8>)> {
        let (link, packet) = self.receive_any().await?;
        Some((link?, packet))
    }

    /// Like [`Self::receive`], and also for a packet that this machine sent, which has no input link.
    pub async fn receive_any(&self) -> Option<(Option<u32>, Vec<u8>)> {
        let mut buffer = [0; 1024];
        let read = self.socket.async_io(tokio::io::Interest::READABLE, |mut socket| socket.read(&mut buffer)).await;
        let attributes = buffer.get(HEADER + FAMILY..read.ok()?)?;
        let link = attribute(attributes, INPUT_LINK).and_then(|link| link.try_into().ok()).map(u32::from_be_bytes);
        Some((link, attribute(attributes, PAYLOAD)?.to_vec()))
    }
}

/// Binds a group, and requests each packet at once in a message of its own.
fn bind(mut socket: &Socket, group: u16, copied: u8) -> io::Result<()> {
    let (bind, copy_packets) = ([1], [0, 0, 0, copied, 2, 0]);
    let attributes = [
        with_header(COMMAND, &bind),
        with_header(MODE, &copy_packets),
        with_header(QUEUE_THRESHOLD, &1u32.to_be_bytes()),
    ];
    let mut request = message(CONFIGURE, REQUEST | ACKNOWLEDGE, 0, &attributes.concat());
    request.splice(HEADER + 2..HEADER + FAMILY, group.to_be_bytes());
    socket.send(&request)?;
    // The kernel replies before `send` returns. A rule of an earlier process may log a packet before that reply.
    let mut reply = [0; HEADER + 4];
    socket.read_exact(&mut reply)?;
    let [_, _, _, _, low, high, .., a, b, c, d] = reply;
    match i32::from_ne_bytes([a, b, c, d]) {
        code if code < 0 && i32::from(u16::from_ne_bytes([low, high])) == libc::NLMSG_ERROR => {
            Err(io::Error::from_raw_os_error(code.saturating_neg()))
        }
        _ => Ok(()),
    }
}

fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
