//! What goes to the client: frames in their order, and the half of a stream that makes them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::{CancellationToken, PollSender};

use super::frame;
use super::headers::HeaderEncoder;

/// Most data of one frame.
const MAX_DATA_BYTES: usize = 32 << 10;

/// A frame to send.
pub(super) enum Outgoing {
    /// The stream is there.
    Accept(u32),
    /// Data, and whether it is the last.
    Data(u32, Bytes, bool),
    /// The stream ends at once, for a reason.
    Reset(u32, u32),
    /// The answer to a ping.
    Ping(u32),
}

/// Sends frames until nobody makes more.
pub(super) async fn write(mut send: impl AsyncWrite + Unpin, mut waiting: mpsc::Receiver<Outgoing>) -> io::Result<()> {
    let mut headers = HeaderEncoder::new()?;
    while let Some(frame) = waiting.recv().await {
        match frame {
            Outgoing::Accept(stream) => {
                let reply = frame::control(frame::SYN_REPLY, &[&stream.to_be_bytes(), &headers.empty()?]);
                send.write_all(&reply).await?;
            }
            Outgoing::Data(stream, data, fin) => {
                send.write_all(&frame::data(stream, fin, data.len())).await?;
                send.write_all(&data).await?;
            }
            Outgoing::Reset(stream, why) => {
                let reset = frame::control(frame::RST_STREAM, &[&stream.to_be_bytes(), &why.to_be_bytes()]);
                send.write_all(&reset).await?;
            }
            Outgoing::Ping(id) => send.write_all(&frame::control(frame::PING, &[&id.to_be_bytes()])).await?,
        }
        if waiting.is_empty() {
            send.flush().await?;
        }
    }
    Ok(())
}

/// This side's half of a stream. Shut it down to tell the client of its end.
pub struct Output {
    stream: u32,
    frames: PollSender<Outgoing>,
    gone: CancellationToken,
    ended: bool,
    _room: OwnedSemaphorePermit,
}

impl Output {
    pub(super) fn new(
        stream: u32,
        frames: mpsc::Sender<Outgoing>,
        gone: CancellationToken,
        room: OwnedSemaphorePermit,
    ) -> Self {
        Self { stream, frames: PollSender::new(frames), gone, ended: false, _room: room }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, data: &[u8], fin: bool) -> Poll<io::Result<()>> {
        let closed = || io::Error::from(io::ErrorKind::BrokenPipe);
        if self.gone.is_cancelled() || self.ended {
            return Poll::Ready(Err(closed()));
        }
        ready!(self.frames.poll_reserve(cx)).map_err(|_| closed())?;
        self.ended = fin;
        let frame = Outgoing::Data(self.stream, Bytes::copy_from_slice(data), fin);
        Poll::Ready(self.frames.send_item(frame).map_err(|_| closed()))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

impl AsyncWrite for Output {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let data = bytes.get(..bytes.len().min(MAX_DATA_BYTES)).unwrap_or_default();
        ready!(self.poll_send(cx, data, false))?;
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ended { Poll::Ready(Ok(())) } else { self.poll_send(cx, &[], true) }
    }
}
