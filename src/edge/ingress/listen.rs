//! Serves an accepted TCP connection according to the mode of its port.

use std::future::poll_fn;
use std::io::Cursor;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Request, StatusCode};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::headers::Client;
use super::http1::head::MAX_REQUEST_HEAD;
use super::http1::inbound::InboundBody;
use super::http1::server::Http1Server;
use super::http1::wire::{BufferedStream, ByteStream};
use super::http2::{self, LingeringBody};
use super::response::Reply;
use super::tls::Handshaken;
use super::workers::WorkerShare;
use super::{IngressProxy, dial, proxy_protocol};
use shoal_route::table::PortMode;

/// How long a client may take nothing of an answer.
pub(super) const STALLED: Duration = Duration::from_mins(1);
/// How long a client may take for the TLS handshake, and for a request's head.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Requests at a time on one connection of HTTP/2.
pub(super) const MAX_STREAMS: u32 = 250;
/// How long a draining proxy leaves idle connections open, so that busy clients get `Connection: close` on an answer instead.
const IDLE_WHILE_DRAINING: Duration = Duration::from_secs(2);

/// What follows an exchange on an HTTP/1.1 connection.
enum AfterExchange {
    Request,
    Close,
    Tunnel(Box<Reply>),
}

impl IngressProxy {
    pub(super) async fn connection(
        self: Arc<Self>,
        mut stream: TcpStream,
        peer: IpAddr,
        number: u16,
        closing: CancellationToken,
    ) -> Option<()> {
        let _ = stream.set_nodelay(true);
        let local = SocketAddr::new(stream.local_addr().ok()?.ip().to_canonical(), number);
        let mut ip = peer.to_canonical();
        if self.config().peers.proxy_protocol_from.iter().any(|range| range.contains(ip)) {
            ip = timeout(PATIENCE, proxy_protocol::read_client(&mut stream, ip)).await.ok()??;
        }
        let (is_tls, backends) = match self.config().routes.port(false, number, local.ip())? {
            PortMode::Http(_) => (false, None),
            PortMode::Tls(_) => (true, None),
            PortMode::Stream(backends) => (false, Some(backends.clone())),
        };
        // Each branch is boxed, so that a connection holds the memory of only its own.
        if let Some(backends) = backends {
            dial::keep_alive(&stream);
            return Box::pin(self.relay(stream, Vec::new(), backends)).await;
        }
        let source = stream.peer_addr().ok();
        if !is_tls {
            limit_stalls(&stream);
            return self
                .requests(Box::new(stream), Client::new(ip, local, None).with_peer(source).into(), closing)
                .await;
        }
        match Box::pin(timeout(PATIENCE, self.handshake(stream, local))).await.ok()?? {
            Handshaken::Https(stream, session) => {
                limit_stalls(stream.get_ref().0);
                self.requests(stream, Client::new(ip, local, Some(session)).with_peer(source).into(), closing).await
            }
            Handshaken::Decrypted(stream, backends) => {
                dial::keep_alive(stream.get_ref().0);
                Box::pin(self.relay(stream, Vec::new(), backends)).await
            }
            Handshaken::Passthrough(stream, hello, backends) => {
                dial::keep_alive(&stream);
                Box::pin(self.relay(stream, hello, backends)).await
            }
        }
    }

    async fn requests(
        self: Arc<Self>,
        stream: Box<dyn ByteStream>,
        client: Arc<Client>,
        closing: CancellationToken,
    ) -> Option<()> {
        let mut wire = BufferedStream::new(stream);
        if timeout(PATIENCE, http2::has_preface(&mut wire)).await.ok()?? {
            Box::pin(self.serve_http2(wire, client, closing)).await
        } else {
            Box::pin(self.serve_http1(Http1Server::new(wire), client, closing)).await
        }
    }

