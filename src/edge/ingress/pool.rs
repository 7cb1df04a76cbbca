//! HTTP connections to endpoints, kept for reuse. Each worker has its own, so a request never wakes another thread.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{EXPECT, HOST};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::body::{BodyError, ForwardedBody};
use super::bound::{Binding, BoundConnections, authenticates_connection};
use super::dial::{self, TlsClient};
use super::headers::{Client, ForwardingHeaders};
use super::http1::call::{EndpointCall, ExchangeFault};
use super::http1::head::MAX_RESPONSE_HEAD;
use super::http1::wire::{BufferedStream, ByteStream};
use super::splice::PipedBytes;
use super::workers::{PerWorker, batch_writes};

/// Idle HTTP/1.1 connections of one worker to one endpoint.
const MAX_IDLE: usize = 256;
/// How often [`Pool::sweep`] should be called.
pub(super) const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// An idle connection is closed after this many sweeps.
const MAX_IDLE_SWEEPS: u8 = 18;
/// How long a request body may make no progress after its response has ended.
const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a TLS handshake may take beyond the connect timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// An endpoint, and the ID of the TLS client or 0.
type PoolKey = (SocketAddr, u64);
type Http2Slot = Arc<tokio::sync::Mutex<Option<http2::SendRequest<ForwardedBody>>>>;
type IdleConnections = Arc<Mutex<BTreeMap<PoolKey, Vec<(BufferedStream, u8)>>>>;

/// The idle HTTP/1.1 connections, and one HTTP/2 connection for each endpoint. Each has the number of sweeps since its
/// last use.
#[derive(Default)]
pub(super) struct Pool {
    http1: PerWorker<IdleConnections>,
    http2: PerWorker<Mutex<BTreeMap<PoolKey, (Http2Slot, u8)>>>,
    swept_at: Mutex<Option<Instant>>,
}

/// How to reach an endpoint.
#[derive(Clone, Copy)]
pub(super) struct Connector<'a> {
    pub endpoint: SocketAddr,
    pub tls: Option<&'a TlsClient>,
    pub is_http2: bool,
    pub timeout: Duration,
    pub client: &'a Client,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    /// The endpoint has not seen the request.
    #[error("failed to connect: {0}")]
    Connect(BodyError),
    /// The same, but the endpoint accepted the connection.
    #[error("the TLS handshake failed: {0}")]
    Handshake(BodyError),
    /// The endpoint may have processed the request.
    #[error(transparent)]
    Exchange(ExchangeFault),
}

/// The body of a response.
pub(super) enum UpstreamBody {
    Http1(PooledCall),
    Http2(Incoming),
}

/// Returns its connection to its owner if the exchange is complete when it is dropped.
pub(super) struct PooledCall {
    owner: ConnectionOwner,
    call: Option<Box<EndpointCall>>,
}

enum ConnectionOwner {
    Pool(IdleConnections, PoolKey),
    Client(Arc<BoundConnections>, Binding),
}

impl Pool {
    /// Sends a request, and calls `body` once there is a connection. An endpoint can close an idle connection at any
    /// time. The request then goes over a new one if it was not sent, or if `may_repeat` returns true.
    pub async fn send(
        &self,
        to: Connector<'_>,
        head: &Parts,
        forwarding: Option<ForwardingHeaders<'_>>,
        body: impl Fn() -> ForwardedBody,
        may_repeat: impl Fn() -> bool,
    ) -> Result<Response<UpstreamBody>, SendError> {
        let has_credentials = authenticates_connection(&head.headers);
        if to.is_http2 {
            let build = || to.http2_request(head, forwarding, body());
            return Box::pin(self.send_http2(to, has_credentials, build, may_repeat)).await;
        }
        let bound = to.client.bound.take(to.binding());
        let is_bound = has_credentials || bound.is_some();
        let mut idle = if is_bound { bound.flatten() } else { self.take_idle(to.key()) };
        loop {
            let is_reused = idle.is_some();
            let wire = match idle.take() {
                Some(wire) => wire,
                None => BufferedStream::new(Box::pin(to.open(b"http/1.1")).await?),
            };
            let mut call = Box::new(EndpointCall::new(wire, head, forwarding, body()));
            if is_reused {
                batch_writes().await;
            }
            match poll_fn(|context| call.poll_head(context)).await {
                Ok(head) => {
                    let owner = if is_bound || authenticates_connection(&head.headers) {
                        to.client.bound.put(to.binding(), None);
                        ConnectionOwner::Client(Arc::clone(&to.client.bound), to.binding())
                    } else {
                        ConnectionOwner::Pool(Arc::clone(self.http1.local()), to.key())
                    };
                    let call = PooledCall { owner, call: Some(call) };
                    return Ok(Response::from_parts(head, UpstreamBody::Http1(call)));
                }
                Err(ExchangeFault::Closed | ExchangeFault::Io(_)) if is_reused && may_repeat() => {}
                Err(fault) => return Err(SendError::Exchange(fault)),
            }
        }
    }

