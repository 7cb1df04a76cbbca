//! HTTP connections to endpoints, kept for reuse.
//!
//! An HTTP/1.1 connection has no task of its own. The request that leases it polls it, which saves two task switches in
//! each direction. Its channels are polled without a waker, because only that polling can fill them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::body::{BodyError, BodyHandle, ForwardedBody};
use super::dial::{self, TlsClient};

/// Idle HTTP/1.1 connections to one endpoint.
const MAX_IDLE: usize = 256;
/// Each buffer of an HTTP/1.1 connection, and so the largest response head. An idle connection retains its buffers.
const MAX_BUFFER_BYTES: usize = 128 << 10;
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

/// The idle HTTP/1.1 connections, and one HTTP/2 connection for each endpoint.
#[derive(Default)]
pub(super) struct Pool {
    http1: Mutex<BTreeMap<PoolKey, Vec<Http1Connection>>>,
    /// Each with the number of sweeps since its last use.
    http2: Mutex<BTreeMap<PoolKey, (Http2Slot, u8)>>,
    swept_at: Mutex<Option<Instant>>,
}

/// How to reach an endpoint.
#[derive(Clone, Copy)]
pub(super) struct Connector<'a> {
    pub endpoint: SocketAddr,
    pub tls: Option<&'a TlsClient>,
    pub is_http2: bool,
    pub timeout: Duration,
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
    Exchange(hyper::Error),
}

/// The body of a response, with its connection if that is HTTP/1.1.
pub(super) struct UpstreamBody {
    // Dropped first, so that the connection knows whether the response was read to its end.
    pub incoming: Incoming,
    lease: Option<Lease>,
}

struct Http1Connection {
    sender: http1::SendRequest<ForwardedBody>,
    /// `None` after it has closed.
    driver: Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>,
    idle_sweeps: u8,
}

/// Returns its connection to the pool if that is idle when it is dropped.
struct Lease {
    pool: Arc<Pool>,
    key: PoolKey,
    connection: Option<Http1Connection>,
    upload: BodyHandle,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Pool {
    /// Sends the request that `build` returns. An endpoint can close an idle connection at any time. The request then
    /// goes over a new one if it was not sent, or if `may_repeat` returns true.
    pub async fn send(
        self: &Arc<Self>,
        to: Connector<'_>,
        build: impl Fn() -> Request<ForwardedBody>,
        may_repeat: impl Fn() -> bool,
    ) -> Result<Response<UpstreamBody>, SendError> {
        if to.is_http2 {
            return Box::pin(self.send_http2(to, build, may_repeat)).await;
        }
        let mut idle = self.take_idle(to.key());
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => Box::pin(to.open_http1()).await?,
            };
            let request = build();
            let upload = request.body().handle().clone();
            let mut response = pin!(unconstrained(connection.sender.try_send_request(request)));
            let outcome = poll_fn(|context| {
                connection.drive(context);
                response.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            });
            match outcome.await {
                Ok(response) => {
                    let lease =
                        Some(Lease { pool: Arc::clone(self), key: to.key(), connection: Some(connection), upload });
                    return Ok(response.map(|incoming| UpstreamBody { incoming, lease }));
                }
                Err(error) if is_reused && (error.message().is_some() || may_repeat()) => {}
                Err(error) => return Err(SendError::Exchange(error.into_error())),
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
        self.http1.lock().retain(|_, idle| {
            idle.retain_mut(|connection| {
                connection.idle_sweeps += 1;
                connection.idle_sweeps <= MAX_IDLE_SWEEPS && connection.is_idle()
            });
            !idle.is_empty()
        });
        // The open streams of an HTTP/2 connection continue without its sender.
        self.http2.lock().retain(|_, (_, idle_sweeps)| {
            *idle_sweeps += 1;
            *idle_sweeps <= MAX_IDLE_SWEEPS
        });
    }

    fn take_idle(&self, key: PoolKey) -> Option<Http1Connection> {
        loop {
            let mut connection = self.http1.lock().get_mut(&key)?.pop()?;
            if connection.is_idle() {
                return Some(connection);
            }
        }
    }

    async fn send_http2(
        &self,
        to: Connector<'_>,
        build: impl Fn() -> Request<ForwardedBody>,
        may_repeat: impl Fn() -> bool,
    ) -> Result<Response<UpstreamBody>, SendError> {
        let mut is_first = true;
        loop {
            let (mut sender, is_reused) = self.http2_sender(to).await?;
            match sender.try_send_request(build()).await {
                Ok(response) => {
                    return Ok(response.map(|incoming| UpstreamBody { incoming, lease: None }));
                }
                Err(error) if is_first && is_reused && (error.message().is_some() || may_repeat()) => is_first = false,
                Err(error) => return Err(SendError::Exchange(error.into_error())),
            }
        }
    }

    /// Also returns whether the connection existed.
    async fn http2_sender(&self, to: Connector<'_>) -> Result<(http2::SendRequest<ForwardedBody>, bool), SendError> {
        let slot = {
            let mut slots = self.http2.lock();
            let (slot, idle_sweeps) = slots.entry(to.key()).or_default();
            *idle_sweeps = 0;
            Arc::clone(slot)
        };
        // Without this limit, the requests for a dead endpoint would each wait for the attempts of all before them.
        let mut slot = timeout(to.timeout, slot.lock()).await.map_err(|error| SendError::Connect(error.into()))?;
        if let Some(sender) = slot.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok((sender.clone(), true));
        }
        let stream = TokioIo::new(to.open(b"h2").await?);
        let (sender, driver) = http2::handshake(TokioExecutor::new(), stream).await.map_err(SendError::Exchange)?;
        // Ends with the connection.
        shoal_world::task::spawn_bounded(driver);
        Ok((slot.insert(sender).clone(), false))
    }
}

