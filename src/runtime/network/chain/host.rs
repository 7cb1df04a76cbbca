//! The state of plugins on the host: records in the data directory, markers in the run directory, and `/run/netns`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use shoal_model::Backoff;

use super::record::CniRecord;
use crate::netns::{self, NamespaceKind};

/// Plugins that delegate to a DaemonSet, such as Istio's, see only this directory of the host.
const NAMESPACES: &str = "/run/netns";
const DELETE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(5));
/// About 30 minutes in all.
const MAX_DELETE_RETRIES: u32 = 10;

#[derive(Clone)]
pub(super) struct CniHost {
    pub records: PathBuf,
    pub timeout: Duration,
    pins: PathBuf,
}

/// A pod's network namespace in [`NAMESPACES`], for as long as plugins run.
///
/// After a rollback, a permanent mount would keep a deleted pod's namespace alive, and its address on the LAN.
pub(super) struct NamespaceMount(pub PathBuf);

impl CniHost {
    pub fn new(data: &Path, run: &Path, timeout: Duration) -> Self {
        Self { records: data.join("cni"), timeout, pins: run.join("ns") }
    }

    /// An empty file that ties the record to the pod's current namespace. It disappears with the pod's pins.
    pub fn marker(&self, record: &CniRecord) -> PathBuf {
        self.pins.join(&record.pod_uid).join(format!("cni-{}", record.id))
    }

    /// Whether `ADD` has succeeded in the pod's current namespace. An I/O error must not cause a `DEL`.
    pub fn is_in_use(&self, record: &CniRecord) -> bool {
        record.link_index.is_some() && self.marker(record).try_exists().unwrap_or(true)
    }

    /// Whether the namespace in which the plugins ran still exists.
    pub fn has_namespace(&self, record: &CniRecord) -> bool {
        self.marker(record).exists() && netns::is_pinned(&self.pin(record))
    }

    pub fn mount(&self, record: &CniRecord) -> Result<NamespaceMount, String> {
        let target = NamespaceMount(namespace_path(record));
        unmount(&target.0);
        let bind = || -> io::Result<()> {
            fs::create_dir_all(NAMESPACES)?;
            File::create(&target.0)?;
            Ok(mount(Some(&self.pin(record)), &target.0, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
        };
        bind().map_err(|error| format!("failed to mount the pod's network namespace in {NAMESPACES}: {error}"))?;
        Ok(target)
    }

    /// Calls `DEL`, with the namespace if it still exists. [`Self::retire`] must follow.
    pub async fn delete(&self, record: &mut CniRecord) -> Result<(), String> {
        if record.link_index.take().is_some() {
            self.save_or_log(record).await;
        }
        if self.has_namespace(record) {
            let namespace = self.mount(record)?;
            return record.delete(&namespace.0, self.timeout).await;
        }
        // A crash during a call leaves the mount behind.
        unmount(&namespace_path(record));
        record.delete(Path::new(""), self.timeout).await
    }

    /// Separates the record from the pod, and removes it unless a `DEL` has failed.
    pub async fn retire(&self, record: &CniRecord) {
        let _ = fs::remove_file(self.marker(record));
        self.save_or_log(record).await;
    }

    /// Repeats the failed `DEL` calls of a retired record, and then removes it.
    pub async fn retry_delete(self, mut record: CniRecord) {
        let mut outcome = Ok(());
        for retry in 0..MAX_DELETE_RETRIES {
            tokio::time::sleep(DELETE_BACKOFF.delay(retry)).await;
            outcome = record.delete(Path::new(""), self.timeout).await;
            if outcome.is_ok() {
                break;
            }
        }
        if let Err(error) = outcome {
            tracing::warn!(uid = record.pod_uid, id = record.id, error, "giving up on a CNI DEL; resources may leak");
        }
        record.attachments.clear();
        self.save_or_log(&record).await;
    }

    /// A full disk must not prevent a `DEL`.
    async fn save_or_log(&self, record: &CniRecord) {
        if let Err(error) = record.save(&self.records).await {
            tracing::warn!(uid = record.pod_uid, "{error}");
        }
    }

    fn pin(&self, record: &CniRecord) -> PathBuf {
        netns::pin_path(&self.pins.join(&record.pod_uid), NamespaceKind::Net)
    }
}

impl Drop for NamespaceMount {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

/// `CNI_NETNS`.
pub(super) fn namespace_path(record: &CniRecord) -> PathBuf {
    Path::new(NAMESPACES).join(format!("shoal-{}", record.id))
}

fn unmount(path: &Path) {
    let _ = umount2(path, MntFlags::MNT_DETACH);
    let _ = fs::remove_file(path);
}
