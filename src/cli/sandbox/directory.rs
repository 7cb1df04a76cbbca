//! The directory of a sandbox. The names of all its other resources derive from the directory's, so that a later
//! sandbox can remove them if the supervisor was killed.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::network;
use super::program::{ip, warn};
use crate::failure::Failure;
use shoal_runtime::{cgroup, mounts, volume};
use shoal_world::entropy::{Entropy as _, SystemEntropy};

const PREFIX: &str = "shoal-sandbox-";
/// An empty file, which replaces the host's configuration. It is created once the directory is locked.
const CONFIG: &str = "sandbox.toml";

/// A directory that this process has locked.
pub struct SandboxDirectory {
    path: PathBuf,
    id: u32,
    _lock: File,
}

impl SandboxDirectory {
    pub fn create(runs_containers: bool) -> Result<Self, Failure> {
        // `/tmp` is often in memory, and too small for images.
        let default = if runs_containers { "/var/tmp" } else { "/tmp" };
        let chosen = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
        let parent = chosen.map_or_else(|| PathBuf::from(default), PathBuf::from);
        Self::create_in(&parent).map_err(|error| {
            Failure::new(format!("failed to create a directory in {}: {error}; set TMPDIR", parent.display()))
        })
    }

    fn create_in(parent: &Path) -> std::io::Result<Self> {
        let mut random = [0; 4];
        SystemEntropy::new().fill(&mut random);
        let id = u32::from_be_bytes(random);
        let path = parent.canonicalize()?.join(format!("{PREFIX}{id:08x}"));
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path).and_then(|lock| {
            lock.lock()?;
            fs::write(path.join(CONFIG), "")?;
            Ok(lock)
        });
        let lock = lock.inspect_err(|_| drop(fs::remove_dir(&path)))?;
        Ok(Self { path, id, _lock: lock })
    }

    /// Locks `path` if it is a sandbox of this user that has no supervisor.
    fn open_abandoned(path: PathBuf) -> Option<Self> {
        let id = u32::from_str_radix(path.file_name()?.to_str()?.strip_prefix(PREFIX)?, 16).ok()?;
        let metadata = fs::symlink_metadata(&path).ok()?;
        if !metadata.is_dir() || metadata.uid() != nix::unistd::geteuid().as_raw() || !path.join(CONFIG).exists() {
            return None;
        }
        let lock = File::open(&path).ok()?;
        lock.try_lock().ok()?;
        path.exists().then_some(Self { path, id, _lock: lock })
    }

    /// Removes the abandoned sandboxes beside this one.
    pub async fn remove_abandoned(&self) {
        let Some(Ok(entries)) = self.path.parent().map(fs::read_dir) else { return };
        for directory in entries.flatten().filter_map(|entry| Self::open_abandoned(entry.path())) {
            if let Err(failure) = directory.remove().await {
                warn(failure.message());
            }
        }
    }

    /// Removes all resources, after the nodes have exited. On failure the directory stays, for another attempt.
    pub async fn remove(&self) -> Result<(), Failure> {
        let mut outcome = Ok(());
        if self.resolv_conf().exists() {
            for number in (1..=u8::MAX).filter(|number| self.data(*number).exists()) {
                outcome = outcome.and(self.release_node(number));
            }
            outcome = outcome.and(network::remove(&self.bridge()).await);
        }
        let outcome = outcome.and_then(|()| fs::remove_dir_all(&self.path).map_err(Failure::from));
        outcome.map_err(|failure| failure.context(&format!("failed to remove the sandbox {}", self.path.display())))
    }

    fn release_node(&self, number: u8) -> Result<(), Failure> {
        // The kernel deletes the link with the node's namespace, but asynchronously.
        let _ = ip(&format!("link delete {}", self.link(number)));
        cgroup::remove(&self.cgroup(number))?;
        mounts::detach_below(&self.data(number))?;
        Ok(volume::detach_images(&self.data(number))?)
    }

    pub fn config(&self) -> PathBuf {
        self.path.join(CONFIG)
    }

    /// Exists only if the sandbox runs containers.
    pub fn resolv_conf(&self) -> PathBuf {
        self.path.join("resolv.conf")
    }

    pub fn data(&self, number: u8) -> PathBuf {
        self.path.join(format!("n{number}"))
    }

    /// The host's bridge between the nodes.
    pub fn bridge(&self) -> String {
        format!("sb{:08x}", self.id)
    }

    /// The name of a node's veth on the host, and of its pod bridge in its own namespace.
    pub fn link(&self, number: u8) -> String {
        format!("{}n{number}", self.bridge())
    }

    /// The cgroup of a node's pods, which the node names after its pod bridge.
    pub fn cgroup(&self, number: u8) -> PathBuf {
        format!("shoal-{}", self.link(number)).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sandbox_removes_only_abandoned_sandboxes() {
        let parent = tempfile::tempdir().unwrap();
        let running = SandboxDirectory::create_in(parent.path()).unwrap();
        let abandoned = parent.path().join("shoal-sandbox-00000001");
        let foreign = parent.path().join("shoal-sandbox-00000002");
        fs::create_dir(&abandoned).unwrap();
        fs::write(abandoned.join(CONFIG), "").unwrap();
        fs::create_dir(&foreign).unwrap();
        running.remove_abandoned().await;
        assert_eq!([&running.path, &abandoned, &foreign].map(|path| path.exists()), [true, false, true]);
    }
}
