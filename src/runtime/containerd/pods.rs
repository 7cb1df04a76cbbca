//! Which pods are here, a file each, and directories for what does not last.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::Rng as _;

use crate::container::name_of_pod;
use crate::logs::pump;
use crate::{ContainerId, Error, PodRuntimeSpec};
use crate::{directory, temporary::Temporary};
use shoal_world::entropy::Entropy;
use shoal_world::task::spawn_blocking;

/// Extension of a pod's file while it is written.
const DRAFT: &str = "new";

/// The pods.
pub(super) struct Pods {
    directory: PathBuf,
    /// Keeps the writes of deadlines in order, and lets a hung disk block only one thread.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Pods {
    /// Opens the directory below `root`, and removes what a crash has left.
    pub(super) fn open(root: &Path) -> Result<Self, Error> {
        let directory = root.join("containerd/pods");
        let scratch = root.join("containerd/scratch");
        directory::remove(&scratch).map_err(|error| system("clean up", &error))?;
        make(&directory).and_then(|()| make(&scratch)).map_err(|error| system("create directories", &error))?;
        Ok(Self { directory, writing: Arc::default() })
    }

    pub(super) fn put(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        let path = self.path(&spec.pod_uid)?;
        let write = || -> io::Result<()> {
            let temporary = path.with_extension(DRAFT);
            fs::write(&temporary, serde_json::to_vec(spec)?)?;
            fs::rename(temporary, &path)
        };
        write().map_err(|error| system("write a pod's file", &error))
    }

    pub(super) fn get(&self, uid: &str) -> Result<Option<PodRuntimeSpec>, Error> {
        match fs::read(self.path(uid)?) {
            // The file is not synced, so a power loss can truncate it. The node then creates the sandbox again.
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(system("read a pod's file", &error)),
        }
    }

    /// Writes down when the pod's containers are killed; the programs that write their logs do it.
    pub(super) async fn hold(&self, uid: &str, until: Option<Duration>) -> Result<(), Error> {
        let path = self.held(uid)?;
        let turn = Arc::clone(&self.writing).lock_owned().await;
        let write = move || {
            let _turn = turn;
            match until {
                Some(until) => fs::write(&path, pump::written(until)),
                None => unlink(&path),
            }
        };
        let written = spawn_blocking(write).await.map_err(|error| Error::System(error.to_string()))?;
        written.map_err(|error| system("record a pod's deadline", &error))
    }

    /// Where that is written.
    pub(super) fn held(&self, uid: &str) -> Result<PathBuf, Error> {
        Ok(self.directory.join(format!("{}.until", name_of_pod(uid)?)))
    }

    /// The directory that holds those of the pod's containers, and the files of its handler.
    pub(super) fn directory_of(&self, uid: &str) -> Result<PathBuf, Error> {
        Ok(self.directory.join(name_of_pod(uid)?))
    }

    /// The directory of a container's pipes and of its log pump's socket.
    pub(super) fn streams(&self, id: &ContainerId) -> Result<PathBuf, Error> {
        Ok(self.directory.join(name_of_pod(&id.pod_uid)?).join(format!("{}.{}", id.container, id.attempt)))
    }

    /// The directory of the volumes that a container's image declares. It is removed with the container's streams.
    pub(super) fn image_volumes(&self, id: &ContainerId) -> Result<PathBuf, Error> {
        Ok(self.streams(id)?.join("volumes"))
    }

    /// The disk usage of those volumes.
    pub(super) async fn image_volume_bytes(&self, id: &ContainerId) -> Result<u64, Error> {
        let path = self.image_volumes(id)?;
        if !path.exists() {
            return Ok(0);
        }
        directory::disk_usage(path).await.map_err(|error| system("measure the disk usage of image volumes", &error))
    }

    pub(super) fn remove(&self, uid: &str) -> Result<(), Error> {
        directory::remove(&self.directory.join(name_of_pod(uid)?))
            .map_err(|error| system("remove a pod's streams", &error))?;
        unlink(&self.held(uid)?).map_err(|error| system("remove a pod's deadline", &error))?;
        let path = self.path(uid)?;
        unlink(&path.with_extension(DRAFT))
            .and_then(|()| unlink(&path))
            .map_err(|error| system("remove a pod's file", &error))
    }

    pub(super) fn all(&self) -> Result<Vec<String>, Error> {
        let entries = fs::read_dir(&self.directory).map_err(|error| system("list pods", &error))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut uids: Vec<_> = names.filter_map(|name| name.strip_suffix(".json").map(str::to_owned)).collect();
        uids.sort();
        Ok(uids)
    }

    fn path(&self, uid: &str) -> Result<PathBuf, Error> {
        Ok(self.directory.join(format!("{}.json", name_of_pod(uid)?)))
    }
}

/// A fresh directory for a download, an archive or pipes.
pub(super) fn scratch(root: &Path, entropy: &dyn Entropy) -> Result<Temporary, Error> {
    let path = root.join(format!("containerd/scratch/{:016x}", entropy.fork().next_u64()));
    Temporary::make(path).map_err(|error| system("create a directory", &error))
}

/// A file that is not there is fine.
fn unlink(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn make(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

pub(super) fn system(what: &str, error: &io::Error) -> Error {
    Error::System(format!("cannot {what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_record_is_a_lost_sandbox_that_can_be_removed() {
        let root = tempfile::tempdir().unwrap();
        let pods = Pods::open(root.path()).unwrap();
        fs::write(pods.path("a").unwrap(), "{").unwrap();
        assert!(pods.get("a").unwrap().is_none());
        assert_eq!(pods.all().unwrap(), ["a"]);
        pods.remove("a").unwrap();
        assert!(pods.all().unwrap().is_empty());
    }
}
