//! Volumes and files of pods on one node: a trait, its real implementation on disk and its fake.
//!
//! `disk` makes directories, tmpfs mounts and files under one root; `payload` writes files so that readers see all of
//! a change or nothing of it; `sub_path` mounts a part of a volume; `persistent` is what outlives pods; `hollow` keeps only names, for scale and for the
//! simulator.
//!
//! `driver` is the interface of `local`, `host`, `nfs` and `ephemeral`, which work with `file_system`, `program` and `locks`; `record`
//! is what the node remembers of their volumes.
//!
//! Containers can write to most volumes. So nothing below one is reached by a path: see [`super::directory`].

pub mod disk;
pub mod driver;
mod ephemeral;
mod file_system;
pub(crate) mod freeze;
mod freeze_gate;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod hollow;
mod host;
mod huge_pages;
mod image;
mod kind;
mod local;
mod locks;
mod nfs;
pub mod payload;
pub(crate) mod persistent;
mod pod_files;
mod program;
mod read_file;
mod record;
mod secret_files;
pub mod space;
mod sub_path;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;

use super::Error;

pub use disk::DiskVolumes;
pub use driver::{MountPaths, Publication, PublishedVolume, VolumeDriver, VolumeUsage};
pub use ephemeral::EphemeralDriver;
pub use freeze::FREEZE_LIMIT;
pub use freeze_gate::{FreezeGate, NoFreeze};
pub use hollow::HollowVolumes;
pub use kind::VolumeKind;
pub use local::contents::{ConsistentCopy, CopySettings, LocalVolumes};
pub use local::detach_images;
pub use local::exchange::{Replacement, TrashRequest};
pub use local::held::{HeldCopies, HeldSession};
pub use local::snapshots::{LocalSnapshots, SnapshotManifest};
pub use local::trash::{TRASH_AREA, TrashLimits, TrashSlot, VolumeTrash};
pub use locks::NamedLocks;
pub use record::VolumeRecord;
pub use shoal_node::machine::DiskSpace;
pub use shoal_node::pod::BlockDevice;
pub use shoal_node::volume::{File as PayloadFile, Files as Payload, Growth, NodeVolume};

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

    /// The first `limit` bytes of the regular file `path` in the volume at `volume`; `None` if it does not exist.
    /// Symbolic links are followed only inside the volume.
    async fn read_file(&self, volume: &Path, path: &Path, limit: u64) -> Result<Option<Vec<u8>>, Error>;

    /// Replaces a secret of the node about the pod. It is in memory that outlives the node process, until [`Self::clean`].
    async fn write_secret(&self, pod_uid: &str, name: &str, bytes: Vec<u8>) -> Result<(), Error>;

    /// Reads a secret from [`Self::write_secret`].
    async fn read_secret(&self, pod_uid: &str, name: &str) -> Result<Option<Vec<u8>>, Error>;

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

    /// A driver that is part of the node.
    fn driver(&self, name: &str) -> Option<Arc<dyn VolumeDriver>>;
    /// Where a driver is to put a volume that a pod calls `name`.
    fn paths(&self, record: &VolumeRecord, pod_uid: &str, name: &str) -> MountPaths;
    /// Writes a record durably and makes the directories of its paths; removes one that has no users.
    async fn save(&self, record: &VolumeRecord) -> Result<(), Error>;
    /// All records.
    async fn records(&self) -> Result<Vec<VolumeRecord>, Error>;

    /// Gives what is published at `path` to `group`; unless `always`, only where its root does not have it. Once for a pod: not
    /// again under its running containers, when the node starts anew.
    async fn share(&self, at: &MountPaths, path: &Path, group: u32, always: bool) -> Result<(), Error>;
    /// Gives the pod a device file of its own, which any of its users may open, for the block device at `path`.
    async fn device(&self, pod_uid: &str, path: &Path) -> Result<(PathBuf, BlockDevice), Error>;

    /// The node's CSI drivers, where it can have any.
    fn csi(&self) -> Option<Arc<crate::csi::CsiPlugins>> {
        None
    }

    /// The data of the node's local volumes; `None` if they are only simulated.
    fn local(&self) -> Option<Arc<LocalVolumes>> {
        None
    }

    /// Separates the freezes of copies from other work on pods; `None` if no pod is ever frozen.
    fn freeze_gate(&self) -> Option<&FreezeGate> {
        None
    }

    /// The node's view of `/var/log`, if it has real logs.
    fn var_log(&self) -> Option<&crate::logs::var_log::VarLog> {
        None
    }

    /// The disk that volumes are on.
    async fn disk(&self) -> Result<DiskSpace, Error>;

    /// The disk of the runtime's directory, which can be a separate one.
    async fn image_disk(&self) -> Result<DiskSpace, Error> {
        self.disk().await
    }

    /// Pod uids that have something here.
    async fn present(&self) -> Result<Vec<String>, Error>;
}