    async fn serve_http1(
        self: Arc<Self>,
        mut server: Http1Server,
        client: Arc<Client>,
        closing: CancellationToken,
    ) -> Option<()> {
        // One timer serves all requests, because postponing a timer is much cheaper than starting one.
        let mut deadline = pin!(sleep(PATIENCE));
        let (mut closed, mut is_closing) = (pin!(closing.cancelled()), false);
        loop {
            let next = poll_fn(|context| {
                if let ready @ Poll::Ready(_) = server.poll_request(context) {
                    return ready;
                }
                if server.is_idle() && client.bound.poll_closed(context).is_ready() {
                    return Poll::Ready(None);
                }
                if !is_closing && server.is_idle() && closed.as_mut().poll(context).is_ready() {
                    is_closing = true;
                    deadline.as_mut().reset(Instant::now() + IDLE_WHILE_DRAINING);
                }
                deadline.as_mut().poll(context).map(|()| None)
            });
            let exchange = match next.await {
                // Boxed, so that an idle connection does not hold the state of a request. Allocating first lets the
                // compiler build the future in place.
                Some(Ok(request)) => Box::into_pin(Box::write(
                    Box::new_uninit(),
                    self.exchange_http1(&mut server, request, &client, &closing),
                )),
                Some(Err(fault)) => return Box::pin(server.reject(fault)).await,
                None => return Box::pin(server.close()).await,
            };
            match exchange.await? {
                AfterExchange::Request => deadline.as_mut().reset(Instant::now() + PATIENCE),
                AfterExchange::Close => return Box::pin(server.close()).await,
                AfterExchange::Tunnel(reply) => {
                    let assignment = WorkerShare::current();
                    // Ends with its two connections.
                    shoal_world::task::spawn_bounded(self.drain.track(async move {
                        server.tunnel(*reply).await;
                        drop(assignment);
                    }));
                    return Some(());
                }
            }
        }
    }

    /// `None` if the client has gone or the response is incomplete. Either closes the connection to the endpoint.
    async fn exchange_http1(
        self: &Arc<Self>,
        server: &mut Http1Server,
        request: Request<InboundBody>,
        client: &Arc<Client>,
        closing: &CancellationToken,
    ) -> Option<AfterExchange> {
        let mut reply = {
            let mut reply = pin!(Arc::clone(self).serve(request, Arc::clone(client)));
            let mut is_first_poll = true;
            poll_fn(|context| match reply.as_mut().poll(context) {
                Poll::Ready(reply) => Poll::Ready(reply.ok()),
                // A request that waits in `batch_writes` is sent even if the client has closed right after it.
                Poll::Pending if std::mem::take(&mut is_first_poll) => {
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
                Poll::Pending => server.poll_gone(context).map(|()| None),
            })
            .await?
        };
        if reply.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Some(AfterExchange::Tunnel(Box::new(reply)));
        }
        // The client's next request then goes to the successor, without racing the close of an idle connection.
        if closing.is_cancelled() {
            reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Some(if server.respond(reply).await? { AfterExchange::Request } else { AfterExchange::Close })
    }

    async fn serve_http2(
        self: Arc<Self>,
        wire: BufferedStream,
        client: Arc<Client>,
        closing: CancellationToken,
    ) -> Option<()> {
        let mut server = Builder::new(TokioExecutor::new());
        server.timer(TokioTimer::new()).max_concurrent_streams(MAX_STREAMS);
        server.max_header_list_size(MAX_REQUEST_HEAD as u32).keep_alive_interval(Some(PATIENCE));
        let has_asked = Notify::new();
        let answer = service_fn(|request: Request<_>| {
            has_asked.notify_one();
            Arc::clone(&self).serve(request.map(LingeringBody::new), Arc::clone(&client))
        });
        let (reader, writer) = tokio::io::split(wire.stream);
        let stream = tokio::io::join(Cursor::new(wire.input).chain(reader), writer);
        let mut served = pin!(server.serve_connection(TokioIo::new(stream), answer));
        // hyper's timers do not run before the handshake is complete.
        let drained = async {
            timeout(PATIENCE, has_asked.notified()).await.ok()?;
            closing.cancelled().await;
            sleep(IDLE_WHILE_DRAINING).await;
            Some(())
        };
        tokio::select! {
            biased;
            outcome = &mut served => outcome.ok(),
            drained = drained => {
                drained?;
                served.as_mut().graceful_shutdown();
                served.await.ok()
            }
        }
    }
}

fn limit_stalls(stream: &TcpStream) {
    let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(STALLED));
}
