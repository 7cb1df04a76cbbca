//! Closes one connection during a graceful shutdown, without losing a request that its client is sending.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::{Response, StatusCode, Version};
use http_body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::batch::BatchedStream;
use crate::request::body::Body;

/// How long a new connection waits for its first request. Go does not repeat a request that fails on a new connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/1.1 has no GOAWAY. A busy client gets `Connection: close` within this time, so only idle ones get no warning.
const HTTP1_IDLE_DELAY: Duration = Duration::from_millis(250);
/// How long the client may take to close its side.
const LINGER_TIMEOUT: Duration = Duration::from_millis(250);

/// The state of one connection that decides how it is closed.
#[derive(Default)]
pub struct GracefulClose {
    /// Cancelled when the client should move to another connection.
    pub requested: CancellationToken,
    request_arrived: Notify,
    is_http1: AtomicBool,
    is_upgraded: AtomicBool,
}

impl GracefulClose {
    pub fn new(requested: CancellationToken) -> Self {
        Self { requested, ..Self::default() }
    }

    pub fn on_request(&self, version: Version) {
        self.is_http1.store(version != Version::HTTP_2, Ordering::Relaxed);
        self.request_arrived.notify_one();
    }

    /// Marks the last response of an HTTP/1.1 connection.
    pub fn on_response(&self, response: &mut Response<Body>) {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.is_upgraded.store(true, Ordering::Relaxed);
        } else if self.is_http1.load(Ordering::Relaxed) && self.requested.is_cancelled() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }

    /// Completes when hyper's graceful shutdown may begin. `proxy_closing` requests the close too.
    pub async fn until_due(&self, proxy_closing: impl Future<Output = ()>) {
        self.requested.run_until_cancelled(proxy_closing).await;
        self.requested.cancel();
        let _ = timeout(FIRST_REQUEST_TIMEOUT, self.request_arrived.notified()).await;
        if self.is_http1.load(Ordering::Relaxed) {
            sleep(HTTP1_IDLE_DELAY).await;
        }
    }

    /// Reads until the client closes. Data for a closed socket causes a reset, which discards the unsent responses.
    pub async fn linger<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: BatchedStream<S>) {
        if self.requested.is_cancelled() && !self.is_upgraded.load(Ordering::Relaxed) {
            let mut reader = stream.clone();
            let discard = Box::pin(async move { tokio::io::copy(&mut reader, &mut tokio::io::sink()).await });
            let _ = timeout(LINGER_TIMEOUT, stream.drive(discard)).await;
        }
    }
}

/// A response body that counts as work in flight until it has been sent.
pub struct TrackedBody {
    body: Body,
    _in_flight: TaskTrackerToken,
}

impl TrackedBody {
    pub fn new(body: Body, in_flight: TaskTrackerToken) -> Self {
        Self { body, _in_flight: in_flight }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<std::io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
