//! A request's body on its way to an endpoint. Until the first byte is asked for it can still go to another one.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::traffic::RouteMeter;

/// Why a body ended early.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
type ClientBody = UnsyncBoxBody<Bytes, BodyError>;

/// The body.
pub struct ForwardedBody {
    /// `None` where it is empty.
    shared: Option<Arc<Upload>>,
    taken: Option<ClientBody>,
    size: SizeHint,
}

struct Upload {
    waiting: Mutex<Option<ClientBody>>,
    received: AtomicU64,
    limit: u64,
    meter: OnceLock<Arc<RouteMeter>>,
}

impl ForwardedBody {
    /// A body that came with a request, and fails beyond `limit` bytes.
    pub fn new(body: impl Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static, limit: u64) -> Self {
        let size = body.size_hint();
        let shared = (!body.is_end_stream()).then(|| {
            let waiting = Mutex::new(Some(body.map_err(Into::into).boxed_unsync()));
            Arc::new(Upload { waiting, received: AtomicU64::new(0), limit, meter: OnceLock::new() })
        });
        Self { shared, taken: None, size }
    }

    /// Adds the bytes that arrive from now on to the counters of a route.
    pub(super) fn count_in(&self, meter: &Arc<RouteMeter>) {
        if let Some(upload) = &self.shared {
            upload.meter.get_or_init(|| Arc::clone(meter));
        }
    }

    /// The same body for another try.
    pub fn again(&self) -> Self {
        Self { shared: self.shared.clone(), taken: None, size: self.size }
    }

    /// Whether nobody has taken any of it.
    pub fn is_whole(&self) -> bool {
        self.shared.as_ref().is_none_or(|upload| upload.waiting.lock().is_some())
    }

    /// Bytes that have come so far.
    pub fn received(&self) -> u64 {
        self.shared.as_ref().map_or(0, |upload| upload.received.load(Ordering::Relaxed))
    }

    /// Whether more than the limit has come, or is announced.
    pub fn is_too_large(&self) -> bool {
        self.shared.as_ref().is_some_and(|upload| self.received().max(self.size.lower()) > upload.limit)
    }
}

impl Body for ForwardedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let Some(upload) = &this.shared else { return Poll::Ready(None) };
        if this.taken.is_none() {
            this.taken = upload.waiting.lock().take();
        }
        let Some(body) = &mut this.taken else {
            return Poll::Ready(Some(Err("the request body was already sent".into())));
        };
        let mut frame = ready!(Pin::new(body).poll_frame(cx));
        if let Some(trailers) = frame.iter_mut().flatten().find_map(Frame::trailers_mut) {
            super::headers::remove_forwarding(trailers);
        }
        let bytes = frame.iter().flatten().find_map(Frame::data_ref).map_or(0, Bytes::len);
        upload.received.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(meter) = upload.meter.get() {
            meter.count_received(bytes);
        }
        Poll::Ready(if this.is_too_large() { Some(Err("the body is too large".into())) } else { frame })
    }

    fn is_end_stream(&self) -> bool {
        self.taken.as_ref().map_or(self.shared.is_none(), Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.taken.as_ref().map_or(self.size, Body::size_hint)
    }
}
