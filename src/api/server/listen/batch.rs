//! Batches the work of an HTTP/2 connection, over which client-go sends all its requests.
//!
//! `h2` flushes after each DATA frame, which costs a TLS record, a system call and a wake-up of the client per response.
//! [`BatchedStream`] collects the frames instead, and [`BatchedStream::drive`] sends them before the connection's task
//! waits. No timer delays them. HTTP/1.1 is not batched, because an upgrade takes the stream away from that task.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use http::{Method, Uri};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Four full TLS records, which is as much as rustls takes in one write.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// A write of this size is not worth a copy.
const DIRECT_BYTES: usize = MAX_BUFFER_BYTES / 2;

/// Runs the HTTP/2 requests of one connection.
#[derive(Clone, Default)]
pub struct RequestExecutor(Arc<Requests>);

#[derive(Default)]
struct Requests {
    is_http2: AtomicBool,
    is_next_short: AtomicBool,
    /// The number of requests that have a task of their own.
    tasks: AtomicUsize,
}

impl RequestExecutor {
    /// Describes the request that hyper executes next.
    pub fn announce(&self, method: &Method, uri: &Uri) {
        self.0.is_next_short.store(method == Method::GET && names_object(uri.path()), Relaxed);
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for RequestExecutor {
    /// A get usually ends without waiting, in less time than it takes to hand it to another thread. Other requests
    /// always get a task, so that one connection can use all cores.
    fn execute(&self, request: F) {
        self.0.is_http2.store(true, Relaxed);
        // A panic resets only the request's stream.
        let mut request = AssertUnwindSafe(Box::pin(request)).catch_unwind();
        if self.0.is_next_short.swap(false, Relaxed) && (&mut request).now_or_never().is_some() {
            return;
        }
        let requests = Arc::clone(&self.0);
        requests.tasks.fetch_add(1, Relaxed);
        shoal_world::task::spawn_bounded(request.map(move |_| {
            requests.tasks.fetch_sub(1, Relaxed);
        }));
    }
}

/// A stream whose writes are sent by [`Self::drive`]. Clones share the stream.
pub struct BatchedStream<S> {
    state: Arc<Mutex<State<S>>>,
    requests: Arc<Requests>,
}

struct State<S> {
    stream: S,
    buffer: Vec<u8>,
    needs_flush: bool,
    /// Whether a read has registered the waker during this poll. `h2` reads again after each request that it accepts.
    is_read_pending: bool,
}

impl<S> Clone for BatchedStream<S> {
    fn clone(&self) -> Self {
        Self { state: Arc::clone(&self.state), requests: Arc::clone(&self.requests) }
    }
}

impl<S: AsyncWrite + Unpin> BatchedStream<S> {
    /// Batching begins with the first request that `executor` runs.
    pub fn new(stream: S, executor: &RequestExecutor) -> Self {
        let state = State { stream, buffer: Vec::new(), needs_flush: false, is_read_pending: false };
        Self { state: Arc::new(Mutex::new(state)), requests: Arc::clone(&executor.0) }
    }

    /// Runs `connection`, which uses a clone of this stream, and sends its output. Fails if that cannot be sent.
    pub fn drive<F: Future + Unpin>(self, mut connection: F) -> impl Future<Output = io::Result<F::Output>> {
        let mut has_yielded = false;
        poll_fn(move |context| {
            let polled = connection.poll_unpin(context);
            let mut state = self.state.lock();
            state.is_read_pending = false;
            if !state.needs_flush {
                return polled.map(Ok);
            }
            if polled.is_ready() {
                // An orderly end has shut the stream down, which flushes it.
                let _ = state.flush(context);
                return polled.map(Ok);
            }
            // One commit wakes many requests and watches. Those that are ready to run add their frames first.
            if !has_yielded && self.requests.tasks.load(Relaxed) > 1 {
                has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Err(error) = ready!(state.flush(context)) {
                return Poll::Ready(Err(error));
            }
            has_yielded = false;
            Poll::Pending
        })
    }
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn write_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffer(context))?;
        // An idle connection holds no buffer.
        self.buffer = Vec::new();
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchedStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.is_read_pending {
            return Poll::Pending;
        }
        let read = Pin::new(&mut state.stream).poll_read(context, buf);
        state.is_read_pending = read.is_pending() && self.requests.is_http2.load(Relaxed);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.lock();
        let is_http2 = self.requests.is_http2.load(Relaxed);
        state.needs_flush = is_http2;
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        let is_direct = !is_http2 || length >= DIRECT_BYTES;
        if is_direct || state.buffer.len() == MAX_BUFFER_BYTES {
            ready!(state.write_buffer(context))?;
        }
        if is_direct {
            return Pin::new(&mut state.stream).poll_write_vectored(context, slices);
        }
        let taken = length.min(MAX_BUFFER_BYTES - state.buffer.len());
        state.buffer.reserve(taken);
        for slice in slices {
            let part = slice.len().min(MAX_BUFFER_BYTES - state.buffer.len());
            state.buffer.extend_from_slice(slice.split_at(part).0);
        }
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.needs_flush { Poll::Ready(Ok(())) } else { Pin::new(&mut state.stream).poll_flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.needs_flush {
            ready!(state.flush(context))?;
        }
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}

/// Whether the path ends with `RESOURCE/NAME`, with or without a namespace. This is only a hint for scheduling.
fn names_object(path: &str) -> bool {
    let segments = path.trim_end_matches('/').split('/').skip(1).count();
    (path.starts_with("/api/") && matches!(segments, 4 | 6))
        || (path.starts_with("/apis/") && matches!(segments, 5 | 7))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::rt::Executor as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn only_a_get_of_one_object_runs_on_the_connection_task() {
        for (method, path, is_inline) in [
            (Method::GET, "/api/v1/nodes/a", true),
            (Method::GET, "/apis/apps/v1/namespaces/a/deployments/b?timeout=1s", true),
            (Method::GET, "/api/v1/namespaces/a/pods/", false),
            (Method::GET, "/apis/apps/v1/deployments", false),
            (Method::GET, "/openapi/v3/api/v1", false),
            (Method::PUT, "/api/v1/nodes/a", false),
        ] {
            let executor = RequestExecutor::default();
            let (sender, mut done) = tokio::sync::mpsc::unbounded_channel::<()>();
            executor.announce(&method, &Uri::from_static(path));
            executor.execute(async move { sender.send(()).unwrap() });
            assert_eq!(!done.is_empty(), is_inline, "{method} {path}");
            assert!(done.recv().await.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batched_writes_reach_a_slow_reader_in_order_while_the_connection_waits() {
        let sizes = [9, 30_000, 30_000, 30_000, 200_000, 1, 5000];
        let frames: Vec<Vec<u8>> = sizes.into_iter().zip(0_u8..).map(|(size, byte)| vec![byte; size]).collect();
        for tasks in [1, 3] {
            let executor = RequestExecutor::default();
            (0..tasks).for_each(|_| executor.execute(std::future::pending::<()>()));
            let (server, mut client) = tokio::io::duplex(1000);
            let stream = BatchedStream::new(server, &executor);
            let mut writer = stream.clone();
            let written = frames.clone();
            let server = tokio::spawn(stream.drive(Box::pin(async move {
                for frame in written {
                    writer.write_all(&frame).await.unwrap();
                    writer.flush().await.unwrap();
                    let buffered = writer.state.lock().buffer.len();
                    assert!((1..=MAX_BUFFER_BYTES).contains(&buffered));
                }
                writer.read_u8().await.unwrap()
            })));
            let mut received = vec![0_u8; sizes.iter().sum()];
            tokio::time::timeout(Duration::from_secs(1), client.read_exact(&mut received)).await.unwrap().unwrap();
            assert_eq!(received, frames.concat());
            client.write_u8(7).await.unwrap();
            assert_eq!(server.await.unwrap().unwrap(), 7);
        }
    }
}
