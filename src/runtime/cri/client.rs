//! Unary gRPC calls to a CRI runtime. Each has a deadline and its own connection, so a restart of the runtime needs no
//! handling. The transport takes encoded messages, so that it is compiled once and not for each call.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use containerd_client::tonic::{Code, Status};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, TE};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixStream;

use crate::Error;
use shoal_world::task::{spawn_blocking, spawn_bounded};

/// The deadline of a call that changes something (the kubelet's `runtimeRequestTimeout`).
pub const CHANGE_TIMEOUT: Duration = Duration::from_mins(2);
/// The deadline of a call that only reads.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The kubelet's limit for a response.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Characters of a runtime's error that are passed on.
const MAX_ERROR_CHARS: usize = 2_000;
/// A message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// The socket of a CRI runtime. A method is named like `RuntimeService/Version`.
#[derive(Debug, Clone)]
pub struct CriClient {
    pub socket: PathBuf,
}

/// A failed call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The runtime did not respond. It may have executed the call.
    #[error("{0}")]
    NoResponse(String),
    /// The runtime does not have the sandbox, container or image.
    #[error("{0}")]
    NotFound(String),
    /// The runtime does not implement the call.
    #[error("{0}")]
    Unimplemented(String),
    /// The runtime reported a failure.
    #[error("{0}")]
    Rejected(String),
}

impl CriClient {
    pub async fn query<R: Message + Default>(&self, method: &str, request: &impl Message) -> Result<R, CallError> {
        self.call(method, request, QUERY_TIMEOUT).await
    }

    pub async fn change<R: Message + Default>(&self, method: &str, request: &impl Message) -> Result<R, CallError> {
        self.call(method, request, CHANGE_TIMEOUT).await
    }

    /// Like [`Self::change`], for a call whose work is done if its object does not exist.
    pub async fn change_if_present(&self, method: &str, request: &impl Message) -> Result<(), CallError> {
        match self.change(method, request).await {
            Err(CallError::NotFound(_)) => Ok(()),
            outcome => outcome,
        }
    }

    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, CallError> {
        let response = self.send(method, request.encode_to_vec(), timeout).await?;
        R::decode(response).map_err(|error| self.no_response(&error))
    }

    /// The process that listens on the socket, if it is visible.
    pub async fn server_pid(&self) -> Option<i32> {
        UnixStream::connect(&self.socket).await.ok()?.peer_cred().ok()?.pid().filter(|pid| *pid > 0)
    }

    fn send<'a>(
        &'a self,
        method: &'a str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        async move {
            let exchange = tokio::time::timeout(timeout, self.exchange(method, request)).await;
            let exchange =
                exchange.map_err(|_| self.no_response(&format!("timed out after {}s", timeout.as_secs())))?;
            let (status, body) = exchange.map_err(|error| self.no_response(&error))?;
            let message: String = status.message().chars().take(MAX_ERROR_CHARS).collect();
            match status.code() {
                Code::Ok if body.len() >= PREFIX_BYTES => Ok(body.slice(PREFIX_BYTES..)),
                Code::Ok => Err(self.no_response(&"the response has no message")),
                Code::NotFound => Err(CallError::NotFound(message)),
                Code::Unimplemented => Err(CallError::Unimplemented(message)),
                Code::Unavailable => Err(self.no_response(&message)),
                _ => Err(CallError::Rejected(message)),
            }
        }
        .boxed()
    }

    async fn exchange(&self, method: &str, request: Vec<u8>) -> Result<(Status, Bytes), TransportError> {
        let stream = TokioIo::new(UnixStream::connect(&self.socket).await?);
        let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
        // It ends when `sender` and the response are dropped.
        spawn_bounded(connection);
        let length = u32::try_from(request.len())?.to_be_bytes();
        let body = Bytes::from([&[0], length.as_slice(), request.as_slice()].concat());
        let request = http::Request::post(format!("http://localhost/runtime.v1.{method}"))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(Full::new(body))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
        // A failure without a message has its status in the headers.
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
        Ok((status.ok_or("the response is not gRPC")?, body.to_bytes()))
    }

    fn no_response(&self, cause: &dyn std::fmt::Display) -> CallError {
        CallError::NoResponse(format!("no response from the CRI runtime at {}: {cause}", self.socket.display()))
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::System(error.to_string())
    }
}

/// The error for a file or process operation. `action` is a verb and its object.
pub fn io_failure(action: &str, error: &dyn std::fmt::Display) -> Error {
    Error::System(format!("failed to {action}: {error}"))
}

/// Runs file or cgroup work on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let outcome = spawn_blocking(work).await.map_err(|error| io_failure(action, &error))?;
    outcome.map_err(|error| io_failure(action, &error))
}
