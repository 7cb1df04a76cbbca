//! Opens connections to backends.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use shoal_node::net::policies::PROXY_MARK;

/// The silence after which the kernel checks that the peer of a connection still exists.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);

/// The client side of TLS for one backend.
pub(super) struct TlsClient {
    /// Differs for each instance, so that a connection is reused only under the verification that it passed.
    pub id: u64,
    name: Option<ServerName<'static>>,
    config: ClientConfig,
}

/// TLS to a backend. Many servers close without `close_notify`; as in nginx, that counts as the end of the stream. HTTP's
/// framing still detects a truncated body.
#[derive(Debug)]
pub(super) struct BackendStream(TlsStream<TcpStream>);

impl TlsClient {
    /// Without `name`, no SNI is sent and the certificate must be valid for the endpoint's address.
    pub fn new(config: ClientConfig, name: Option<&str>) -> Result<Self, rustls::Error> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let name = name.map(|name| ServerName::try_from(name.to_owned())).transpose();
        let name = name.map_err(|_| rustls::Error::UnsupportedNameType)?;
        Ok(Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), name, config })
    }

    /// Performs the handshake, offering `protocol` by ALPN.
    pub async fn connect(&self, stream: TcpStream, protocol: Option<&[u8]>) -> io::Result<BackendStream> {
        let mut config = self.config.clone();
        config.alpn_protocols = protocol.into_iter().map(Vec::from).collect();
        let address = stream.peer_addr()?.ip();
        let name = self.name.clone().unwrap_or_else(|| address.into());
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.map(BackendStream)
    }
}

impl AsyncRead for BackendStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(context, buffer) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            other => other,
        }
    }
}

impl AsyncWrite for BackendStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Connects with the identity of the proxy.
pub(super) async fn tcp(endpoint: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpSocket::from_std_stream(marked(endpoint, Type::STREAM)?.into()).connect(endpoint).await?;
    stream.set_nodelay(true)?;
    keep_alive(&stream);
    Ok(stream)
}

/// A UDP socket with the identity of the proxy, connected to `endpoint`.
pub(super) fn udp(endpoint: SocketAddr) -> io::Result<UdpSocket> {
    let socket = marked(endpoint, Type::DGRAM)?;
    socket.connect(&endpoint.into())?;
    UdpSocket::from_std(socket.into())
}

/// Lets the kernel close an idle connection whose peer has disappeared.
pub(super) fn keep_alive(stream: &TcpStream) {
    let _ = SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER));
}

/// Whether a name from an object may lead to `address`. The node's loopback and a cloud's metadata service may not.
pub fn is_permitted(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        // The second is the IPv6 address of the metadata service of AWS.
        IpAddr::V6(address) => address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0xec2],
    };
    !(is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

fn marked(endpoint: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(endpoint), kind.nonblocking(), None)?;
    // Fails only without CAP_NET_ADMIN, and such a node enforces no NetworkPolicy.
    let _ = socket.set_mark(PROXY_MARK);
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_names_cannot_lead_to_loopback_or_link_local_addresses() {
        for address in ["127.0.0.2", "::1", "::ffff:127.0.0.1", "0.0.0.0", "169.254.1.1", "fe80::1", "fd00:ec2::1"] {
            assert!(!is_permitted(address.parse().unwrap()), "{address}");
        }
        assert!(["10.96.0.9", "192.0.2.1", "fd00::1"].iter().all(|address| is_permitted(address.parse().unwrap())));
    }
}
