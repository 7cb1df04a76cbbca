//! Bodies of requests and responses, in memory or streamed.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::Response;
use http::header::{CONTENT_LENGTH, HeaderValue};
use http_body::{Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, StreamBody};

use shoal_kube::decode::{Limits, too_large};
use shoal_kube::status::{Reason, Status};
use shoal_store::RecordHandle;

/// How long a client may take to send its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a body that is refused for its size is taken all the same, and for how long.
const DRAINED_BYTES: usize = 64 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a list is gathered before it is handed to the connection, in bytes.
const LIST_CHUNK_BYTES: usize = 64 << 10;

/// A body, of requests and responses alike.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A body that is all here.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// No body.
pub fn empty() -> Body {
    full(Bytes::new())
}

/// A body that comes bit by bit.
pub fn stream(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    BodyExt::boxed_unsync(StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))))
}

/// The same answer without its body, as HEAD has it; HTTP/2 breaks where one is sent.
pub fn head(mut response: Response<Body>) -> Response<Body> {
    if let Some(length) = http_body::Body::size_hint(response.body()).exact() {
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    *response.body_mut() = empty();
    response
}

/// Reads a request's body, within the bounds of size and time.
pub async fn read(mut body: Body) -> Result<Bytes, Status> {
    let limit = Limits::REQUEST.max_bytes;
    if http_body::Body::size_hint(&body).lower() > limit as u64 {
        shoal_world::task::spawn_bounded(drain(body));
        return Err(too_large(limit));
    }
    let collected = tokio::time::timeout(BODY_TIMEOUT, Limited::new(&mut body, limit).collect()).await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            shoal_world::task::spawn_bounded(drain(body));
            Err(too_large(limit))
        }
        Ok(Err(error)) => Err(Status::bad_request(format!("failed to read the request body: {error}"))),
        Err(_) => Err(Status::new(Reason::RequestTimeout, "timed out reading the request body")),
    }
}

/// Takes what a client goes on sending, for a while: it reads the answer only then.
async fn drain(mut body: Body) {
    let mut left = DRAINED_BYTES;
    let all = async {
        while let Some(Ok(frame)) = body.frame().await {
            let taken = frame.data_ref().map_or(0, Bytes::len);
            let Some(rest) = left.checked_sub(taken) else { return };
            left = rest;
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, all).await;
}

/// A body made of pieces that are there: nothing is encoded, and only a chunk at a time is copied.
pub struct Pieces {
    pieces: VecDeque<Piece>,
    left: u64,
}

/// A part of a body.
pub enum Piece {
    Bytes(Bytes),
    /// An object's JSON. A packed one is unpacked into its chunk.
    Stored(RecordHandle),
}

impl Piece {
    fn size(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Stored(version) => version.size(),
        }
    }
}

impl From<Bytes> for Piece {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

/// The answer's body of such pieces.
pub fn pieces(pieces: Pieces) -> Body {
    BodyExt::boxed_unsync(pieces)
}

impl Pieces {
    /// One after the other.
    pub fn new(pieces: impl IntoIterator<Item = impl Into<Piece>>) -> Self {
        let pieces: VecDeque<Piece> = pieces.into_iter().map(Into::into).collect();
        let left = pieces.iter().map(|piece| piece.size() as u64).sum();
        Self { pieces, left }
    }

    fn chunk(&mut self) -> Option<Bytes> {
        let mut out = Vec::with_capacity(LIST_CHUNK_BYTES.min(usize::try_from(self.left).unwrap_or(0)));
        // One that does not fit waits for the next chunk: to grow would copy this one again.
        while let Some(piece) = self.pieces.pop_front_if(|piece| out.len() + piece.size() <= out.capacity()) {
            match piece {
                Piece::Bytes(bytes) => out.extend_from_slice(&bytes),
                Piece::Stored(version) => version.append_json(&mut out),
            }
        }
        if !out.is_empty() {
            return Some(out.into());
        }
        Some(match self.pieces.pop_front()? {
            Piece::Bytes(bytes) => bytes,
            Piece::Stored(version) => version.record().value.clone(),
        })
    }
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let chunk = self.chunk();
        if let Some(chunk) = &chunk {
            self.left = self.left.saturating_sub(chunk.len() as u64);
        }
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
