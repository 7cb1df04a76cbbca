//! Pods of every node: the gateway that reaches them here or through the mesh, and what serves the others.
//!
//! Rooms: `ask` what travels first; `session` an exec's streams over one byte stream.

mod container_request;
mod image_upload;
mod session;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep};
use tokio_util::io::ReaderStream;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::container_request::{ContainerRequest, What};
use super::refused::RefusedStatus;
use super::stopping::{NOTICE_LIFETIME, StopPhase, StoppingNodes};
use shoal_api::gateway::{ContainerRef, LogOptions, NodeGateway, PodConnection};
use shoal_api::handlers::image_upload::{UploadState, UploadStep};
use shoal_api::request::drain::ApiDrain;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Stream, Streams};
use shoal_model::NodeId;
use shoal_runtime::{ExecSession, ExecSpec};

/// Name that a node's pods are exported under.
pub const PODS: &str = "pods";
/// Version of what travels; the only one so far.
pub const VERSION: u16 = 1;
/// How long a node may take to say whether it has the container.
const PATIENCE: Duration = Duration::from_secs(10);
/// The interval at which a request checks whether a restarting node is back.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping node stays after the end of a stream. Closing the mesh discards the data that is not yet sent.
const FLUSH_DELAY: Duration = Duration::from_millis(200);

/// Reaches pods where they run.
pub struct Reach {
    node: String,
    here: Arc<dyn NodeGateway>,
    mesh: Mesh,
    stopping: Option<Arc<StoppingNodes>>,
}

impl Reach {
    /// A gateway of `node`, whose own pods `here` reaches. Requests for a node in `stopping` wait for its restart.
    pub fn new(node: &str, here: Arc<dyn NodeGateway>, mesh: Mesh, stopping: Option<Arc<StoppingNodes>>) -> Arc<Self> {
        Arc::new(Self { node: node.into(), here, mesh, stopping })
    }

    async fn ask(&self, container: &ContainerRef, what: What) -> Result<Duplex, Status> {
        let header = container_request::encode(&ContainerRequest::new(container, what))?;
        let to = Address::new(&NodeId(container.node.as_str().into()), PODS);
        let opened = self.open(&to, header).await;
        let (grant, duplex) = opened.map_err(|failure| unreachable(&container.node, &failure))?;
        container_request::decode::<Result<(), RefusedStatus>>(&grant)?.map_err(Status::from)?;
        Ok(duplex)
    }

    async fn open(&self, to: &Address, header: Bytes) -> Result<(Bytes, Duplex), CallError> {
        let deadline = Instant::now() + NOTICE_LIFETIME;
        let phase = || self.stopping.as_ref()?.phase(&to.node).filter(|_| Instant::now() < deadline);
        loop {
            // The outcome of a request to an exiting process would be unknown, so it could not be repeated.
            if phase() != Some(StopPhase::Closed) {
                match self.mesh.open(to, Class::Bulk, VERSION, header.clone(), PATIENCE).await {
                    Err(CallError::Unreachable(_) | CallError::Refused(Rejection::Busy | Rejection::UnknownActor(_)))
                        if phase().is_some() => {}
                    opened => return opened,
                }
            }
            sleep(RESTART_POLL_INTERVAL).await;
        }
    }
}

/// What a client is told when a pod's node cannot be reached.
fn unreachable(node: &str, failure: &CallError) -> Status {
    let mut status = Status::new(Reason::ServiceUnavailable, format!("node {node:?}: {failure}"));
    status.retry_after_seconds = Some(1);
    status
}

#[async_trait]
impl NodeGateway for Reach {
    async fn logs(
        &self,
        container: &ContainerRef,
        options: &LogOptions,
    ) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status> {
        if container.node == self.node {
            return self.here.logs(container, options).await;
        }
        self.ask(container, What::Logs(options.into())).await.map(text)
    }

