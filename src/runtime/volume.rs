//! Volumes and files of pods on one node: a trait, its real implementation on disk and its fake.
//!
//! `disk` makes directories, tmpfs mounts and files under one root; `payload` writes files so that readers see all of
//! a change or nothing of it; `sub_path` mounts a part of a volume; `persistent` is what outlives pods; `hollow` keeps only names, for scale and for the
//! simulator.
//!
//! Containers can write to most volumes. So nothing below one is reached by a path: see [`super::directory`].

pub mod disk;
pub mod hollow;
pub mod payload;
mod persistent;
mod sub_path;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use async_trait::async_trait;

use super::Error;

pub use disk::DiskVolumes;
pub use hollow::HollowVolumes;
pub use shoal_plan::cluster::pressure::DiskSpace;
pub use shoal_plan::pod::claims::ClaimedSource;
pub use shoal_plan::pod::files::{File as PayloadFile, Files as Payload};

/// A volume to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeSpec {
    /// Name in the pod.
    pub name: String,
    /// What it is.
    pub kind: VolumeKind,
    /// Group that owns its files (`fsGroup`).
    pub group: Option<u32>,
}

/// What a volume is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeKind {
    /// An empty directory on the node's disk.
    Empty,
    /// An empty directory in memory.
    Memory {
        /// Most bytes; the kernel's default (half the memory) where `None`.
        limit_bytes: Option<u64>,
        /// Permission bits of the directory.
        mode: u32,
    },
    /// A path of the node.
    Host {
        /// Absolute path.
        path: PathBuf,
        /// `hostPath.type`; empty: no check.
        check: String,
    },
    /// The persistent volume of a claim.
    Claimed {
        /// Where its data is.
        source: ClaimedSource,
        /// Whether the pod asks for it read-only.
        read_only: bool,
        /// Whether the group is set on all of it even where its root has it (`fsGroupChangePolicy`).
        always_share: bool,
    },
    /// Files with given content, in memory.
    Files {
        /// The files.
        files: Payload,
        /// Directories in it that other volumes are mounted on: no runtime could make them.
        mount_points: BTreeSet<String>,
    },
}

impl VolumeKind {
    /// Whether containers may only read it, whatever they ask for.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Files { .. } | Self::Claimed { read_only: true, .. })
    }
}

/// A part of a volume that a container mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubPath {
    /// Where the volume is, as [`Volumes::prepare`] told.
    pub volume: PathBuf,
    /// The path in it. Links in the volume are followed as long as they stay there.
    pub path: PathBuf,
    /// Name of the mount, `<volume's name>.<anything>` and unique in the pod; one that was made before by this name is replaced.
    pub mount: String,
}

/// Makes and removes volumes and files of pods. Calls are idempotent; those for one pod are carried out one after the
/// other, and one whose caller has gone is not begun: what was asked for last is what stays.
#[async_trait]
pub trait Volumes: Send + Sync + 'static {
    /// Makes a volume (or finds it again, or brings its files up to date) and answers where it is on the node.
    async fn prepare(&self, pod_uid: &str, volume: &VolumeSpec) -> Result<PathBuf, Error>;

    /// Writes a file of the pod's own (`etc-hosts`, ...), in place, and answers where it is.
    async fn write(&self, pod_uid: &str, name: &str, file: &PayloadFile) -> Result<PathBuf, Error>;

    /// The last `limit` bytes of a file of the pod's own; empty where there is none.
    async fn read(&self, pod_uid: &str, name: &str, limit: usize) -> Result<Vec<u8>, Error>;

    /// Mounts a part of a volume where only the node can change what is there, and answers where. A path that does not
    /// exist is made, as directories with the rights of the volume.
    async fn sub_path(&self, pod_uid: &str, part: &SubPath) -> Result<PathBuf, Error>;

    /// Unmounts a volume and its parts; one that is not there is fine. What it has in the pod's directory goes with that.
    async fn tear_down(&self, pod_uid: &str, volume: &str) -> Result<(), Error>;
    /// Removes a file of the pod's own; one that is not there is fine.
    async fn remove_file(&self, pod_uid: &str, name: &str) -> Result<(), Error>;
    /// Unmounts and removes everything of the pod.
    async fn clean(&self, pod_uid: &str) -> Result<(), Error>;

    /// Bytes that each of the pod's volumes takes on the node's disk. Those in memory and the node's own (`hostPath`) take
    /// none. The pod's own files, which containers can write to, count as the volume `.files`.
    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error>;

    /// Makes the directory of a persistent volume, durably.
    async fn provision(&self, name: &str) -> Result<(), Error>;
    /// Removes it with its data; one that is not there is fine.
    async fn delete(&self, name: &str) -> Result<(), Error>;

    /// The disk that volumes are on.
    async fn disk(&self) -> Result<DiskSpace, Error>;

    /// Pod uids that have something here.
    async fn present(&self) -> Result<Vec<String>, Error>;
}
