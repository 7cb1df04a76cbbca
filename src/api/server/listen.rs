//! Listeners: connections in, requests to the service. HTTP/1.1 and HTTP/2 over TLS on TCP; HTTP/3 over connections that
//! the mesh's port has taken, at the same number of UDP.
//!
//! Rooms: `route` where a connection ends, `pass` its bytes on the way to another node; `quic` HTTP/3;
//! `share` how many connections one address may have; `certificate` ends connections with their client certificate.

mod batch;
mod certificate;
mod closing;
pub mod kubelet;
mod limits;
mod pass;
mod quic;
mod revocable;
pub mod route;
mod share;

#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{ALT_SVC, HeaderValue};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::batch::{BatchedStream, RequestExecutor};
use self::certificate::ConnectedClient;
use self::closing::{GracefulClose, TrackedBody};
use self::limits::{DRAIN_TIMEOUT, HEAD_TIMEOUT, MAX_HEAD_BYTES};
use self::revocable::Revocable;
use self::route::{Always, Route, Routes};
use self::share::{Room, place};
use super::service::Service;
use crate::dashboard;
use crate::request::body::Body;
use crate::request::peer::{ConnectionOrigin, Peer};
use shoal_world::threads::Threads;

/// Protocols over TCP, in order of preference.
pub const TCP_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];
/// A client that takes nothing of what is sent to it for this long loses its connection.
const READS_WITHIN: Duration = Duration::from_mins(1);
/// How long a client may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a quiet HTTP/2 connection is asked whether it lives, and how long it may take to say so.
const PING_EVERY: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Bound on requests at a time on one HTTP/2 connection; the mesh's port has its own for QUIC.
const MAX_STREAMS: u32 = 250;
/// How long to wait before accepting again when the system has no room for a connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Takes nonblocking connections that another listener has accepted, each with the address of its client.
pub type ConnectionSender = mpsc::Sender<(std::net::TcpStream, SocketAddr)>;

/// Where to listen, and how much.
#[derive(Debug, Clone)]
pub struct ListenConfig {
    /// Address and port; port 0 for any.
    pub address: SocketAddr,
    /// Connections at a time, over all transports.
    pub connections: usize,
}

/// Why nothing listens.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The port is taken, or not ours to take.
    #[error("failed to listen on {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// What the system says.
        #[source]
        source: io::Error,
    },
}

/// Bound sockets, not yet serving: what can fail has not failed.
pub struct Listeners {
    tcp: TcpListener,
    sender: ConnectionSender,
    received: Mutex<mpsc::Receiver<(std::net::TcpStream, SocketAddr)>>,
    http3: Option<mpsc::Receiver<quinn::Connection>>,
    acceptor: TlsAcceptor,
    room: Arc<Room>,
    address: SocketAddr,
    routes: Option<Arc<dyn Routes>>,
}

/// Binds TCP.
pub async fn bind(config: &ListenConfig, tls: rustls::ServerConfig) -> Result<Listeners, Error> {
    let failed = |source| Error::Bind { address: config.address, source };
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let tcp = TcpListener::bind(config.address).await.map_err(failed)?;
    let address = tcp.local_addr().map_err(failed)?;
    let room = Room::new(config.connections);
    let (sender, received) = mpsc::channel(1);
    Ok(Listeners { tcp, sender, received: Mutex::new(received), http3: None, acceptor, room, address, routes: None })
}

impl Listeners {
    /// Where they listen.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a sender whose connections are served like those of this listener.
    pub fn sender(&self) -> ConnectionSender {
        self.sender.clone()
    }

    /// Serves HTTP/3 too, on the connections that come out of `connections`: their handshakes are done, their port of UDP
    /// has the number of [`Listeners::address`], which clients of TCP are told.
    #[must_use]
    pub fn with_http3(mut self, connections: mpsc::Receiver<quinn::Connection>) -> Self {
        self.http3 = Some(connections);
        self
    }

    /// Lets `routes` say where each connection ends; without it all end here.
    #[must_use]
    pub fn with_routes(mut self, routes: Arc<dyn Routes>) -> Self {
        self.routes = Some(routes);
        self
    }

