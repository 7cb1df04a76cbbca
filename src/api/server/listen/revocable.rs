//! A connection that fails once its client certificate has expired or is revoked.
//!
//! The check is part of the stream, so it also ends exec, attach and port-forward sessions, which take the stream away
//! from the HTTP server.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// See the module.
pub struct Revocable<S> {
    stream: S,
    /// `None` after it has completed.
    revoked: Option<BoxFuture<'static, ()>>,
}

impl<S> Revocable<S> {
    /// Wraps `stream`. Reads and writes fail once `revoked` completes.
    pub fn new(stream: S, revoked: BoxFuture<'static, ()>) -> Self {
        Self { stream, revoked: Some(revoked) }
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.revoked.as_mut().is_some_and(|revoked| revoked.as_mut().poll(context).is_pending()) {
            return Ok(());
        }
        self.revoked = None;
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client certificate is no longer valid"))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