    /// Closes the connections that have been idle for too long, and those that the endpoint has closed.
    pub fn sweep(&self) {
        let mut swept_at = self.swept_at.lock();
        if swept_at.is_some_and(|at| at.elapsed() < SWEEP_EVERY) {
            return;
        }
        *swept_at = Some(Instant::now());
        let is_recent = |idle_sweeps: &mut u8| {
            *idle_sweeps += 1;
            *idle_sweeps <= MAX_IDLE_SWEEPS
        };
        for of_worker in self.http1.iter() {
            of_worker.lock().retain(|_, idle| {
                idle.retain_mut(|(wire, idle_sweeps)| is_recent(idle_sweeps) && wire.is_quiet());
                !idle.is_empty()
            });
        }
        // The open streams of an HTTP/2 connection continue without its sender.
        for of_worker in self.http2.iter() {
            of_worker.lock().retain(|_, (_, idle_sweeps)| is_recent(idle_sweeps));
        }
    }

    fn take_idle(&self, key: PoolKey) -> Option<BufferedStream> {
        loop {
            let (mut wire, _) = self.http1.local().lock().get_mut(&key)?.pop()?;
            if wire.is_quiet() {
                return Some(wire);
            }
        }
    }

    /// HTTP/2 does not support NTLM or Negotiate, but an endpoint may still remember the login for its connection. A
    /// request that `is_private` therefore gets a connection of its own.
    async fn send_http2(
        &self,
        to: Connector<'_>,
        is_private: bool,
        build: impl Fn() -> Request<ForwardedBody>,
        may_repeat: impl Fn() -> bool,
    ) -> Result<Response<UpstreamBody>, SendError> {
        let mut is_first = true;
        loop {
            let (mut sender, is_reused) =
                if is_private { (to.open_http2().await?, false) } else { self.http2_sender(to).await? };
            match sender.try_send_request(build()).await {
                Ok(response) => return Ok(response.map(UpstreamBody::Http2)),
                Err(error) if is_first && is_reused && (error.message().is_some() || may_repeat()) => is_first = false,
                Err(error) => return Err(SendError::Exchange(error.into_error().into())),
            }
        }
    }

    /// Also returns whether the connection existed.
    async fn http2_sender(&self, to: Connector<'_>) -> Result<(http2::SendRequest<ForwardedBody>, bool), SendError> {
        let slot = {
            let mut slots = self.http2.local().lock();
            let (slot, idle_sweeps) = slots.entry(to.key()).or_default();
            *idle_sweeps = 0;
            Arc::clone(slot)
        };
        // Without this limit, the requests for a dead endpoint would each wait for the attempts of all before them.
        let mut slot = timeout(to.timeout, slot.lock()).await.map_err(|error| SendError::Connect(error.into()))?;
        if let Some(sender) = slot.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok((sender.clone(), true));
        }
        let sender = to.open_http2().await?;
        Ok((slot.insert(sender).clone(), false))
    }
}

