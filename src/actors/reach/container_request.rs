//! What is asked of a pod's node, as it travels: MessagePack with names, so that fields can be added.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use shoal_api::gateway::{ContainerRef, LogOptions};
use shoal_api::handlers::image_upload::UploadStep;
use shoal_kube::status::Status;
use shoal_model::message_pack::decode_named;
use shoal_model::Timestamp;
use shoal_runtime::ExecSpec;

/// A container, and what is wanted of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ContainerRequest {
    node: String,
    namespace: String,
    pod: String,
    pod_uid: String,
    container: String,
    /// What is wanted.
    pub what: What,
}

/// What is wanted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum What {
    /// Its output.
    Logs(Logs),
    /// Another process in it.
    Exec(Exec),
    /// Its first process.
    Attach(Exec),
    /// A port of its pod.
    Connect(u16),
    /// A page of the node itself; the container is empty.
    Read(String),
    /// A step of an image upload, followed on the stream by so many bytes; the container is empty.
    UploadImage(UploadStep, usize),
}

/// [`LogOptions`] as they travel.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Logs {
    follow: bool,
    previous: bool,
    attempt: Option<u32>,
    timestamps: bool,
    tail_lines: Option<u64>,
    since: Option<Timestamp>,
    limit_bytes: Option<u64>,
}

/// [`ExecSpec`] as it travels.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exec {
    command: Vec<String>,
    tty: bool,
    stdin: bool,
}

impl ContainerRequest {
    /// Asks `what` of `container`.
    pub fn new(container: &ContainerRef, what: What) -> Self {
        let ContainerRef { node, namespace, pod, pod_uid, container } = container.clone();
        Self { node, namespace, pod, pod_uid, container, what }
    }

    /// The container.
    pub fn container(&self) -> ContainerRef {
        ContainerRef {
            node: self.node.clone(),
            namespace: self.namespace.clone(),
            pod: self.pod.clone(),
            pod_uid: self.pod_uid.clone(),
            container: self.container.clone(),
        }
    }
}

impl What {
    /// Whether the stream usually ends on its own, so that a graceful shutdown waits for it.
    pub fn is_finite(&self) -> bool {
        match self {
            Self::Logs(logs) => !logs.follow,
            Self::Exec(exec) => !exec.tty,
            Self::Read(_) | Self::UploadImage(..) => true,
            Self::Attach(_) | Self::Connect(_) => false,
        }
    }
}

impl From<&LogOptions> for Logs {
    fn from(options: &LogOptions) -> Self {
        let LogOptions { follow, previous, attempt, timestamps, tail_lines, since, limit_bytes } = options.clone();
        Self { follow, previous, attempt, timestamps, tail_lines, since, limit_bytes }
    }
}

impl From<&Logs> for LogOptions {
    fn from(options: &Logs) -> Self {
        let Logs { follow, previous, attempt, timestamps, tail_lines, since, limit_bytes } = options.clone();
        Self { follow, previous, attempt, timestamps, tail_lines, since, limit_bytes }
    }
}

impl From<&ExecSpec> for Exec {
    fn from(spec: &ExecSpec) -> Self {
        Self { command: spec.command.clone(), tty: spec.tty, stdin: spec.stdin }
    }
}

impl From<&Exec> for ExecSpec {
    fn from(spec: &Exec) -> Self {
        Self { command: spec.command.clone(), tty: spec.tty, stdin: spec.stdin }
    }
}

/// Encodes.
pub fn encode<T: Serialize>(value: &T) -> Result<Bytes, Status> {
    rmp_serde::to_vec_named(value).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

/// Decodes.
pub fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, Status> {
    decode_named(bytes).map_err(|error| Status::internal(format!("cannot decode a node's message: {error}")))
}
