//! Holds TCP connections without terminating them. A rule copies the SYN to this process and drops it; when the Service
//! has an endpoint, the SYN is sent again. The client then talks to the pod directly, so nothing here can cut the
//! connection, and a SYN that is lost here costs only the client's own retransmission.

mod packet;

use std::io;
use std::net::SocketAddr;

use nix::libc;
use socket2::{Domain, Protocol, Socket, Type};

use crate::Error;
use crate::network::routes::nflog::PacketLog;
pub use packet::SynPacket;

/// The first NFLOG group that is tried. It is the same after a restart, so the previous process's rule still fits.
const FIRST_GROUP: u16 = 0x3400;
/// Enough for the largest IPv4 and TCP headers.
const COPIED_BYTES: u8 = 128;
/// Each logged packet occupies a buffer of up to 8 KiB, and 4,096 may arrive at once. Only used memory is allocated.
const BUFFER_BYTES: usize = 32 << 20;

/// Receives the SYNs of held Services, and replays or rejects them.
pub struct SynTrap {
    log: PacketLog,
    v4: Socket,
    /// `None` if the kernel has no IPv6.
    v6: Option<Socket>,
}

impl SynTrap {
    pub(super) fn open() -> Result<Self, Error> {
        let failed = |error: io::Error| {
            Error::System(format!("failed to open an NFLOG or raw socket (CONFIG_NETFILTER_NETLINK_LOG): {error}"))
        };
        let raw = |domain| Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)));
        let log = PacketLog::open_copying(FIRST_GROUP, COPIED_BYTES).map_err(failed)?;
        log.reserve(BUFFER_BYTES);
        Ok(Self { log, v4: raw(Domain::IPV4).map_err(failed)?, v6: raw(Domain::IPV6).ok() })
    }

    /// A transaction that tries the rule in a scratch table. A rejected rule in the Service table would block all its
    /// changes.
    pub(super) fn trial(&self, table: &str) -> String {
        let rule = self.rule();
        format!("table inet {table}-hold {{\n  chain hold {{\n    {rule}\n  }}\n}}\ndelete table inet {table}-hold\n")
    }

    /// The next SYN, and whether a process of the node itself sent it. `None` for a packet that was lost or is invalid.
    pub async fn receive(&self) -> Option<(SynPacket, bool)> {
        let (input_link, bytes) = self.log.receive_any().await?;
        Some((SynPacket::parse(&bytes)?, input_link.is_none()))
    }

    /// Sends the SYN through the Service rules again. NetworkPolicy rules see every packet of the connection but this one.
    pub fn replay(&self, syn: &SynPacket) -> io::Result<()> {
        self.send(&syn.replay(), syn.service)
    }

    /// Answers the SYN with a reset, which the client reports as a refused connection.
    pub fn reject(&self, syn: &SynPacket) -> io::Result<()> {
        self.send(&syn.reset(), syn.client)
    }

    /// The body of the chain `hold`. It runs in the NAT hooks, which see only the first packet of a connection.
    pub(super) fn rule(&self) -> String {
        format!("tcp flags & (syn | ack | rst) == syn log group {} drop", self.log.group())
    }

    fn send(&self, packet: &[u8], to: SocketAddr) -> io::Result<()> {
        let socket = if to.is_ipv4() { &self.v4 } else { self.v6.as_ref().ok_or(io::ErrorKind::Unsupported)? };
        socket.send_to(packet, &SocketAddr::new(to.ip(), 0).into()).map(drop)
    }
}
