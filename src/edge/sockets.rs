//! Sockets at every address of the machine: of both families, or of IPv4 where the kernel has no IPv6.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

use shoal_model::IpFamily;
use shoal_plan::net::Protocol;

/// Connections that wait to be accepted.
const BACKLOG: i32 = 4096;

/// Listens at a TCP port. IPv4 clients have mapped addresses.
pub fn listen(port: u16) -> io::Result<TcpListener> {
    let socket = everywhere(port, Type::STREAM)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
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
