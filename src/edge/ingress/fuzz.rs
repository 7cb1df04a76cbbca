//! Access to the proxy's listeners, for the fuzz target `edge`.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::IngressProxy;

/// Serves the connections of `listener` as those of the TCP port `number`.
pub async fn accept(proxy: Arc<IngressProxy>, listener: TcpListener, number: u16) {
    Box::pin(proxy.accept(listener, number, CancellationToken::new())).await;
}

/// Serves HTTP/3 at `socket` with the routes of the HTTPS port `number`.
pub async fn accept_quic(proxy: Arc<IngressProxy>, socket: UdpSocket, number: u16) -> io::Result<()> {
    Box::pin(proxy.accept_quic(Some(socket), None, number)).await
}

/// Forwards the datagrams of `socket` as those of the UDP port `number`.
pub async fn relay_datagrams(proxy: Arc<IngressProxy>, socket: UdpSocket, number: u16) -> io::Result<()> {
    Box::pin(proxy.relay_datagrams(socket, number, CancellationToken::new())).await
}
