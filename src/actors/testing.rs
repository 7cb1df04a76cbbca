//! The two ends of a mesh stream within one process, for tests.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, ReadHalf, WriteHalf};

use shoal_mesh::fabric::{Duplex, ReceiveStream, SendStream};

struct Sending(WriteHalf<DuplexStream>);
struct Receiving(ReadHalf<DuplexStream>);

impl AsyncWrite for Sending {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl SendStream for Sending {
    fn set_priority(&self, _: i32) {}
}

impl AsyncRead for Receiving {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl ReceiveStream for Receiving {}

pub fn pipe() -> (Duplex, Duplex) {
    let end = |stream| {
        let (receive, send) = tokio::io::split(stream);
        Duplex { send: Box::new(Sending(send)), receive: Box::new(Receiving(receive)) }
    };
    let (here, there) = tokio::io::duplex(4096);
    (end(here), end(there))
}