    async fn exec(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status> {
        if container.node == self.node {
            return self.here.exec(container, spec).await;
        }
        let duplex = self.ask(container, What::Exec(spec.into())).await?;
        Ok(session::remote(duplex, spec))
    }

    async fn attach(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status> {
        if container.node == self.node {
            return self.here.attach(container, spec).await;
        }
        let duplex = self.ask(container, What::Attach(spec.into())).await?;
        Ok(session::remote(duplex, spec))
    }

    async fn connect(&self, pod: &ContainerRef, port: u16) -> Result<PodConnection, Status> {
        if pod.node == self.node {
            return self.here.connect(pod, port).await;
        }
        let Duplex { receive, send } = self.ask(pod, What::Connect(port)).await?;
        Ok(PodConnection { receive: Box::new(receive), send: Box::new(send) })
    }

    async fn read(&self, node: &str, path: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status> {
        if node.is_empty() || node == self.node {
            return self.here.read(node, path).await;
        }
        let about = ContainerRef { node: node.to_owned(), ..ContainerRef::default() };
        self.ask(&about, What::Read(path.to_owned())).await.map(text)
    }

    async fn upload_image(&self, node: &str, step: UploadStep, chunk: Bytes) -> Result<UploadState, Status> {
        if node == self.node {
            return self.here.upload_image(node, step, chunk).await;
        }
        image_upload::send(&self.mesh, node, step, chunk).await
    }
}

/// What a node sends, to its end.
fn text(duplex: Duplex) -> BoxStream<'static, std::io::Result<Bytes>> {
    // The sending half stays with the reading one: dropping it would tell the other side that the reader is gone.
    let (receive, send) = (ReaderStream::new(duplex.receive), duplex.send);
    let held = futures::stream::unfold((receive, send), |(mut receive, send)| async move {
        receive.next().await.map(|item| (item, (receive, send)))
    });
    held.boxed()
}

/// Whether `header` asks for something of a pod: for fuzzing.
pub fn reads(header: &[u8]) -> bool {
    container_request::decode::<ContainerRequest>(&Bytes::copy_from_slice(header))
        .is_ok_and(|ask| matches!(ask.what, What::Read(_) | What::UploadImage(..)) || !ask.container().pod.is_empty())
}

/// Serves this node's pods to other nodes.
pub struct PodStreams {
    here: Arc<dyn NodeGateway>,
    drain: Arc<ApiDrain>,
}

impl PodStreams {
    /// Serves what `here` reaches.
    pub fn new(here: Arc<dyn NodeGateway>, drain: Arc<ApiDrain>) -> Arc<Self> {
        Arc::new(Self { here, drain })
    }
}

#[async_trait]
impl Streams for PodStreams {
    async fn open(&self, _: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let ask: ContainerRequest =
            container_request::decode(&header).map_err(|status| Rejection::UnknownMessage(status.message))?;
        let in_flight = ask.what.is_finite().then(|| self.drain.track_request());
        if self.drain.closing().is_cancelled() {
            return Err(Rejection::Busy);
        }
        let container = ask.container();
        let served = match &ask.what {
            What::Logs(options) => self.here.logs(&container, &options.into()).await.map(Served::Logs),
            What::Read(path) => self.here.read("", path).await.map(Served::Logs),
            What::Exec(spec) => self.here.exec(&container, &spec.into()).await.map(Served::Session),
            What::Attach(spec) => self.here.attach(&container, &spec.into()).await.map(Served::Session),
            What::Connect(port) => self.here.connect(&container, *port).await.map(Served::Connection),
            What::UploadImage(step, length) => Ok(Served::Upload(Arc::clone(&self.here), *step, *length)),
        };
        Ok(Box::new(Granted { served: Some(served), in_flight, drain: Arc::clone(&self.drain) }))
    }
}

/// What a node gives.
enum Served {
    Logs(BoxStream<'static, std::io::Result<Bytes>>),
    Session(ExecSession),
    Connection(PodConnection),
    Upload(Arc<dyn NodeGateway>, UploadStep, usize),
}

struct Granted {
    served: Option<Result<Served, Status>>,
    in_flight: Option<TaskTrackerToken>,
    drain: Arc<ApiDrain>,
}

#[async_trait]
impl Stream for Granted {
    fn grant(&mut self) -> Bytes {
        let verdict: Result<(), RefusedStatus> = match &self.served {
            Some(Err(status)) => Err(status.into()),
            _ => Ok(()),
        };
        container_request::encode(&verdict).unwrap_or_default()
    }

    async fn serve(mut self: Box<Self>, duplex: Duplex) {
        match self.served.take() {
            Some(Ok(Served::Logs(stream))) => logs(stream, duplex).await,
            Some(Ok(Served::Session(session))) => session::serve(session, duplex).await,
            Some(Ok(Served::Upload(here, step, length))) => image_upload::serve(&*here, step, length, duplex).await,
            Some(Ok(Served::Connection(connection))) => {
                let Duplex { receive, mut send } = duplex;
                connection.carry(receive, &mut send).await;
                let _ = send.shutdown().await;
            }
            // The grant says why not; it has arrived once the stream has ended in order.
            _ => drop({ duplex }.send.shutdown().await),
        }
        if self.in_flight.is_some() && self.drain.has_begun() {
            sleep(FLUSH_DELAY).await;
        }
    }
}

/// Sends a log until it ends, or the reader goes away.
async fn logs(mut stream: BoxStream<'static, std::io::Result<Bytes>>, duplex: Duplex) {
    let Duplex { mut send, mut receive } = duplex;
    let copy = async {
        while let Some(bytes) = stream.try_next().await? {
            send.write_all(&bytes).await?;
            send.flush().await?;
        }
        send.shutdown().await
    };
    // The reader sends nothing: whatever comes from there means that it has gone.
    let gone = tokio::io::AsyncReadExt::read_u8(&mut receive);
    tokio::select! {
        copied = copy => if let Err(error) = copied {
            tracing::debug!(%error, "a log stream ended early");
        },
        _ = gone => {}
    }
}
