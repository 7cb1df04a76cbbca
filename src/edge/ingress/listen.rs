//! The proxy's ports, and the connections that come there.

use std::io;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::IngressProxy;
use super::certificates::ByName;
use super::headers::Client;
use super::quota::{MAX_CONNECTIONS, OpenConnections};
use crate::sockets::SocketSet;

/// How long a client may take nothing of an answer.
pub(super) const STALLED: Duration = Duration::from_mins(1);
/// How long a client may take for the TLS handshake, and for a request's head.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Bytes of a request's head.
pub(super) const MAX_HEAD: usize = 64 << 10;
/// Requests at a time on one connection of HTTP/2.
pub(super) const MAX_STREAMS: u32 = 250;
/// How long to wait before accepting again when the system has no room for a connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// How long a draining proxy leaves idle connections open, so that busy clients get `Connection: close` on an answer instead.
const IDLE_WHILE_DRAINING: Duration = Duration::from_secs(2);

/// The ports.
pub struct IngressPorts {
    /// For HTTP.
    pub http: TcpListener,
    /// For HTTPS.
    pub https: TcpListener,
    /// For HTTP/3, at the number of the port for HTTPS; the others are served without it.
    pub http3: io::Result<UdpSocket>,
    /// A file that is locked while the HTTP/3 socket is read: two readers would take each other's packets.
    pub http3_lock: Option<PathBuf>,
}

impl IngressPorts {
    /// Listens at every address.
    ///
    /// # Errors
    /// Where somebody else does; names the port.
    pub fn bind(http: u16, https: u16) -> io::Result<Self> {
        Self::open(&SocketSet::default(), http, https)
    }

    /// Like [`Self::bind`], but uses the sockets that the set already has.
    pub fn open(sockets: &SocketSet, http: u16, https: u16) -> io::Result<Self> {
        let (http, https) = (sockets.tcp(http)?, sockets.tcp(https)?);
        Ok(Self { http3: sockets.udp(https.local_addr()?.port()), http, https, http3_lock: None })
    }
}

impl IngressProxy {
    /// Serves at all ports until it has drained. Dropped, it listens no more and its connections end.
    ///
    /// # Errors
    /// Where no TLS can be spoken.
    pub async fn listen(self: Arc<Self>, ports: IngressPorts) -> io::Result<()> {
        let resolver = Arc::new(ByName(Arc::clone(&self)));
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = config.map_err(io::Error::other)?.with_no_client_auth().with_cert_resolver(resolver);
        let http3 = Arc::clone(&self).accept_quic(
            ports.http3.ok(),
            ports.http3_lock,
            ports.https.local_addr()?.port(),
            super::quic::config(config.clone())?,
        );
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(config));
        tokio::join!(http3, Arc::clone(&self).accept(ports.http, None), self.accept(ports.https, Some(acceptor)));
        Ok(())
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, acceptor: Option<TlsAcceptor>) {
        let port = listener.local_addr().map_or(0, |address| address.port());
        let mut open = OpenConnections::new(MAX_CONNECTIONS);
        while let Some(accepted) = self.drain.unless_started(listener.accept()).await {
            match accepted {
                Ok((stream, address)) => {
                    let client = Client::new(address.ip(), port, acceptor.is_some());
                    open.serve(address.ip(), Arc::clone(&self).connection(stream, client, acceptor.clone()));
                }
                Err(_) => sleep(ACCEPT_BACKOFF).await,
            }
        }
        drop(listener);
        open.ended().await;
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, client: Client, acceptor: Option<TlsAcceptor>) {
        let _ = stream.set_nodelay(true);
        let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(STALLED));
        match acceptor {
            None => self.requests(stream, client).await,
            Some(acceptor) => {
                if let Ok(Ok(stream)) = timeout(PATIENCE, acceptor.accept(stream)).await {
                    self.requests(stream, client).await;
                }
            }
        }
    }

    async fn requests(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: Client) {
        let mut server = Builder::new(TokioExecutor::new());
        server.http1().timer(TokioTimer::new()).header_read_timeout(PATIENCE).max_buf_size(MAX_HEAD);
        let mut http2 = server.http2();
        http2.timer(TokioTimer::new()).max_concurrent_streams(MAX_STREAMS);
        http2.max_header_list_size(u32::try_from(MAX_HEAD).unwrap_or(u32::MAX)).keep_alive_interval(Some(PATIENCE));
        let has_asked = CancellationToken::new();
        let answer = service_fn(|request| {
            has_asked.cancel();
            Arc::clone(&self).serve(request, client.clone())
        });
        let mut served = std::pin::pin!(server.serve_connection_with_upgrades(TokioIo::new(stream), answer));
        // Hyper's timers do not run before it knows the protocol. How a connection ends is the client's affair.
        let drained = async {
            timeout(PATIENCE, has_asked.cancelled()).await.ok()?;
            self.drain.started().await;
            sleep(IDLE_WHILE_DRAINING).await;
            Some(())
        };
        tokio::select! {
            _ = &mut served => {}
            drained = drained => if drained.is_some() {
                served.as_mut().graceful_shutdown();
                let _ = served.await;
            }
        }
    }
}
