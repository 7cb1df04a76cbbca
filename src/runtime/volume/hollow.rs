//! Volumes that only pretend: files in memory. `driver` stands for all drivers.

mod driver;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::{BlockDevice, MountPaths, VolumeDriver, VolumeRecord, record};
use super::{DiskSpace, PayloadFile, SubPath, VolumeKind, VolumeSpec, Volumes};
use crate::Error;
pub use driver::{ATTACHABLE, HollowVolume};
use shoal_node::volume::{HOST_PATH, NFS, PROVISIONER, STATIC_LOCAL};

/// The [`Volumes`] of a pretended machine; shared by `Arc`, so that a node that restarts finds what it left.
#[derive(Default)]
pub struct HollowVolumes {
    pods: Mutex<BTreeMap<String, Pod>>,
    disk: Mutex<DiskSpace>,
    driver: Arc<driver::HollowDriver>,
    records: Mutex<BTreeMap<String, VolumeRecord>>,
}

#[derive(Default, Clone)]
struct Pod {
    volumes: BTreeMap<String, VolumeKind>,
    files: BTreeMap<String, PayloadFile>,
    secrets: BTreeMap<String, Vec<u8>>,
}

impl HollowVolumes {
    /// A machine with no volumes.
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Sets how full the disk is. At first it has room for everything.
    pub fn set_disk(&self, disk: DiskSpace) {
        *self.disk.lock() = disk;
    }

    /// The volumes that drivers have made or staged here.
    pub fn persistent(&self) -> Vec<HollowVolume> {
        self.driver.volumes.lock().values().cloned().collect()
    }

    /// Loses all mounts of drivers; data and records stay.
    pub fn reboot(&self) {
        self.driver.volumes.lock().retain(|_, volume| {
            volume.staged = false;
            volume.published.clear();
            volume.provisioned
        });
    }

    /// Whether drivers' calls fail from now on.
    pub fn fail(&self, failing: bool) {
        self.driver.failing.store(failing, Ordering::Relaxed);
    }

    /// Whether those that begin from now on never end.
    pub fn hang(&self, hanging: bool) {
        self.driver.hanging.store(hanging, Ordering::Relaxed);
    }

    /// What a volume is now.
    pub fn volume(&self, pod_uid: &str, name: &str) -> Option<VolumeKind> {
        self.pods.lock().get(pod_uid)?.volumes.get(name).cloned()
    }
}

#[async_trait]
impl Volumes for HollowVolumes {
    async fn prepare(&self, pod_uid: &str, volume: &VolumeSpec) -> Result<PathBuf, Error> {
        let mut pods = self.pods.lock();
        pods.entry(pod_uid.to_owned()).or_default().volumes.insert(volume.name.clone(), volume.kind.clone());
        Ok(Path::new("/hollow").join(pod_uid).join("volumes").join(&volume.name))
    }

    async fn write(&self, pod_uid: &str, name: &str, file: &PayloadFile) -> Result<PathBuf, Error> {
        self.pods.lock().entry(pod_uid.to_owned()).or_default().files.insert(name.to_owned(), file.clone());
        Ok(Path::new("/hollow").join(pod_uid).join("files").join(name))
    }

    async fn read(&self, pod_uid: &str, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let pods = self.pods.lock();
        let bytes = pods.get(pod_uid).and_then(|pod| pod.files.get(name)).map(|file| file.bytes.as_slice());
        let bytes = bytes.unwrap_or_default();
        Ok(bytes.iter().skip(bytes.len().saturating_sub(limit)).copied().collect())
    }

    /// Simulated containers write no files.
    async fn read_file(&self, _: &Path, _: &Path, _: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }

    async fn write_secret(&self, pod_uid: &str, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        self.pods.lock().entry(pod_uid.to_owned()).or_default().secrets.insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn read_secret(&self, pod_uid: &str, name: &str) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.pods.lock().get(pod_uid).and_then(|pod| pod.secrets.get(name).cloned()))
    }

    async fn sub_path(&self, _: &str, part: &SubPath) -> Result<PathBuf, Error> {
        Ok(part.volume.join(&part.path))
    }

    async fn tear_down(&self, pod_uid: &str, volume: &str) -> Result<(), Error> {
        if let Some(pod) = self.pods.lock().get_mut(pod_uid) {
            pod.volumes.remove(volume);
        }
        Ok(())
    }

    async fn remove_file(&self, pod_uid: &str, name: &str) -> Result<(), Error> {
        if let Some(pod) = self.pods.lock().get_mut(pod_uid) {
            pod.files.remove(name);
        }
        Ok(())
    }

    async fn clean(&self, pod_uid: &str) -> Result<(), Error> {
        self.pods.lock().remove(pod_uid);
        Ok(())
    }

    async fn disk_usage(&self, _: &str) -> Result<BTreeMap<String, u64>, Error> {
        Ok(BTreeMap::new())
    }

    fn driver(&self, name: &str) -> Option<Arc<dyn VolumeDriver>> {
        [PROVISIONER, STATIC_LOCAL, HOST_PATH, NFS, ATTACHABLE].contains(&name).then(|| self.driver.clone() as _)
    }

    fn paths(&self, record: &VolumeRecord, pod_uid: &str, name: &str) -> MountPaths {
        record::paths(Path::new("/hollow/pods"), record, pod_uid, name)
    }

    async fn save(&self, record: &VolumeRecord) -> Result<(), Error> {
        let mut records = self.records.lock();
        records.insert(record.volume.unique_name(), record.clone());
        records.retain(|_, record| !record.users.is_empty());
        Ok(())
    }

    async fn records(&self) -> Result<Vec<VolumeRecord>, Error> {
        Ok(self.records.lock().values().cloned().collect())
    }

    async fn share(&self, _: &MountPaths, _: &Path, _: u32, _: bool) -> Result<(), Error> {
        Ok(())
    }

    async fn device(&self, _: &str, path: &Path) -> Result<(PathBuf, BlockDevice), Error> {
        Ok((path.to_owned(), BlockDevice::default()))
    }

    async fn disk(&self) -> Result<DiskSpace, Error> {
        Ok(*self.disk.lock())
    }

    async fn present(&self) -> Result<Vec<String>, Error> {
        Ok(self.pods.lock().keys().cloned().collect())
    }
}
