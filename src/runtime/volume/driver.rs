//! The interface of volume drivers, in the terms of CSI: a volume is staged once a node, and published once a pod.

use std::path::{Path, PathBuf};

use async_trait::async_trait;

use super::{Growth, NodeVolume, VolumeKind};
use crate::Error;

/// One pod's use of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Publication {
    /// Where it is.
    pub at: MountPaths,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod_name: String,
    /// Whether the pod or the volume asks for it read-only.
    pub read_only: bool,
    /// The pod's `fsGroup`.
    pub group: Option<u32>,
    /// What a volume that lives and ends with its pod is made of.
    pub content: Option<VolumeKind>,
}

/// Where a volume is for one pod: all that is known once the pod's object is gone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MountPaths {
    /// The pod's uid.
    pub pod_uid: String,
    /// The volume's name in the pod.
    pub name: String,
    /// The directory where it is staged. The caller makes and removes it.
    pub staging: PathBuf,
    /// Where it is published. The caller makes its parent; the driver makes and removes the directory or device itself.
    pub target: PathBuf,
}

/// What a driver answers once a pod can use a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublishedVolume {
    /// What containers mount: the target, unless the driver needs none.
    pub path: PathBuf,
    /// Whether the caller is to give the files to the pod's `fsGroup`.
    pub takes_group: bool,
    /// When it is to be published again.
    pub refresh_at: Option<shoal_model::Timestamp>,
}

/// How full a volume is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    /// Its size.
    pub capacity_bytes: u64,
    /// What is taken.
    pub used_bytes: u64,
    /// What can still be written.
    pub available_bytes: u64,
    /// Most files.
    pub inodes: u64,
    /// Files that there are.
    pub inodes_used: u64,
    /// Files that can still be made.
    pub inodes_free: u64,
}

/// One kind of volumes on one node.
///
/// Every call is idempotent, may be dropped at its deadline, and may follow one that a crash has cut short. The caller makes
/// one call a volume at a time, `usage` aside. After a `stage` or `publish` that has failed, their opposites are called too.
#[async_trait]
pub trait VolumeDriver: Send + Sync + 'static {
    /// Makes the volume, durably. Answers whether its size is enforced.
    async fn provision(&self, volume: &NodeVolume) -> Result<bool, Error> {
        Err(Error::Config(format!("nodes do not provision volumes of {}", volume.driver)))
    }

    /// Removes it with its data, unless it is in use. One that is not there is fine.
    async fn delete(&self, volume: &NodeVolume) -> Result<(), Error> {
        Err(Error::Config(format!("nodes do not delete volumes of {}", volume.driver)))
    }

    /// Whether a controller attaches it: then the node reports it in `volumesInUse` from before `stage` until after `unstage`.
    fn is_attachable(&self, _volume: &NodeVolume) -> bool {
        false
    }

    /// Makes it ready on the node, at `first.at.staging`, before the first `publish` for each pod.
    async fn stage(&self, _volume: &NodeVolume, _first: &Publication) -> Result<(), Error> {
        Ok(())
    }

    /// Makes a staged volume ready for one pod.
    async fn publish(&self, volume: &NodeVolume, publication: &Publication) -> Result<PublishedVolume, Error>;

    /// Takes it from a pod of which no container runs.
    async fn unpublish(&self, volume: &NodeVolume, at: &MountPaths) -> Result<(), Error>;

    /// Takes it from the node, where no pod has it any more.
    async fn unstage(&self, _volume: &NodeVolume, _staging: &Path) -> Result<(), Error> {
        Ok(())
    }

    /// Brings a published volume to `volume.size_bytes`.
    async fn grow(&self, _volume: &NodeVolume, _at: &MountPaths) -> Result<Growth, Error> {
        Ok(Growth::Done)
    }

    /// Measures a published volume; `None` where the driver cannot.
    async fn usage(&self, _volume: &NodeVolume, _at: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        Ok(None)
    }
}

impl MountPaths {
    /// As a record lists it.
    pub fn user(&self) -> (String, String) {
        (self.pod_uid.clone(), self.name.clone())
    }
}
