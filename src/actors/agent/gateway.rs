//! Logs, sessions and ports of this node's pods, for the API.

mod detach;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::oneshot;
use tokio_util::io::StreamReader;

use super::images::ImageServices;
use super::pages::{self, PageServices};
use super::parts::NodeSettings;
use super::pod::context::PodContext;
use super::spec;
use shoal_api::gateway::{ContainerRef, LogOptions, NodeGateway, PodConnection};
use shoal_api::handlers::image_upload::{UploadState, UploadStep};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_plan::pod::static_pod::runtime_uid;
use shoal_plan::pod::{containers, ephemeral, log};
use shoal_runtime::logs::{self, LogSource, ReadOptions};
use shoal_runtime::{ContainerId, ContainerRuntime, ContainerState, Error, ExecSession, ExecSpec, Phase, PodNetwork};
use shoal_view::{Objects, Stored as _};

/// Lines and bytes of a log that stand in for a termination message (Kubernetes' limits).
const TAIL_LINES: u64 = 80;
/// See [`TAIL_LINES`].
const TAIL_BYTES: usize = 2048;

/// The gateway to the pods of this node.
#[derive(Clone)]
pub struct LocalGateway {
    pub(super) node: Arc<NodeSettings>,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) network: Arc<dyn PodNetwork>,
    pub(super) logs: Arc<dyn LogSource>,
    pub(super) objects: Arc<dyn Objects>,
    pub(super) pages: PageServices,
    pub(super) imports: ImageServices,
}

impl LocalGateway {
    /// A request names a mirror pod, whose containers run under the UID of the static pod.
    fn resolve(&self, container: &ContainerRef) -> ContainerRef {
        let record = self.objects.get(&ObjectKey::new(id::PODS, &container.namespace, &container.pod));
        let object = record.map(|record| record.object()).filter(|object| object.uid() == container.pod_uid);
        let pod_uid = object.as_ref().map_or(container.pod_uid.as_str(), runtime_uid).to_owned();
        ContainerRef { pod_uid, ..container.clone() }
    }

    /// The incarnation whose log is meant. The request may come from another node, and the names in it become a path: they are taken
    /// only where there is such a pod.
    fn attempt(&self, container: &ContainerRef, options: &LogOptions) -> Result<u32, Status> {
        let (name, pod) = (&container.container, &container.pod);
        let absent = || Status::bad_request(format!("container {name:?} in pod {pod:?} is not available"));
        let record = self.objects.get(&ObjectKey::new(id::PODS, &container.namespace, pod));
        let object = record.map(|record| record.object()).filter(|object| runtime_uid(object) == container.pod_uid);
        let object = object.ok_or_else(absent)?;
        let view = object.view::<Pod>().map_err(|error| Status::internal(error.to_string()))?;
        if containers::find(&view, name).is_none() && ephemeral::find(&view, name).is_none() {
            return Err(absent());
        }
        if let Some(attempt) = options.attempt {
            return Ok(attempt);
        }
        let value = object.value().map_err(|error| Status::internal(error.to_string()))?;
        log::attempt(&value, name, options.previous).map_err(Status::bad_request)?.ok_or_else(absent)
    }

    /// Whether a container's input stays open when a client's ends.
    fn keeps_input(&self, container: &ContainerRef) -> Option<bool> {
        let record = self.objects.get(&ObjectKey::new(id::PODS, &container.namespace, &container.pod))?;
        let pod = record.object().view::<Pod>().ok()?;
        let added = ephemeral::containers(&pod);
        let slot = containers::all_slots(&pod, &added).find(|slot| slot.name() == container.container)?;
        Some(slot.container.stdin_once != Some(true))
    }

    async fn running(&self, container: &ContainerRef) -> Result<ContainerId, Status> {
        let container = &self.resolve(container);
        let states = self.runtime.pod_containers(&container.pod_uid).await.map_err(|error| failed(&error))?;
        let runs = |state: &ContainerState| matches!(state.phase, Phase::Running { .. }) && is_of(state, container);
        let mut its = states.into_iter().filter(|state| state.id.container == container.container);
        its.find(runs).map(|state| state.id).ok_or_else(|| missing(container))
    }
}

/// Whether a container is one of the pod's. The request may come from another node: the names in it become a path, and are
/// taken only where they are those of the pod that is here.
fn is_of(state: &ContainerState, pod: &ContainerRef) -> bool {
    let named = |label: &str, name: &str| state.labels.get(label).is_some_and(|own| own == name);
    state.id.pod_uid == pod.pod_uid && named(spec::POD_NAMESPACE, &pod.namespace) && named(spec::POD_NAME, &pod.pod)
}

fn missing(container: &ContainerRef) -> Status {
    Status::internal(format!("container not found ({:?})", container.container))
}