impl Connector<'_> {
    fn key(&self) -> PoolKey {
        (self.endpoint, self.tls.map_or(0, |tls| tls.id))
    }

    async fn open(&self, protocol: &[u8]) -> Result<Box<dyn Stream>, SendError> {
        let stream = timeout(self.timeout, dial::tcp(self.endpoint)).await.unwrap_or_else(|late| Err(late.into()));
        let stream = stream.map_err(|error| SendError::Connect(error.into()))?;
        let Some(tls) = self.tls else {
            return Ok(Box::new(stream));
        };
        let handshake = timeout(self.timeout + HANDSHAKE_TIMEOUT, tls.connect(stream, Some(protocol)));
        let stream = handshake.await.unwrap_or_else(|late| Err(late.into()));
        Ok(Box::new(stream.map_err(|error| SendError::Handshake(error.into()))?))
    }

    async fn open_http1(&self) -> Result<Http1Connection, SendError> {
        let stream = TokioIo::new(self.open(b"http/1.1").await?);
        let handshake = http1::Builder::new().max_buf_size(MAX_BUFFER_BYTES).writev(false).handshake(stream);
        let (sender, driver) = handshake.await.map_err(SendError::Exchange)?;
        Ok(Http1Connection { sender, driver: Some(Box::pin(driver.with_upgrades())), idle_sweeps: 0 })
    }
}

impl Http1Connection {
    /// Reads and writes as far as possible. An error reaches the request or the response body.
    fn drive(&mut self, context: &mut Context<'_>) {
        if self.driver.as_mut().is_some_and(|driver| driver.as_mut().poll(context).is_ready()) {
            self.driver = None;
        }
    }

    /// Sends the rest of a request whose response has ended first, for as long as that makes progress.
    async fn finish_upload(self, upload: BodyHandle) {
        let Self { sender, driver: Some(mut driver), .. } = self else { return };
        // Without a sender, the connection closes once it is idle.
        drop(sender);
        let mut received = None;
        while received.replace(upload.received()) != Some(upload.received()) {
            if timeout(UPLOAD_STALL_TIMEOUT, &mut driver).await.is_ok() {
                return;
            }
        }
    }

    /// Whether it is open and can take a request.
    fn is_idle(&mut self) -> bool {
        let drive = poll_fn(|context| {
            self.drive(context);
            Poll::Ready(())
        });
        let _ = pin!(unconstrained(drive)).poll(&mut Context::from_waker(Waker::noop()));
        self.driver.is_some() && self.sender.is_ready()
    }
}

impl UpstreamBody {
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let mut incoming = Pin::new(&mut self.incoming);
        let Some(connection) = self.lease.as_mut().and_then(|lease| lease.connection.as_mut()) else {
            return incoming.poll_frame(context);
        };
        let mut without_waker = Context::from_waker(Waker::noop());
        if let ready @ Poll::Ready(_) = incoming.as_mut().poll_frame(&mut without_waker) {
            return ready;
        }
        connection.drive(context);
        incoming.poll_frame(&mut without_waker)
    }

    /// Drives the connection of a 101 response until it has been handed over.
    pub async fn finish_upgrade(mut self) {
        if let Some(driver) = self.lease.as_mut().and_then(|lease| lease.connection.as_mut()?.driver.take()) {
            let _ = driver.await;
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };
        if !connection.is_idle() {
            let has_body = self.upload.received() > 0 || !self.upload.is_complete();
            if has_body && connection.driver.is_some() && tokio::runtime::Handle::try_current().is_ok() {
                shoal_world::task::spawn_bounded(connection.finish_upload(self.upload.clone()));
            }
            return;
        }
        connection.idle_sweeps = 0;
        let mut pool = self.pool.http1.lock();
        let idle = pool.entry(self.key).or_default();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
        }
    }
}