impl Connector<'_> {
    fn key(&self) -> PoolKey {
        (self.endpoint, self.tls.map_or(0, |tls| tls.id))
    }

    fn binding(&self) -> Binding {
        let (endpoint, tls_id) = self.key();
        Binding { client: self.client.ip, endpoint, tls_id }
    }

    async fn open_http2(&self) -> Result<http2::SendRequest<ForwardedBody>, SendError> {
        let stream = TokioIo::new(self.open(b"h2").await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let handshake = builder.max_header_list_size(MAX_RESPONSE_HEAD as u32).handshake(stream);
        let (sender, driver) = handshake.await.map_err(|error| SendError::Exchange(error.into()))?;
        // Ends with the connection.
        shoal_world::task::spawn_bounded(driver);
        Ok(sender)
    }

    async fn open(&self, protocol: &[u8]) -> Result<Box<dyn ByteStream>, SendError> {
        let stream = timeout(self.timeout, dial::tcp(self.endpoint)).await.unwrap_or_else(|late| Err(late.into()));
        let stream = stream.map_err(|error| SendError::Connect(error.into()))?;
        let Some(tls) = self.tls else {
            return Ok(Box::new(stream));
        };
        let handshake = timeout(self.timeout + HANDSHAKE_TIMEOUT, tls.connect(stream, Some(protocol)));
        let stream = handshake.await.unwrap_or_else(|late| Err(late.into()));
        Ok(Box::new(stream.map_err(|error| SendError::Handshake(error.into()))?))
    }

    /// HTTP/2 carries the host as `:authority` (RFC 9113, section 8.3.1).
    fn http2_request(
        &self,
        head: &Parts,
        forwarding: Option<ForwardingHeaders<'_>>,
        body: ForwardedBody,
    ) -> Request<ForwardedBody> {
        let (mut copy, ()) = Request::new(()).into_parts();
        (copy.method, copy.version, copy.headers) = (head.method.clone(), Version::HTTP_2, head.headers.clone());
        copy.headers.remove(EXPECT);
        if let Some(forwarding) = forwarding {
            forwarding.add_to(&mut copy.headers);
        }
        let mut uri = http::uri::Parts::default();
        uri.path_and_query = match head.uri.path_and_query() {
            Some(target) if target.as_str().starts_with('/') => Some(target.clone()),
            Some(target) if target.as_str().starts_with('?') => format!("/{}", target.as_str()).parse().ok(),
            _ => Some(PathAndQuery::from_static("/")),
        };
        let host = copy.headers.remove(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        uri.authority = host.or_else(|| self.endpoint.to_string().parse().ok());
        uri.scheme = Some(if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
        copy.uri = Uri::from_parts(uri).unwrap_or_default();
        Request::from_parts(copy, body)
    }
}

impl UpstreamBody {
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Self::Http1(PooledCall { call: Some(call), .. }) => call.poll_frame(context).map_err(Into::into),
            Self::Http1(_) => Poll::Ready(None),
            Self::Http2(body) => super::http2::poll_frame(body, context),
        }
    }

    /// See [`EndpointCall::poll_chunk`].
    pub fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<PipedBytes>, BodyError>> {
        let Self::Http1(PooledCall { call: Some(call), .. }) = self else { return Poll::Ready(Ok(None)) };
        call.poll_chunk(context).map_err(Into::into)
    }

    pub fn is_end_stream(&self) -> bool {
        if let Self::Http2(body) = self { body.is_end_stream() } else { self.size_hint().exact() == Some(0) }
    }

    pub fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(pooled) => pooled.call.as_ref().map_or_default(|call| call.size_hint()),
            Self::Http2(body) => body.size_hint(),
        }
    }

    /// Whether the endpoint closes a connection that is bound to the client.
    pub fn ends_binding(&self) -> bool {
        let Self::Http1(PooledCall { owner: ConnectionOwner::Client(..), call: Some(call) }) = self else {
            return false;
        };
        !call.keeps_alive()
    }

    /// The connection of a 101 response, once the whole request is sent.
    pub async fn into_upgraded(self) -> Option<BufferedStream> {
        let Self::Http1(mut pooled) = self else { return None };
        finish_upload(pooled.call.take()?).await
    }
}

impl Drop for PooledCall {
    fn drop(&mut self) {
        let Some(call) = self.call.take_if(|call| call.discard_response()) else { return };
        if !call.is_sent() && tokio::runtime::Handle::try_current().is_ok() {
            // An endpoint may challenge before it reads the body, and expects the reply on the same connection.
            let bound = match &self.owner {
                ConnectionOwner::Client(bound, binding) if call.keeps_alive() => Some((Arc::clone(bound), *binding)),
                _ => None,
            };
            shoal_world::task::spawn_bounded(async {
                let wire = finish_upload(call).await.filter(|wire| wire.input.is_empty());
                if let Some((wire, (bound, binding))) = wire.zip(bound) {
                    bound.put(binding, Some(wire));
                }
            });
        } else if let Some(wire) = call.into_idle() {
            match &self.owner {
                ConnectionOwner::Client(bound, binding) => bound.put(*binding, Some(wire)),
                ConnectionOwner::Pool(all, key) => {
                    let mut all = all.lock();
                    let idle = all.entry(*key).or_default();
                    if idle.len() < MAX_IDLE {
                        idle.push((wire, 0));
                    }
                }
            }
        }
    }
}

/// Sends the rest of a request whose response has ended first, for as long as that makes progress.
async fn finish_upload(mut call: Box<EndpointCall>) -> Option<BufferedStream> {
    let mut uploaded = None;
    while uploaded.replace(call.uploaded()) != Some(call.uploaded()) {
        if let Ok(outcome) = timeout(UPLOAD_STALL_TIMEOUT, poll_fn(|context| call.poll_upload(context))).await {
            return outcome.ok().map(|()| call.wire);
        }
    }
    None
}
