//! Volumes that only pretend: files in memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::{DiskSpace, PayloadFile, SubPath, VolumeKind, VolumeSpec, Volumes};
use crate::Error;

/// The [`Volumes`] of a pretended machine; shared by `Arc`, so that a node that restarts finds what it left.
#[derive(Default)]
pub struct HollowVolumes {
    pods: Mutex<BTreeMap<String, Pod>>,
    disk: Mutex<DiskSpace>,
}

#[derive(Default, Clone)]
struct Pod {
    volumes: BTreeMap<String, VolumeKind>,
    files: BTreeMap<String, PayloadFile>,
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

    async fn provision(&self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn delete(&self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn disk(&self) -> Result<DiskSpace, Error> {
        Ok(*self.disk.lock())
    }

    async fn present(&self) -> Result<Vec<String>, Error> {
        Ok(self.pods.lock().keys().cloned().collect())
    }
}
