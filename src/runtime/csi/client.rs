//! One gRPC call over a Unix socket, with a deadline and on a connection of its own: a driver may restart at any time.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use containerd_client::tonic::client::Grpc;
use containerd_client::tonic::transport::Channel;
use containerd_client::tonic::{Code, Request, Status, Streaming};
use http::uri::{PathAndQuery, Uri};
use prost::Message;

use crate::Error;

/// Largest answer.
const MAX_ANSWER_BYTES: usize = 1 << 20;
/// The largest message of a stream, which is gRPC's default. Some device plugins list one device per MiB of memory.
const MAX_STREAM_MESSAGE_BYTES: usize = 4 << 20;
/// Characters of a driver's complaint that are passed on.
const MAX_COMPLAINT: usize = 700;

#[derive(Debug, Clone)]
pub(crate) struct GrpcSocket {
    pub path: PathBuf,
    pub deadline: Duration,
}

/// A call that has failed. It may have been carried out all the same.
pub(crate) struct GrpcFailure {
    pub code: Code,
    pub text: String,
}

/// The responses of a server-streaming call. Dropping it cancels the call.
pub(crate) struct GrpcStream<A> {
    method: &'static str,
    // The mutex is never locked. It makes the stream `Sync`, so that futures may hold a reference to it.
    messages: parking_lot::Mutex<Streaming<A>>,
    _connection: (Grpc<Channel>, std::fs::File),
}

impl<A> GrpcStream<A> {
    /// Waits for the next message, without a deadline. `None` if the server has ended the stream. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<A>, GrpcFailure> {
        let method = self.method;
        self.messages.get_mut().message().await.map_err(|status| GrpcFailure::of(method, &status))
    }
}

impl GrpcFailure {
    fn of(method: &str, status: &Status) -> Self {
        let (name, code) = (method.rsplit('/').next().unwrap_or(method), status.code());
        let said: String = status.message().chars().take(MAX_COMPLAINT).collect();
        Self { code, text: format!("{name}: rpc error: code = {code:?} desc = {said}") }
    }
}

impl GrpcSocket {
    /// Calls `/package.Service/Method`.
    pub async fn call<Q, A>(&self, method: &'static str, message: Q) -> Result<A, GrpcFailure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let late = |_| Err(Status::deadline_exceeded(format!("no response within {:?}", self.deadline)));
        let answer = tokio::time::timeout(self.deadline, Box::pin(self.exchange(method, message))).await;
        answer.unwrap_or_else(late).map_err(|status| GrpcFailure::of(method, &status))
    }

    /// Starts a server-streaming call. The deadline covers the time until the server responds, not the stream.
    pub async fn watch<Q, A>(&self, method: &'static str, message: Q) -> Result<GrpcStream<A>, GrpcFailure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let late = |_| Err(Status::deadline_exceeded(format!("no response within {:?}", self.deadline)));
        let open = async {
            let (mut client, socket) = self.connect(MAX_STREAM_MESSAGE_BYTES).await?;
            let path = PathAndQuery::from_static(method);
            let response = client.server_streaming(Request::new(message), path, tonic_prost::ProstCodec::default());
            let messages = parking_lot::Mutex::new(response.await?.into_inner());
            Ok(GrpcStream { method, messages, _connection: (client, socket) })
        };
        let opened = tokio::time::timeout(self.deadline, Box::pin(open)).await;
        opened.unwrap_or_else(late).map_err(|status| GrpcFailure::of(method, &status))
    }

    async fn exchange<Q, A>(&self, method: &'static str, message: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (mut client, _socket) = self.connect(MAX_ANSWER_BYTES).await?;
        let mut request = Request::new(message);
        request.set_timeout(self.deadline);
        let answer = client.unary(request, PathAndQuery::from_static(method), tonic_prost::ProstCodec::default());
        Ok(answer.await?.into_inner())
    }

    /// The file must stay open for as long as the client is used.
    async fn connect(&self, max_message_bytes: usize) -> Result<(Grpc<Channel>, std::fs::File), Status> {
        let away = |error: &dyn std::error::Error| {
            Status::unavailable(format!("{}: {}", self.path.display(), error.source().unwrap_or(error)))
        };
        // By descriptor, because the address of a socket has room for 107 bytes only.
        let socket = std::fs::File::options().read(true).custom_flags(nix::libc::O_PATH).open(&self.path);
        let socket = socket.map_err(|error| away(&error))?;
        let channel = containerd_client::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await;
        let mut client =
            Grpc::with_origin(channel.map_err(|error| away(&error))?, Uri::from_static("http://localhost"))
                .max_decoding_message_size(max_message_bytes);
        client.ready().await.map_err(|error| away(&error))?;
        Ok((client, socket))
    }
}

impl From<GrpcFailure> for Error {
    fn from(failure: GrpcFailure) -> Self {
        Self::System(failure.text)
    }
}
