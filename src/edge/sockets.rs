//! Sockets at every address of the machine: of both families, or of IPv4 where the kernel has no IPv6.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

use shoal_model::IpFamily;
use shoal_node::net::Protocol;

/// Connections that wait to be accepted.
const BACKLOG: i32 = 4096;

/// What a socket is for. Part of the handover between releases: variants keep their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SocketName {
    /// Cluster DNS over UDP.
    DnsUdp,
    /// Cluster DNS over TCP.
    DnsTcp,
    /// A TCP port at every address.
    Tcp(u16),
    /// A UDP port at every address.
    Udp(u16),
}

/// Sockets with their names, as they are passed between processes.
pub type NamedSockets = Vec<(SocketName, OwnedFd)>;

/// The sockets that are handed to a successor. Servers use duplicates of them. Clones share one set.
#[derive(Clone, Default)]
pub struct SocketSet(Arc<Mutex<BTreeMap<SocketName, OwnedFd>>>);

impl SocketSet {
    /// Adds sockets, replacing those with the same names.
    pub fn extend(&self, sockets: impl IntoIterator<Item = (SocketName, OwnedFd)>) {
        self.0.lock().extend(sockets);
    }

    /// Closes the set's descriptors of the sockets that are not wanted.
    pub fn retain(&self, is_wanted: impl Fn(SocketName) -> bool) {
        self.0.lock().retain(|name, _| is_wanted(*name));
    }

    /// A duplicate of one socket.
    pub fn duplicate(&self, name: SocketName) -> io::Result<OwnedFd> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("socket {name:?} not found"));
        self.0.lock().get(&name).ok_or_else(missing)?.try_clone()
    }

    /// Duplicates of all sockets.
    pub fn duplicate_all(&self) -> io::Result<NamedSockets> {
        self.0.lock().iter().map(|(name, socket)| Ok((*name, socket.try_clone()?))).collect()
    }

    /// The listener at a TCP port, bound now if the set has none. IPv4 clients have mapped addresses.
    pub fn tcp(&self, port: u16) -> io::Result<TcpListener> {
        let listen = || everywhere(port, Type::STREAM).and_then(|socket| socket.listen(BACKLOG).map(|()| socket));
        TcpListener::from_std(self.open(port, SocketName::Tcp, listen)?.into())
    }

    /// The socket at a UDP port, bound now if the set has none.
    pub fn udp(&self, port: u16) -> io::Result<UdpSocket> {
        self.open(port, SocketName::Udp, || everywhere(port, Type::DGRAM)).map(Into::into)
    }

    fn open(
        &self,
        port: u16,
        name: fn(u16) -> SocketName,
        bind: impl FnOnce() -> io::Result<Socket>,
    ) -> io::Result<OwnedFd> {
        let mut sockets = self.0.lock();
        if let Some(socket) = sockets.get(&name(port)) {
            return socket.try_clone();
        }
        let socket = OwnedFd::from(bind()?);
        // Port 0 asks for a new port each time.
        if port != 0 {
            sockets.insert(name(port), socket.try_clone()?);
        }
        Ok(socket)
    }
}

/// Binds a UDP port.
pub fn datagrams(port: u16) -> io::Result<UdpSocket> {
    everywhere(port, Type::DGRAM).map(Into::into)
}

/// Whether a program of this machine listens there.
pub fn is_taken(address: SocketAddr, protocol: Protocol) -> bool {
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return false,
    };
    bind(address, kind).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn everywhere(port: u16, kind: Type) -> io::Result<Socket> {
    let of = |family: IpFamily| bind(SocketAddr::new(family.unspecified(), port), kind);
    let bound = of(IpFamily::V6)
        .or_else(|error| if error.kind() == io::ErrorKind::AddrInUse { Err(error) } else { of(IpFamily::V4) });
    bound.map_err(|error| io::Error::new(error.kind(), format!("port {port}: {error}")))
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Lets nftables tell the proxy's ports from those of the host's other programs. It needs `CAP_NET_ADMIN`, as nftables does.
pub(crate) fn mark_as_proxy(socket: &impl std::os::fd::AsFd) {
    let _ = socket2::SockRef::from(socket).set_mark(shoal_node::net::policies::PROXY_MARK);
}