fn told(container: &ContainerRef, error: &Error) -> Status {
    match error {
        Error::NotFound(_) => missing(container),
        other => failed(other),
    }
}

fn failed(error: &Error) -> Status {
    match error {
        Error::Busy(why) => Status::new(Reason::TooManyRequests, why.clone()),
        other => Status::internal(other.to_string()),
    }
}

#[async_trait]
impl NodeGateway for LocalGateway {
    async fn logs(
        &self,
        container: &ContainerRef,
        options: &LogOptions,
    ) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status> {
        let container = &self.resolve(container);
        let attempt = self.attempt(container, options)?;
        let (name, pod) = (&container.container, &container.pod);
        let root = &self.node.log_root;
        let directory = logs::pod_directory(root, &container.namespace, pod, &container.pod_uid);
        let path = logs::container_path(&directory, name, attempt);
        let read = ReadOptions {
            follow: options.follow,
            timestamps: options.timestamps,
            tail_lines: options.tail_lines,
            since: options.since,
            limit_bytes: options.limit_bytes,
        };
        match self.logs.read(&path, &read) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && options.previous => {
                Err(Status::bad_request(format!("previous terminated container {name:?} in pod {pod:?} not found")))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(futures::stream::empty().boxed()),
            other => other.map_err(|error| Status::internal(error.to_string())),
        }
    }

    async fn exec(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status> {
        let id = self.running(container).await?;
        self.runtime.exec(&id, spec).await.map_err(|error| told(container, &error))
    }

    async fn attach(&self, container: &ContainerRef, spec: &ExecSpec) -> Result<ExecSession, Status> {
        let id = self.running(container).await?;
        let joined = self.runtime.attach(&id, spec).await.map_err(|error| told(container, &error))?;
        match joined {
            Some(session) if self.keeps_input(container) == Some(true) => Ok(detach::at_end_of_input(session)),
            Some(session) => Ok(session),
            None if spec.stdin => {
                let runtime = self.runtime.name();
                let why = format!(
                    "the {runtime} runtime cannot attach stdin to a running process; attach without stdin, or \
                         use exec"
                );
                Err(Status::bad_request(why))
            }
            None => {
                let attempt = Some(id.attempt);
                let options = LogOptions { follow: true, tail_lines: Some(0), attempt, ..LogOptions::default() };
                Ok(output_only(self.logs(container, &options).await?))
            }
        }
    }

    async fn connect(&self, pod: &ContainerRef, port: u16) -> Result<PodConnection, Status> {
        let pod = &self.resolve(pod);
        let states = self.runtime.pod_containers(&pod.pod_uid).await.map_err(|error| failed(&error))?;
        if !states.iter().any(|state| is_of(state, pod)) {
            return Err(Status::internal(format!("pod {:?} is not running", pod.pod)));
        }
        let stream = self.network.connect(&pod.pod_uid, port).await.map_err(|error| failed(&error))?;
        let (receive, send) = stream.into_split();
        Ok(PodConnection { receive: Box::new(receive), send: Box::new(send) })
    }

    async fn read(&self, _: &str, path: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Status> {
        if let Some(request) = path.strip_prefix(shoal_plan::pod::deleted_logs::PAGE_PREFIX) {
            return super::deleted_logs::serve(&*self.logs, request, self.imports.clock.now()).await;
        }
        pages::read(&self.pages, path).await
    }

    async fn upload_image(&self, _: &str, step: UploadStep, chunk: Bytes) -> Result<UploadState, Status> {
        super::images::upload::perform(&self.imports, step, chunk).await
    }
}

/// A session that shows what a container writes to its log, to its end.
fn output_only(lines: BoxStream<'static, std::io::Result<Bytes>>) -> ExecSession {
    let (ended, exit) = oneshot::channel();
    let end = futures::stream::once(async move {
        let _ = ended.send(0);
        Ok(Bytes::new())
    });
    let stdout = Box::new(StreamReader::new(lines.chain(end).boxed()));
    ExecSession { stdin: None, stdout, stderr: None, resize: None, exit }
}

/// The end of a container's log, where it failed without a message of its own.
pub async fn tail(site: &PodContext, id: &ContainerId) -> String {
    let path = logs::container_path(&spec::log_directory(site), &id.container, id.attempt);
    let options = ReadOptions { tail_lines: Some(TAIL_LINES), ..ReadOptions::default() };
    let Ok(mut stream) = site.parts.logs.read(&path, &options) else { return String::new() };
    let mut out: Vec<u8> = Vec::new();
    while let Some(Ok(bytes)) = stream.next().await {
        out.extend_from_slice(&bytes);
        let surplus = out.len().saturating_sub(TAIL_BYTES);
        out.drain(..surplus);
    }
    String::from_utf8_lossy(&out).into_owned()
}
