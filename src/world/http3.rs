//! Limits the input that an HTTP/3 server buffers.
//!
//! h3 0.0.8 buffers every frame except DATA up to its declared length. It also reads one more chunk for each frame that
//! it consumes, so small frames accumulate. QUIC's flow control limits neither, because the bytes have been read. These
//! wrappers check each frame first (RFC 9114, section 7), and give h3 only as much as it consumes in one step.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};

/// The largest payload of a frame other than DATA. It is twice the listeners' limit for a request head, so that a head
/// slightly over that limit still gets status 431.
pub const MAX_FRAME_BYTES: u64 = 128 << 10;

const CONTROL_STREAM: u64 = 0x00;

const DATA: u64 = 0x00;
const CANCEL_PUSH: u64 = 0x03;
const PUSH_PROMISE: u64 = 0x05;
const GOAWAY: u64 = 0x07;
const MAX_PUSH_ID: u64 = 0x0d;
const WEBTRANSPORT_STREAM: u64 = 0x41;

type StreamPoll<T> = Poll<Result<T, StreamErrorIncoming>>;

/// A server's QUIC connection. A frame that is too large or malformed closes it, with the cause as the reason phrase.
pub struct LimitedConnection<C>(pub C);

/// A stream of a [`LimitedConnection`].
pub struct LimitedStream<S> {
    inner: S,
    frames: FrameSplitter,
}

#[derive(Default)]
struct FrameSplitter {
    /// The unread rest of the last chunk.
    input: Bytes,
    /// The start of the next piece. It is a copy, because even a chunk of one byte retains its whole packet.
    partial: Vec<u8>,
    /// The number of bytes that pass unchecked before the next frame.
    data_bytes: u64,
    expects_stream_type: bool,
}

impl<C: quic::Connection<Bytes>> quic::Connection<Bytes> for LimitedConnection<C>
where
    C::RecvStream: quic::RecvStream<Buf = Bytes>,
    C::BidiStream: quic::RecvStream<Buf = Bytes>,
{
    type RecvStream = LimitedStream<C::RecvStream>;
    type OpenStreams = LimitedConnection<C::OpenStreams>;

    fn poll_accept_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Self::RecvStream, ConnectionErrorIncoming>> {
        let frames = FrameSplitter { expects_stream_type: true, ..FrameSplitter::default() };
        self.0.poll_accept_recv(cx).map_ok(|inner| LimitedStream { inner, frames })
    }

    fn poll_accept_bidi(&mut self, cx: &mut Context<'_>) -> Poll<Result<Self::BidiStream, ConnectionErrorIncoming>> {
        self.0.poll_accept_bidi(cx).map_ok(|inner| LimitedStream { inner, frames: FrameSplitter::default() })
    }

    fn opener(&self) -> Self::OpenStreams {
        LimitedConnection(self.0.opener())
    }
}

impl<C: quic::OpenStreams<Bytes>> quic::OpenStreams<Bytes> for LimitedConnection<C>
where
    C::BidiStream: quic::RecvStream<Buf = Bytes>,
{
    type BidiStream = LimitedStream<C::BidiStream>;
    type SendStream = C::SendStream;

    fn poll_open_bidi(&mut self, cx: &mut Context<'_>) -> StreamPoll<Self::BidiStream> {
        self.0.poll_open_bidi(cx).map_ok(|inner| LimitedStream { inner, frames: FrameSplitter::default() })
    }

    fn poll_open_send(&mut self, cx: &mut Context<'_>) -> StreamPoll<Self::SendStream> {
        self.0.poll_open_send(cx)
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.0.close(code, reason);
    }
}

impl<S: quic::RecvStream<Buf = Bytes>> quic::RecvStream for LimitedStream<S> {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> StreamPoll<Option<Bytes>> {
        let frames = &mut self.frames;
        let is_body = frames.data_bytes > 0;
        loop {
            if let Some(piece) = frames.next_piece().map_err(connection_error)? {
                // Reads the FIN after a body. Otherwise a reader that stops at Content-Length causes a STOP_SENDING.
                if is_body
                    && frames.input.is_empty()
                    && let Poll::Ready(Some(chunk)) = self.inner.poll_data(cx)?
                {
                    frames.input = chunk;
                }
                return Poll::Ready(Ok(Some(piece)));
            }
            match ready!(self.inner.poll_data(cx))? {
                Some(chunk) => frames.input = chunk,
                None if !is_body && frames.partial.is_empty() => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(StreamErrorIncoming::Unknown("an HTTP/3 frame is truncated".into()))),
            }
        }
    }

    fn stop_sending(&mut self, error_code: u64) {
        self.inner.stop_sending(error_code);
    }

    fn recv_id(&self) -> StreamId {
        self.inner.recv_id()
    }
}

impl<S: quic::SendStream<Bytes>> quic::SendStream<Bytes> for LimitedStream<S> {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> StreamPoll<()> {
        self.inner.poll_ready(cx)
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        self.inner.send_data(data)
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> StreamPoll<()> {
        self.inner.poll_finish(cx)
    }

    fn reset(&mut self, reset_code: u64) {
        self.inner.reset(reset_code);
    }

