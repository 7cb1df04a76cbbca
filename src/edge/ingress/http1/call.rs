//! One request and its response on a connection to an endpoint.
//!
//! The connection has no task. The caller that awaits the response sends the request body, so an endpoint may respond
//! before or while it reads.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Method, StatusCode, request, response};
use hyper::body::{Body as _, Frame, SizeHint};

use super::fields::SyntaxFault;
use super::framing::{BodyDecoder, BodyFraming};
use super::head;
use super::wire::BufferedStream;
use crate::ingress::body::{BodyError, ForwardedBody};
use crate::ingress::headers::ForwardingHeaders;
use crate::ingress::splice::PipedBytes;

/// Responses with a status of 1xx before the final one. They are not forwarded.
const MAX_INTERIM: u16 = 1000;
/// The shortest rest of a body for which `splice` is used.
const MIN_SPLICED: u64 = 32 << 10;

/// Why an exchange with an endpoint has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeFault {
    #[error("failed to read the request body: {0}")]
    Upload(BodyError),
    #[error(transparent)]
    Invalid(#[from] SyntaxFault),
    #[error("the connection closed before the response was complete")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http2(#[from] hyper::Error),
}

/// An exchange in progress.
pub(in crate::ingress) struct EndpointCall {
    pub wire: BufferedStream,
    /// `None` once the whole body is queued.
    upload: Option<(ForwardedBody, BodyFraming)>,
    download: BodyDecoder,
    scanned: usize,
    interim: u16,
    is_head: bool,
    keeps_alive: bool,
}

impl EndpointCall {
    /// The framing follows from the body alone, whatever the method and the client's protocol.
    pub fn new(
        mut wire: BufferedStream,
        head: &request::Parts,
        forwarding: Option<ForwardingHeaders<'_>>,
        body: ForwardedBody,
    ) -> Self {
        let length = if body.is_end_stream() { Some(0) } else { body.size_hint().exact() };
        let framing = length.map_or(BodyFraming::Chunked, BodyFraming::Length);
        head::write_request(head, forwarding, framing, &mut wire.output);
        let upload = (!body.is_end_stream()).then_some((body, framing));
        let download = BodyDecoder::new(BodyFraming::UntilClose);
        Self { wire, upload, download, scanned: 0, interim: 0, is_head: head.method == Method::HEAD, keeps_alive: true }
    }

    /// Sends the request. A failed write is no error, because the endpoint may have responded before it closed.
    pub fn poll_upload(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ExchangeFault>> {
        let outcome = ready!(self.poll_write(context));
        if outcome.is_err() {
            self.wire.discard_output();
            (self.upload, self.keeps_alive) = (None, false);
        }
        Poll::Ready(if let Err(ExchangeFault::Io(_)) = outcome { Ok(()) } else { outcome })
    }

    pub fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<Result<response::Parts, ExchangeFault>> {
        let _ = self.poll_upload(context)?;
        while ready!(self.wire.poll_receive(context))? {
            while let Some((head, options)) =
                head::take_response(&mut self.wire.input, &mut self.scanned, self.is_head)?
            {
                if !head.status.is_informational() || head.status == StatusCode::SWITCHING_PROTOCOLS {
                    self.keeps_alive &= options.keeps_alive;
                    self.download = BodyDecoder::new(options.framing);
                    // At this point, a body that is not chunked as announced can still become a 502.
                    self.download.skip_to_data(&mut self.wire.input)?;
                    return Poll::Ready(Ok(head));
                }
                self.interim += 1;
                if self.interim > MAX_INTERIM {
                    return Poll::Ready(Err(SyntaxFault::TooLarge.into()));
                }
            }
        }
        Poll::Ready(Err(ExchangeFault::Closed))
    }

    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ExchangeFault>>> {
        loop {
            let frame = self.download.decode(&mut self.wire.input)?;
            if frame.is_some() || self.download.is_done() {
                return Poll::Ready(frame.map(Ok));
            }
            let _ = self.poll_upload(context)?;
            if !ready!(self.wire.poll_receive(context))? && !self.download.close() {
                return Poll::Ready(Some(Err(ExchangeFault::Closed)));
            }
        }
    }

    /// The next part of a long body, without copying it. `None` if [`Self::poll_frame`] must be used.
    pub fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<PipedBytes>, ExchangeFault>> {
        let left = self.size_hint().lower();
        let is_suitable = left >= MIN_SPLICED && self.wire.input.is_empty() && self.is_sent();
        let Some(socket) = is_suitable.then(|| self.wire.plain()).flatten() else { return Poll::Ready(Ok(None)) };
        let chunk = ready!(PipedBytes::poll_read(context, socket, left.try_into().unwrap_or(usize::MAX)))?;
        self.download = BodyDecoder::new(BodyFraming::Length(left - chunk.len() as u64));
        Poll::Ready(if chunk.is_empty() { Err(ExchangeFault::Closed) } else { Ok(Some(chunk)) })
    }

    pub fn size_hint(&self) -> SizeHint {
        self.download.size_hint()
    }

    pub fn is_sent(&self) -> bool {
        self.upload.is_none() && self.wire.output.is_empty()
    }

    /// Whether the endpoint keeps the connection open after this response.
    pub fn keeps_alive(&self) -> bool {
        self.keeps_alive
    }

    /// The progress of an unfinished upload.
    pub fn uploaded(&self) -> Option<u64> {
        self.upload.as_ref().map(|(body, _)| body.handle().received())
    }

    /// Discards the buffered part of the response, and returns whether that was all of it.
    pub fn discard_response(&mut self) -> bool {
        while let Ok(Some(_)) = self.download.decode(&mut self.wire.input) {}
        self.download.is_done()
    }

    /// The connection, if it can take another request. Surplus bytes would become the response to that one.
    pub fn into_idle(self) -> Option<BufferedStream> {
        let is_idle = self.keeps_alive && self.is_sent() && self.download.is_done() && self.wire.input.is_empty();
        is_idle.then(|| BufferedStream::new(self.wire.stream))
    }

    /// Trailers are dropped: a backend that merges them into the headers would trust what no filter has seen.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ExchangeFault>> {
        let wrong_length = |fault: SyntaxFault| ExchangeFault::Upload(fault.into());
        while let Some((body, framing)) = &mut self.upload {
            ready!(self.wire.poll_room(context))?;
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(context).map_err(ExchangeFault::Upload)? else {
                ready!(self.wire.poll_send(context))?;
                return Poll::Pending;
            };
            if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
                framing.write_data(data, &mut self.wire.output).map_err(wrong_length)?;
            }
            if frame.is_none() || body.is_end_stream() {
                framing.write_end(None, &mut self.wire.output).map_err(wrong_length)?;
                self.upload = None;
            }
        }
        self.wire.poll_send(context).map_err(Into::into)
    }
}
