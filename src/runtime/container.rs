//! What a container, a sandbox and an exec are asked with, and what they report.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Error;
use crate::devices::ContainerDevices;
use shoal_model::Timestamp;
pub use shoal_node::pod::{PodRuntimeSpec, Resources, Security};
pub use shoal_world::exec::{ExecSession, ExecSpec};

/// Longest uid of a pod.
const UID_BYTES: usize = 64;

/// One incarnation of one container of one pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ContainerId {
    /// Uid of the pod.
    pub pod_uid: String,
    /// Name of the container in the pod.
    pub container: String,
    /// 0 for the first, one more for each restart.
    pub attempt: u32,
}

impl fmt::Display for ContainerId {
    /// The id as runtimes know it: at most 76 bytes, letters, digits, `-`, `.` (a pod uid without dashes is 32, a container's name at most 63; longer ones are hashed by the runtime).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.pod_uid, self.container, self.attempt)
    }
}

/// A pod's uid as the name of a file or directory.
///
/// # Errors
/// [`Error::Config`] where it cannot be one.
pub fn name_of_pod(uid: &str) -> Result<&str, Error> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if uid.is_empty() || uid.len() > UID_BYTES || !uid.chars().all(plain) {
        return Err(Error::Config(format!("{uid:?} is not a valid pod UID")));
    }
    Ok(uid)
}

/// A container to make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Which.
    pub id: ContainerId,
    /// The pod's sandbox.
    pub sandbox: PodRuntimeSpec,
    /// Id of an image that is here (`sha256:...`).
    pub image_id: String,
    /// Replaces the image's entrypoint where not empty.
    pub command: Vec<String>,
    /// Replaces the image's cmd where not empty (or where `command` is set).
    pub args: Vec<String>,
    /// Added to the image's environment, in order.
    pub env: Vec<(String, String)>,
    /// Empty for the image's own.
    pub working_dir: String,
    /// Bind mounts, outermost first.
    pub mounts: Vec<Mount>,
    /// Limits and requests as cgroup values.
    pub resources: Resources,
    /// Its hugetlb limits in bytes, by page size in bytes. Other page sizes have only the pod's limit.
    #[serde(default)]
    pub huge_pages: BTreeMap<u64, u64>,
    /// User, privileges, file system.
    pub security: Security,
    /// Whether the first process gets a terminal.
    pub tty: bool,
    /// What it reads.
    #[serde(default)]
    pub stdin: Stdin,
    /// File that output goes to, one line each in the CRI log format; made with its directory.
    pub log_path: PathBuf,
    /// A running container of the same pod whose PID namespace this one joins.
    #[serde(default)]
    pub pid_target: Option<ContainerId>,
    /// Its devices.
    #[serde(default, skip_serializing_if = "ContainerDevices::is_empty")]
    pub devices: ContainerDevices,
    /// Carried back by [`ContainerState`].
    pub labels: BTreeMap<String, String>,
}

/// Standard input of a container's first process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stdin {
    /// Nothing.
    #[default]
    Empty,
    /// What those write who attach to it; it does not end.
    Open,
    /// What the first one writes who attaches to it, to its end.
    Once,
}

/// A bind mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// On the node.
    pub source: PathBuf,
    /// In the container.
    pub destination: PathBuf,
    /// Read-only.
    pub read_only: bool,
    /// What is mounted below it is read-only, too.
    #[serde(default)]
    pub read_only_below: bool,
    /// `private`, `rslave` or `rshared`.
    pub propagation: MountPropagation,
    /// Whether the source is an `emptyDir`, whose data need not outlive the pod.
    #[serde(default)]
    pub empty_dir: bool,
    /// Set for an image volume. `source` is empty if [`crate::ContainerRuntime::image_layers`] returned no layers.
    #[serde(default)]
    pub image: Option<ImageMount>,
    /// Whether the source gets the container's SELinux file label.
    #[serde(default)]
    pub relabel: bool,
    /// Whether other pods may use the source at the same time, so that the label must not exclude them.
    #[serde(default)]
    pub relabel_shared: bool,
}

/// The part of an image that a [`Mount`] shows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageMount {
    /// The ID of an image on the node.
    pub image_id: String,
    /// The image as the pod spells it.
    #[serde(default)]
    pub reference: String,
    /// A relative path without `..`; empty for the whole image.
    pub sub_path: PathBuf,
}

/// Mount propagation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountPropagation {
    /// `None` in Kubernetes.
    #[default]
    Private,
    /// `HostToContainer`.
    Slave,
    /// `Bidirectional`.
    Shared,
}

/// How a container ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// 0..=255; 128 + signal where a signal ended it.
    pub code: i32,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// Whether the kernel killed it for its memory limit.
    pub oom_killed: bool,
    /// When.
    pub finished_at: Timestamp,
}

/// Where a container is in its life.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Made, not started.
    Created,
    /// Running.
    Running {
        /// Since when.
        started_at: Timestamp,
    },
    /// Over.
    Exited {
        /// Since when it ran; `None` where it never did.
        started_at: Option<Timestamp>,
        /// How it ended.
        exit: Exit,
    },
}

/// A container as the runtime has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerState {
    /// Which.
    pub id: ContainerId,
    /// Id as `containerStatuses[].containerID` prints it, e.g. `embedded://<id>`.
    pub printed_id: String,
    /// Id of its image.
    pub image_id: String,
    /// Where it is.
    pub phase: Phase,
    /// As given at creation.
    pub labels: BTreeMap<String, String>,
}
