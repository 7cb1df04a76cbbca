//! A volume driver that only pretends, and refuses calls that come out of order.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::Error;
use crate::volume::{Growth, MountPaths, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeUsage};
use shoal_node::volume::PROVISIONER;

/// The driver of hollow nodes whose volumes are attached.
pub const ATTACHABLE: &str = "hollow.shoal.dev";

/// What a pretended machine has of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HollowVolume {
    /// As in `volumesInUse`.
    pub unique_name: String,
    /// What its driver calls it.
    pub handle: String,
    /// Whether its data is on this machine.
    pub provisioned: bool,
    /// Whether it is staged.
    pub staged: bool,
    /// Pods' uids with its name there, and whether they have it read-only.
    pub published: BTreeMap<(String, String), bool>,
    /// What it was made with, or grown to.
    pub size_bytes: u64,
}

#[derive(Default)]
pub(super) struct HollowDriver {
    pub volumes: Mutex<BTreeMap<String, HollowVolume>>,
    pub failing: AtomicBool,
    pub hanging: AtomicBool,
}

impl HollowDriver {
    /// Changes a volume where `may` holds for it.
    async fn change<T>(
        &self,
        volume: &NodeVolume,
        (may, refusal): (fn(&HollowVolume) -> bool, &str),
        change: impl FnOnce(&mut HollowVolume) -> T,
    ) -> Result<T, Error> {
        if self.hanging.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        if self.failing.load(Ordering::Relaxed) {
            return Err(Error::System("simulated driver failure".to_owned()));
        }
        let (mut all, unique_name) = (self.volumes.lock(), volume.unique_name());
        let new = HollowVolume {
            unique_name,
            handle: volume.handle.clone(),
            size_bytes: volume.size_bytes,
            ..HollowVolume::default()
        };
        let known = all.entry(new.unique_name.clone()).or_insert(new);
        let changed = may(known).then(|| change(known));
        all.retain(|_, one| one.provisioned || one.staged);
        changed.ok_or_else(|| Error::System(format!("volume {} {refusal}", volume.handle)))
    }
}

const ALWAYS: (fn(&HollowVolume) -> bool, &str) = (|_| true, "");
const STAGED: (fn(&HollowVolume) -> bool, &str) = (|one| one.staged, "is not staged");

#[async_trait]
impl VolumeDriver for HollowDriver {
    async fn provision(&self, volume: &NodeVolume) -> Result<bool, Error> {
        self.change(volume, ALWAYS, |one| one.provisioned = true).await.map(|()| true)
    }

    async fn delete(&self, volume: &NodeVolume) -> Result<(), Error> {
        self.change(volume, (|one| !one.staged, "is in use"), |one| one.provisioned = false).await
    }

    fn is_attachable(&self, volume: &NodeVolume) -> bool {
        volume.driver == ATTACHABLE
    }

    /// A local volume that the machine does not have is staged too: the process of a hollow node forgets its machine.
    async fn stage(&self, volume: &NodeVolume, _: &Publication) -> Result<(), Error> {
        self.change(volume, ALWAYS, |one| one.staged = true).await
    }

    async fn publish(&self, volume: &NodeVolume, publication: &Publication) -> Result<PublishedVolume, Error> {
        let Publication { at, read_only, .. } = publication;
        self.change(volume, STAGED, |one| one.published.insert(at.user(), *read_only)).await?;
        Ok(PublishedVolume { path: at.target.clone(), takes_group: volume.driver == PROVISIONER, refresh_at: None })
    }

    async fn unpublish(&self, volume: &NodeVolume, at: &MountPaths) -> Result<(), Error> {
        self.change(volume, ALWAYS, |one| one.published.remove(&at.user())).await.map(drop)
    }

    async fn unstage(&self, volume: &NodeVolume, _: &Path) -> Result<(), Error> {
        self.change(volume, (|one| one.published.is_empty(), "is published"), |one| one.staged = false).await
    }

    async fn grow(&self, volume: &NodeVolume, _: &MountPaths) -> Result<Growth, Error> {
        self.change(volume, STAGED, |one| one.size_bytes = volume.size_bytes).await.map(|()| Growth::Done)
    }

    async fn usage(&self, volume: &NodeVolume, _: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        let bytes = self.change(volume, STAGED, |one| one.size_bytes).await?;
        Ok(Some(VolumeUsage { capacity_bytes: bytes, available_bytes: bytes, ..VolumeUsage::default() }))
    }
}
