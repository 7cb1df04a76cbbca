//! The door to the node that has a pod: logs, exec, attach and ports. Implemented by the agent (and, across nodes, by the
//! mesh).

pub(crate) mod image_upload;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use self::image_upload::{UploadState, UploadStep};
use shoal_kube::status::{Reason, Status};
use shoal_model::Timestamp;
use shoal_world::exec::{ExecSession, ExecSpec};

/// What `GET .../log` asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Keep the stream open and send what comes.
    pub follow: bool,
    /// The log of the incarnation before this one.
    pub previous: bool,
    /// Which incarnation that makes, where the pod's status says so.
    pub attempt: Option<u32>,
    /// Prefix every line with its time.
    pub timestamps: bool,
    /// Only the last lines.
    pub tail_lines: Option<u64>,
    /// Only lines at or after this time.
    pub since: Option<Timestamp>,
    /// Only this many bytes.
    pub limit_bytes: Option<u64>,
}

/// A pod's container, as a request names it (names are checked by the API before the call).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerRef {
    /// Node that the pod is bound to.
    pub node: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub pod: String,
    /// Uid of the pod.
    pub pod_uid: String,
    /// Name of the container.
    pub container: String,
}

/// Reaches pods where they run.
#[async_trait]
pub trait NodeGateway: Send + Sync + 'static {
    /// The container's output.
    async fn logs(
        &self,
        container: &ContainerRef,
        options: &LogOptions,
    ) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status>;

    /// Another process in the container.
    async fn exec(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status>;

    /// The container's first process: its output from now on, and its input where `spec` has it. The command is not used.
    async fn attach(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status>;

    /// A connection to a port that the pod has on its loopback address. The container's name is not used.
    async fn connect(&self, pod: &ContainerRef, port: u16) -> Result<PodConnection, Status>;

    /// A page of a node itself, of this one where the name is empty: see the table of the agent.
    async fn read(&self, node: &str, path: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status>;

    /// Performs one step of an image upload on a node. `chunk` is the data of a write.
    async fn upload_image(&self, _node: &str, _step: UploadStep, _chunk: Bytes) -> Result<UploadState, Status> {
        Err(Status::new(Reason::NotImplemented, "this node does not accept image uploads"))
    }
}

/// How long one way of a connection may be silent when the other has ended.
const HALF_CLOSED: Duration = Duration::from_secs(60);
/// Bytes that are carried at a time.
const CHUNK_BYTES: usize = 32 << 10;

/// A connection to a pod, both ways.
pub struct PodConnection {
    /// What the pod sends.
    pub receive: Box<dyn AsyncRead + Send + Unpin>,
    /// What it gets.
    pub send: Box<dyn AsyncWrite + Send + Unpin>,
}

impl PodConnection {
    /// Carries bytes between the pod and somebody else until the pod has ended its way, or is silent after the other end.
    pub async fn carry(self, mut input: impl AsyncRead + Unpin, mut output: impl AsyncWrite + Unpin) {
        let Self { mut receive, mut send } = self;
        let half_closed = AtomicBool::new(false);
        let to_pod = async {
            let _ = tokio::io::copy(&mut input, &mut send).await;
            let _ = send.shutdown().await;
            half_closed.store(true, Ordering::Relaxed);
            std::future::pending::<()>().await;
        };
        let from_pod = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let count = match tokio::time::timeout(HALF_CLOSED, receive.read(&mut buffer)).await {
                    Ok(Ok(count @ 1..)) => count,
                    Err(_) if !half_closed.load(Ordering::Relaxed) => continue,
                    _ => return,
                };
                let data = buffer.get(..count).unwrap_or_default();
                if output.write_all(data).await.is_err() || output.flush().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = to_pod => {}
            () = from_pod => {}
        }
    }
}
