//! The responses that clients receive: those of endpoints, and the proxy's own.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use super::body::BodyError;
use super::destination::ServiceUse;
use super::pool::UpstreamBody;
use super::splice::PipedBytes;
use super::traffic::MeteredRequest;
use shoal_route::substitution::Substituter;

/// A response to a client.
pub(super) type Reply = Response<ResponseBody>;
type PolledPart<T> = Poll<Result<Option<T>, BodyError>>;

/// A response body. Its request counts as in flight until it is dropped.
#[derive(Default)]
pub(super) struct ResponseBody {
    content: Content,
    pub metered: Option<MeteredRequest>,
    /// Permits of limits. A client that reads slowly occupies them too.
    pub permits: Vec<Box<dyn Send>>,
    timeouts: Option<Box<BodyTimeouts>>,
    _usage: Option<ServiceUse>,
}

#[derive(Default)]
enum Content {
    #[default]
    Empty,
    Text(Bytes),
    Upstream(UpstreamBody),
    Substituted(Box<SubstitutedBody>),
}

struct SubstitutedBody {
    /// `None` once it has ended.
    source: Option<ResponseBody>,
    substituter: Substituter,
    trailers: Option<Frame<Bytes>>,
}

struct BodyTimeouts {
    deadline: Option<Instant>,
    idle: Option<Duration>,
    /// Runs while the body waits for the endpoint.
    timer: Option<Pin<Box<Sleep>>>,
}

impl ResponseBody {
    /// An endpoint's body, which fails at `deadline`, or if the endpoint sends nothing for `idle`.
    pub fn upstream(body: UpstreamBody, usage: ServiceUse, deadline: Option<Instant>, idle: Option<Duration>) -> Self {
        let has_timeouts = deadline.is_some() || idle.is_some();
        let timeouts = has_timeouts.then(|| Box::new(BodyTimeouts { deadline, idle, timer: None }));
        Self { content: Content::Upstream(body), timeouts, metered: None, permits: Vec::new(), _usage: Some(usage) }
    }

    /// Whether the proxy created the response itself.
    pub fn is_local(&self) -> bool {
        !matches!(self.content, Content::Upstream(_) | Content::Substituted(_))
    }

    /// Replaces texts in the body, whose length is then unknown.
    pub fn substitute(&mut self, substituter: Substituter) {
        if !self.is_end_stream() {
            let source = Some(std::mem::take(self));
            self.content = Content::Substituted(Box::new(SubstitutedBody { source, substituter, trailers: None }));
        }
    }

    /// Takes the endpoint's body, and leaves an empty one.
    pub fn take_upstream(&mut self) -> Option<UpstreamBody> {
        if let Content::Upstream(body) = std::mem::take(&mut self.content) { Some(body) } else { None }
    }

    /// The next part of a long body from a plain socket. `None` if `poll_frame` must be used.
    pub fn poll_chunk(&mut self, context: &mut Context<'_>) -> PolledPart<PipedBytes> {
        let Content::Upstream(body) = &mut self.content else { return Poll::Ready(Ok(None)) };
        let polled = body.poll_chunk(context);
        self.observe(polled, PipedBytes::len, context)
    }

    /// Counts a part of an endpoint's body, and applies the timeouts.
    fn observe<T>(
        &mut self,
        polled: PolledPart<T>,
        length: impl Fn(&T) -> usize,
        context: &mut Context<'_>,
    ) -> PolledPart<T> {
        if let Poll::Ready(Ok(Some(part))) = &polled {
            self.timeouts.iter_mut().for_each(|timeouts| timeouts.timer = None);
            self.metered.iter_mut().for_each(|metered| metered.count_sent(length(part)));
        } else if polled.is_pending()
            && self.timeouts.as_mut().is_some_and(|timeouts| timeouts.poll_expired(context).is_ready())
        {
            return Poll::Ready(Err("the response body timed out".into()));
        }
        polled
    }
}

impl SubstitutedBody {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let output = self.substituter.pull(self.source.is_none());
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
            let Some(source) = &mut self.source else { return Poll::Ready(self.trailers.take().map(Ok)) };
            let frame = ready!(Pin::new(source).poll_frame(context)).transpose()?;
            if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
                self.substituter.push(data);
            } else {
                self.source = None;
                self.trailers = frame;
            }
        }
    }
}

impl BodyTimeouts {
    fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let idle_until = self.idle.and_then(|idle| Instant::now().checked_add(idle));
        let Some(until) = self.deadline.into_iter().chain(idle_until).min() else {
            return Poll::Pending;
        };
        self.timer.get_or_insert_with(|| Box::pin(sleep_until(until))).as_mut().poll(context)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let polled = match &mut this.content {
            Content::Upstream(body) => body.poll_frame(context),
            Content::Substituted(body) => body.poll_frame(context),
            local => {
                let Content::Text(text) = std::mem::take(local) else { return Poll::Ready(None) };
                return Poll::Ready(Some(Ok(Frame::data(text))));
            }
        };
        this.observe(polled.map(Option::transpose), |frame| frame.data_ref().map_or(0, Bytes::len), context)
            .map(Result::transpose)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Empty => true,
            Content::Text(_) | Content::Substituted(_) => false,
            Content::Upstream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Empty => SizeHint::with_exact(0),
            Content::Text(text) => SizeHint::with_exact(text.len() as u64),
            Content::Upstream(body) => body.size_hint(),
            Content::Substituted(_) => SizeHint::default(),
        }
    }
}

/// A response without a body.
pub(super) fn empty(status: StatusCode) -> Reply {
    let mut response = Reply::default();
    *response.status_mut() = status;
    response
}

/// A response with a plain text.
pub(super) fn text(status: StatusCode, text: String) -> Reply {
    let mut response = empty(status);
    response.body_mut().content = Content::Text(text.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// A response whose body names its status.
pub(super) fn refusal(status: StatusCode) -> Reply {
    text(status, format!("{} {}\n", status.as_u16(), status.canonical_reason().unwrap_or_default()))
}

/// A redirect, or 400 if `location` is not a valid header value.
pub(super) fn redirect(code: u16, location: String) -> Reply {
    let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) else {
        return refusal(StatusCode::BAD_REQUEST);
    };
    let mut response = empty(status(code));
    response.headers_mut().insert(LOCATION, location);
    response
}

/// The status with a code from the route table.
pub(super) fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code)
        .ok()
        .filter(|status| !status.is_informational())
        .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}
