//! The listener of the kubelet port: HTTP/1.1 over TLS.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::limits::MAX_HEAD_BYTES;
use super::share::{Room, expect_reader, place};
use crate::kubelet::pages::KubeletPages;

/// Open connections. One address gets at most half of those that are free.
const MAX_CONNECTIONS: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a request's head, which is also the idle timeout. It exceeds the usual scrape intervals.
const HEAD_TIMEOUT: Duration = Duration::from_secs(90);
/// A client that reads nothing of a response for this long loses its connection.
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(500);

/// The bound kubelet port.
pub struct KubeletListener {
    tcp: TcpListener,
    port: u16,
}

impl KubeletListener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let tcp = TcpListener::bind(address).await?;
        Ok(Self { port: tcp.local_addr()?.port(), tcp })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Serves until the future is dropped, which also closes the connections.
    pub fn serve(&self, tls: Arc<rustls::ServerConfig>, pages: Arc<KubeletPages>) -> BoxFuture<'_, Infallible> {
        Box::pin(self.accept_all(tls, pages))
    }

    async fn accept_all(&self, tls: Arc<rustls::ServerConfig>, pages: Arc<KubeletPages>) -> Infallible {
        let room = Room::new(MAX_CONNECTIONS);
        let mut connections = JoinSet::new();
        loop {
            let (stream, client) = match self.tcp.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the kubelet port");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            let Some(share) = place(&room, client.ip()) else { continue };
            let (acceptor, pages) = (TlsAcceptor::from(Arc::clone(&tls)), Arc::clone(&pages));
            connections.spawn(async move {
                if let Err(error) = serve_connection(stream, acceptor, pages).await {
                    tracing::debug!(%client, %error, "a connection to the kubelet port failed");
                }
                drop(share);
            });
        }
    }
}

async fn serve_connection(stream: TcpStream, acceptor: TlsAcceptor, pages: Arc<KubeletPages>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    expect_reader(&stream, WRITE_TIMEOUT)?;
    let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(|der| der.to_vec());
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (pages, certificate) = (Arc::clone(&pages), certificate.clone());
        let (head, _) = request.into_parts();
        async move { Ok::<_, Infallible>(pages.serve(&head, certificate.as_deref()).await) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(MAX_HEAD_BYTES as usize);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}