    /// Serves until `shutdown`, then lets open requests end for a while.
    pub fn serve(self, service: Arc<Service>, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.accept_all(service, shutdown))
    }

    async fn accept_all(mut self, service: Arc<Service>, shutdown: CancellationToken) {
        let tasks = TaskTracker::new();
        let registration = service.drain.register_listener(&self.tcp);
        if let Err(error) = &registration {
            tracing::warn!(%error, "failed to prepare the API listener for a graceful shutdown");
        }
        let routes = self.routes.take().unwrap_or_else(|| Arc::new(Always(service.stop.child_token())));
        let alt_svc = self.http3.as_ref().and_then(|_| alt_svc(self.address.port()));
        let face = Face { service: Arc::clone(&service), acceptor: self.acceptor.clone(), alt_svc, routes };
        if let Some(incoming) = self.http3.take() {
            let routes = Arc::clone(&face.routes);
            tasks.spawn(quic::serve(incoming, Arc::clone(&service), routes, Arc::clone(&self.room), tasks.clone()));
        }
        let has_moved = Arc::new(AtomicBool::new(false));
        let has_peers = tokio::select! {
            biased;
            () = face.routes.until_replica_with_peers() => true,
            () = self.serve_connections(&face, &tasks, &shutdown, &has_moved) => false,
        };
        if has_peers {
            if let Err(error) = Threads::separate_api() {
                tracing::warn!(%error, "failed to start the API threads; clients share the threads of the controllers");
            }
            let tasks = tasks.clone();
            let serving = async move {
                self.move_to_current_runtime();
                has_moved.store(true, Ordering::Relaxed);
                self.serve_connections(&face, &tasks, &shutdown, &Arc::default()).await;
            };
            Threads::Api.run(Box::pin(serving)).await;
        }
        drop(registration);
        service.stop.cancel();
        service.sessions.close();
        tasks.close();
        let _ =
            tokio::time::timeout(DRAIN_TIMEOUT, async { tokio::join!(tasks.wait(), service.sessions.wait()) }).await;
    }

    /// Serves each new connection on the current runtime, until `shutdown`. Cancel-safe.
    /// `has_moved` is set when the listener has left this runtime.
    async fn serve_connections(
        &self,
        face: &Face,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
        has_moved: &Arc<AtomicBool>,
    ) {
        while let Some((stream, address)) = self.accept(shutdown).await {
            let Some(place) = place(&self.room, address.ip()) else { continue };
            let open = face.service.drain.track_connection();
            let face = face.clone();
            let has_moved = Arc::clone(has_moved);
            tasks.spawn(async move {
                face.connection(stream, address, has_moved).await;
                drop((place, open));
            });
        }
    }

    /// After a failure, the runtime that bound the socket still reports new connections.
    fn move_to_current_runtime(&mut self) {
        match self.tcp.as_fd().try_clone_to_owned().and_then(|socket| TcpListener::from_std(socket.into())) {
            Ok(tcp) => self.tcp = tcp,
            Err(error) => tracing::warn!(%error, "failed to move the API listener to the API threads"),
        }
    }

    async fn accept(&self, shutdown: &CancellationToken) -> Option<(TcpStream, SocketAddr)> {
        let mut received = self.received.lock().await;
        loop {
            let accepted = tokio::select! {
                () = shutdown.cancelled() => return None,
                accepted = self.tcp.accept() => accepted,
                Some((stream, address)) = received.recv() => TcpStream::from_std(stream).map(|stream| (stream, address)),
            };
            match accepted {
                Ok(accepted) => return Some(accepted),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

/// Binds and serves.
pub async fn serve(
    config: &ListenConfig,
    tls: rustls::ServerConfig,
    service: Arc<Service>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    bind(config, tls).await?.serve(service, shutdown).await;
    Ok(())
}

/// What a connection meets.
#[derive(Clone)]
struct Face {
    service: Arc<Service>,
    acceptor: TlsAcceptor,
    /// Told on connections to this node itself: HTTP/3 is not passed on.
    alt_svc: Option<HeaderValue>,
    routes: Arc<dyn Routes>,
}

impl Face {
    async fn connection(self, mut stream: TcpStream, address: SocketAddr, has_moved: Arc<AtomicBool>) {
        let _ = stream.set_nodelay(true);
        if let Err(error) = share::expect_reader(&stream, READS_WITHIN) {
            tracing::debug!(%address, %error, "failed to set TCP_USER_TIMEOUT on a client connection");
        }
        let client = route::client_of(&mut stream, address, &*self.routes);
        let client = match tokio::time::timeout(HANDSHAKE_TIMEOUT, client).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => return tracing::debug!(%address, %error, "dropped a connection"),
            Err(_) => return tracing::debug!(%address, "closed a connection that sent no data"),
        };
        match self.routes.route(&client).await {
            // A connection that is passed on needs no room for TLS and HTTP.
            Route::Here(until) => Box::pin(self.serve(stream, client, until, has_moved)).await,
            Route::There(node, until) => {
                // Its requests are encrypted, so only the serving node can close it between two of them.
                let _in_flight = self.service.drain.track_stream();
                pass::run(stream, node, until, self.service.drain.closing(), self.service.stop.clone()).await;
            }
            Route::Nowhere => tracing::debug!(client = %client.address, "no node that serves the API is reachable"),
        }
    }

    async fn serve(
        self,
        stream: TcpStream,
        origin: ConnectionOrigin,
        until: CancellationToken,
        has_moved: Arc<AtomicBool>,
    ) {
        let address = origin.address;
        let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return tracing::debug!(%address, %error, "TLS handshake failed"),
            Err(_) => return tracing::debug!(%address, "TLS handshake timed out"),
        };
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let until = until.child_token();
        let clock = Arc::clone(&self.service.registry.world().clock);
        let close = Arc::new(GracefulClose::new(self.service.drain.closing()));
        let routes = Arc::clone(&self.routes);
        let client =
            ConnectedClient::new(certificate, origin.clone(), until.clone(), close.requested.clone(), routes, clock);
        let stream = Revocable::new(stream, Box::pin(Arc::clone(&client).closed()));
        let executor = RequestExecutor::default();
        let stream = BatchedStream::new(stream, &executor);
        let builder = builder(executor.clone());
        let closing = until.child_token();
        let go_away = closing.clone();
        let face = self.clone();
        let state = Arc::clone(&close);
        let service = service_fn(move |request: Request<Incoming>| {
            // client-go would use this connection indefinitely. Its open requests and watches continue.
            if has_moved.load(Ordering::Relaxed) && request.version() == http::Version::HTTP_2 {
                go_away.cancel();
            }
            executor.announce(request.method(), request.uri());
            state.on_request(request.version());
            face.clone().exchange(request, Arc::clone(&client), Arc::clone(&state))
        });
        let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream.clone()), service);
        let mut serving = std::pin::pin!(serving);
        let ended = async {
            tokio::select! {
                ended = serving.as_mut() => return ended,
                () = closing.cancelled() => {}
                () = close.until_due(self.routes.until_proxy_closes(&origin)) => {}
            }
            serving.as_mut().graceful_shutdown();
            serving.await
        };
        let ended = std::pin::pin!(ended);
        match stream.clone().drive(ended).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return self.log_failure(address, error),
            Err(error) => return tracing::debug!(%address, %error, "failed to write to a connection"),
        }
        close.linger(stream).await;
    }

    fn log_failure(&self, address: SocketAddr, error: Box<dyn std::error::Error + Send + Sync>) {
        tracing::debug!(%address, error, "connection ended");
        if let Some(fault) = error.downcast_ref().and_then(fault_of) {
            self.service.refusals.refused(Some(address.ip()), fault, self.service.registry.world().clock.now());
        }
    }

    /// Serves one request. A graceful shutdown waits for its response.
    async fn exchange(
        self,
        request: Request<Incoming>,
        client: Arc<ConnectedClient>,
        close: Arc<GracefulClose>,
    ) -> Result<Response<TrackedBody>, std::convert::Infallible> {
        let _in_flight = self.service.drain.track_request();
        let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
        let mut response = self.answer(request, client.peer()).await;
        close.on_response(&mut response);
        Ok(response.map(|body| TrackedBody::new(body, self.service.drain.track_stream())))
    }

    async fn answer(&self, request: Request<Body>, peer: &Peer) -> Response<Body> {
        // No `Alt-Svc`: an Ingress would pass it on to the browser as its own.
        if dashboard::is_dashboard_path(request.uri().path()) {
            return dashboard::serve(&self.service, request, peer).await;
        }
        let mut response = self.service.respond(request, peer).await;
        if let Some(alt_svc) = self.alt_svc.as_ref().filter(|_| peer.is_direct()) {
            response.headers_mut().insert(ALT_SVC, alt_svc.clone());
        }
        response
    }
}

/// What the client has done wrong, where a connection has ended for that before a request was whole.
fn fault_of(error: &hyper::Error) -> Option<&'static str> {
    match () {
        () if error.is_parse() => Some("Malformed HTTP"),
        () if error.is_incomplete_message() => Some("Incomplete Message"),
        () => None,
    }
}

fn alt_svc(port: u16) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("h3=\":{port}\"; ma=86400")).ok()
}

fn builder(executor: RequestExecutor) -> Builder<RequestExecutor> {
    let mut builder = Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(4 * MAX_HEAD_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEAD_BYTES)
        .max_send_buf_size(1 << 20)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}