    fn send_id(&self) -> StreamId {
        self.inner.send_id()
    }
}

impl<S: quic::BidiStream<Bytes, Buf = Bytes>> quic::BidiStream<Bytes> for LimitedStream<S>
where
    S::RecvStream: quic::RecvStream<Buf = Bytes>,
{
    type SendStream = S::SendStream;
    type RecvStream = LimitedStream<S::RecvStream>;

    fn split(self) -> (Self::SendStream, Self::RecvStream) {
        let (send, inner) = self.inner.split();
        (send, LimitedStream { inner, frames: self.frames })
    }
}

impl FrameSplitter {
    /// Returns a stream type, the header of a DATA frame, a part of its payload, or another frame as a whole.
    /// Returns `None` if the input is used up.
    fn next_piece(&mut self) -> Result<Option<Bytes>, String> {
        if self.data_bytes > 0 {
            let data = self.take_input(self.data_bytes);
            self.data_bytes -= data.len() as u64;
            return Ok((!data.is_empty()).then_some(data));
        }
        loop {
            let missing_bytes = self.parse_partial()?;
            if missing_bytes == 0 {
                return Ok(Some(std::mem::take(&mut self.partial).into()));
            }
            if self.input.is_empty() {
                return Ok(None);
            }
            let more = self.take_input(missing_bytes);
            self.partial.extend_from_slice(&more);
        }
    }

    /// Returns the least number of bytes that the piece still lacks. If it is complete, sets the state for the next.
    fn parse_partial(&mut self) -> Result<u64, String> {
        let Some((kind, rest)) = split_varint(&self.partial) else { return Ok(1) };
        if std::mem::take(&mut self.expects_stream_type) {
            // Other unidirectional streams have no frames, and h3 reads only their start.
            self.data_bytes = if kind == CONTROL_STREAM { 0 } else { u64::MAX };
            return Ok(0);
        }
        let Some((length, payload)) = split_varint(rest) else { return Ok(1) };
        if kind == DATA {
            self.data_bytes = length;
            return Ok(0);
        }
        if length > MAX_FRAME_BYTES {
            return Err(format!("an HTTP/3 frame exceeds the limit of {MAX_FRAME_BYTES} bytes"));
        }
        let missing_bytes = length - payload.len() as u64;
        // h3 would not end these frames at their declared length, and would then buffer unchecked bytes.
        let is_invalid = match kind {
            PUSH_PROMISE | WEBTRANSPORT_STREAM => true,
            CANCEL_PUSH | GOAWAY | MAX_PUSH_ID => missing_bytes == 0 && !matches!(split_varint(payload), Some((_, []))),
            _ => false,
        };
        if is_invalid { Err(format!("invalid HTTP/3 frame of type {kind:#x}")) } else { Ok(missing_bytes) }
    }

    fn take_input(&mut self, max_bytes: u64) -> Bytes {
        self.input.split_to(max_bytes.min(self.input.len() as u64) as usize)
    }
}

/// Returns a variable-length integer (RFC 9000, section 16) and the bytes after it, or `None` if it is incomplete.
fn split_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let (tail, rest) = rest.split_at_checked((1 << (first >> 6)) - 1)?;
    Some((tail.iter().fold(u64::from(first & 0x3f), |value, byte| (value << 8) | u64::from(*byte)), rest))
}

/// This is the only error of a transport for which h3 closes the connection and sends the reason.
fn connection_error(reason: String) -> StreamErrorIncoming {
    StreamErrorIncoming::ConnectionErrorIncoming { connection_error: ConnectionErrorIncoming::InternalError(reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(stream: &[u8], chunk_bytes: usize, expects_stream_type: bool) -> Result<Vec<Bytes>, String> {
        let mut frames = FrameSplitter { expects_stream_type, ..FrameSplitter::default() };
        let mut pieces = Vec::new();
        for chunk in stream.chunks(chunk_bytes) {
            frames.input = Bytes::copy_from_slice(chunk);
            while let Some(piece) = frames.next_piece()? {
                pieces.push(piece);
            }
        }
        Ok(pieces)
    }

    #[test]
    fn http3_pieces_do_not_depend_on_chunks() {
        let request: &[&[u8]] = &[b"\x01\x03abc", b"\0\0", b"\0\x01", b"x", b"\x40\x21\0", b"\0\xbf\0\0\0", b"y"];
        let control: &[&[u8]] = &[b"\0", b"\x04\0", b"\x0d\x01\x08", b"\x07\x02\x40\0"];
        let encoder: &[&[u8]] = &[b"\x02", b"\x05"];
        for (pieces, is_unidirectional) in [(request, false), (control, true), (encoder, true)] {
            for chunk_bytes in 1..24 {
                assert_eq!(split(&pieces.concat(), chunk_bytes, is_unidirectional).unwrap(), pieces);
            }
        }
    }

    #[test]
    fn http3_frame_is_limited_by_its_declared_length() {
        for kind in [0x01, 0x04, 0x21] {
            assert_eq!(split(&[kind, 0x80, 2, 0, 0], 1, false), Ok(Vec::new()));
            let error = split(&[kind, 0x80, 2, 0, 1], 1, false).unwrap_err();
            assert_eq!(error, "an HTTP/3 frame exceeds the limit of 131072 bytes");
        }
    }

    #[test]
    fn http3_frames_with_an_ambiguous_end_are_rejected() {
        for frame in [&b"\x07\0"[..], b"\x03\x01\x40", b"\x0d\x02\0\x21", b"\x05\0", b"\x40\x41\0"] {
            assert!(split(frame, 1, false).unwrap_err().starts_with("invalid HTTP/3 frame"), "{frame:?}");
        }
    }
}
