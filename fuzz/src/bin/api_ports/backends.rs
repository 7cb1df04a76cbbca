//! The node and the HTTP servers that the API calls. They respond with the input.

use std::io;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use rustls::server::ResolvesServerCert;
use shoal_api::gateway::{ContainerRef, LogOptions, NodeGateway, PodConnection};
use shoal_fuzz::split;
use shoal_kube::status::Status;
use shoal_world::exec::{ExecSession, ExecSpec};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;

/// The address of the HTTP servers. The sandbox's interface gets it, because a pod cannot have a loopback address.
pub const ADDRESS: &str = "192.0.2.1";
/// Separates the responses to consecutive requests.
const SEPARATOR: &[u8] = b"~~~~";
const MAX_RESPONSES: usize = 4;
const PIPE_BYTES: usize = 64 << 10;

/// The next response is the last element.
static RESPONSES: Mutex<Vec<Bytes>> = Mutex::new(Vec::new());

type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// A node whose processes and ports echo their input.
pub struct EchoNode;

#[async_trait]
impl NodeGateway for EchoNode {
    async fn logs(&self, _: &ContainerRef, _: &LogOptions) -> Result<Chunks, Status> {
        Err(Status::no_such_path())
    }

    async fn exec(&self, container: &ContainerRef, _: &ExecSpec) -> Result<ExecSession, Status> {
        let PodConnection { receive, send } = self.connect(container, 0).await?;
        let resize = Some(mpsc::channel(1).0);
        Ok(ExecSession { stdin: Some(send), stdout: receive, stderr: None, resize, exit: oneshot::channel().1 })
    }

    async fn attach(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status> {
        self.exec(container, spec).await
    }

    async fn connect(&self, _: &ContainerRef, _: u16) -> Result<PodConnection, Status> {
        let (send, receive) = tokio::io::duplex(PIPE_BYTES);
        Ok(PodConnection { receive: Box::new(receive), send: Box::new(send) })
    }

    async fn read(&self, _: &str, _: &str) -> Result<Chunks, Status> {
        let chunks: Chunks = Box::pin(futures::stream::iter([Ok::<_, io::Error>(next_response())]));
        Ok(chunks)
    }
}

/// Sets the responses to the next requests. Later requests get no bytes.
pub fn set_responses(mut bytes: &[u8]) {
    let mut responses = RESPONSES.lock().expect("no thread panicked");
    responses.clear();
    for _ in 0..MAX_RESPONSES {
        let (response, rest) = split(bytes, SEPARATOR);
        responses.insert(0, Bytes::copy_from_slice(response));
        bytes = rest;
    }
}

/// Serves HTTP on port 80 and HTTPS on port 443. Call it only in the sandbox.
pub async fn start(certificate: Arc<dyn ResolvesServerCert>) {
    let added = Command::new("ip").args(["address", "add", ADDRESS, "dev", "lo"]).status();
    assert!(added.expect("ip is installed").success());
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    for (port, acceptor) in [(80_u16, None), (443, Some(TlsAcceptor::from(Arc::new(tls))))] {
        tokio::spawn(accept(TcpListener::bind((ADDRESS, port)).await.expect("the port is free"), acceptor));
    }
}

async fn accept(listener: TcpListener, acceptor: Option<TlsAcceptor>) {
    while let Ok((stream, _)) = listener.accept().await {
        let acceptor = acceptor.clone();
        tokio::spawn(tokio::time::timeout(Duration::from_secs(3), async move {
            stream.set_nodelay(true)?;
            match acceptor {
                Some(acceptor) => {
                    let stream = acceptor.accept(stream).await?;
                    respond(stream).await
                }
                None => respond(stream).await,
            }
        }));
    }
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<u64> {
    stream.read_u8().await?;
    stream.write_all(&next_response()).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

fn next_response() -> Bytes {
    RESPONSES.lock().expect("no thread panicked").pop().unwrap_or_default()
}
