//! A gRPC server for unary calls on a Unix socket, as the kubelet offers them to plugins.

mod authority;

use std::convert::Infallible;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use containerd_client::tonic::Status;
use containerd_client::tonic::body::Body;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{UnixListener, UnixStream};

/// The name that clients expect.
const SOCKET: &str = "kubelet.sock";
/// Further clients wait in the socket's backlog.
const MAX_CONNECTIONS: usize = 128;
/// Concurrent calls on one connection.
const MAX_STREAMS: u32 = 16;
/// The requests hold a few names.
const MAX_REQUEST_BYTES: usize = 16 << 10;
/// A message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

#[async_trait]
pub(crate) trait GrpcService: Send + Sync + 'static {
    /// Handles `/package.Service/Method` with encoded messages. `None` if the method does not exist.
    async fn call(&self, method: &str, request: &[u8]) -> Option<Result<Vec<u8>, String>>;
}

/// Replaces `kubelet.sock` in `directory`, and serves it until the future is dropped or the socket fails.
pub(crate) async fn serve(directory: &Path, service: Arc<dyn GrpcService>) -> io::Result<()> {
    let listener = listen(directory)?;
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                connections.push(serve_connection(accepted?.0, Arc::clone(&service)));
            }
            Some(()) = connections.next() => {}
        }
    }
}

fn listen(directory: &Path) -> io::Result<UnixListener> {
    std::fs::create_dir_all(directory)?;
    // If an old socket cannot be removed, `bind` reports it.
    let _ = std::fs::remove_file(directory.join(SOCKET));
    // Through a descriptor, because the address of a socket holds only 107 bytes.
    let directory = std::fs::File::open(directory)?;
    UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))
}

async fn serve_connection(stream: UnixStream, service: Arc<dyn GrpcService>) {
    let (incoming, outgoing) = stream.into_split();
    let (rewritten, rewriter) = tokio::io::duplex(MAX_REQUEST_BYTES);
    let handler = hyper::service::service_fn(move |request| respond(Arc::clone(&service), request));
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(MAX_STREAMS)
        .serve_connection(TokioIo::new(tokio::io::join(rewritten, outgoing)), handler);
    // Either side ends if the client disconnects or violates the protocol, and nothing is left to do then.
    tokio::select! {
        _ = connection => {}
        _ = authority::copy(incoming, rewriter) => {}
    }
}

async fn respond(service: Arc<dyn GrpcService>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let method = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), MAX_REQUEST_BYTES).collect().await;
    let Ok(body) = body.map(http_body_util::Collected::to_bytes).map_err(drop) else {
        return Ok(Status::resource_exhausted("the request is too large or incomplete").into_http());
    };
    let Some(message) = body.get(PREFIX_BYTES..).filter(|_| body.first() == Some(&0)) else {
        return Ok(Status::invalid_argument("the request is not an uncompressed gRPC message").into_http());
    };
    Ok(match service.call(&method, message).await {
        Some(Ok(message)) => success(&message),
        Some(Err(error)) => Status::unknown(error).into_http(),
        None => Status::unimplemented(format!("unknown method {method}")).into_http(),
    })
}

fn success(message: &[u8]) -> Response<Body> {
    let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let trailers = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from(0_u16))]);
    let body = Full::new(Bytes::from(framed)).with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers))));
    // As a stream, the body has no known length, so no `content-length` is sent.
    let body = http_body_util::StreamBody::new(http_body_util::BodyStream::new(body));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
