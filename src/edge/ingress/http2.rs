//! What the proxy adds to hyper's HTTP/2.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::timeout;

use super::body::BodyError;
use super::http1::wire::{BufferedStream, LINGER_SILENCE, LINGER_TIME};

/// The start of the connection preface (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// The body of a request. If it is dropped early, its rest is discarded instead of resetting the stream, because some
/// clients report the reset and not the response.
pub(super) struct LingeringBody(Option<Incoming>);

/// Whether a new connection speaks HTTP/2. It consumes no input.
pub(super) async fn has_preface(wire: &mut BufferedStream) -> Option<bool> {
    while PREFACE.starts_with(&wire.input) {
        poll_fn(|context| wire.poll_receive(context)).await.ok()?.then_some(())?;
    }
    Some(wire.input.starts_with(PREFACE))
}

/// hyper reports a reset with `NO_ERROR` as the end of the body, even if the peer has not finished it.
pub(super) fn poll_frame(
    body: &mut Incoming,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    Poll::Ready(match ready!(Pin::new(&mut *body).poll_frame(context)?) {
        None if !body.is_end_stream() => Some(Err("the stream was reset before the end of the body".into())),
        frame => frame.map(Ok),
    })
}

impl LingeringBody {
    pub fn new(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl Body for LingeringBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |body| poll_frame(body, context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_default(Body::size_hint)
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        if let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream())
            && tokio::runtime::Handle::try_current().is_ok()
        {
            // The stream stays open, so the connection's limit of streams bounds these tasks.
            shoal_world::task::spawn_bounded(timeout(LINGER_TIME, async move {
                while let Ok(Some(Ok(_))) = timeout(LINGER_SILENCE, body.frame()).await {}
            }));
        }
    }
}
