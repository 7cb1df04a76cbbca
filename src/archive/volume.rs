//! The restic repository of one volume. The volume's node saves and restores through it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ring::hmac;
use rustic_core::repofile::{MasterKey, SnapshotFile};
use rustic_core::{BackupOptions, ConfigOptions, Credentials, OpenStatus, ReadSource as _, Repository, TreeId};
use serde::{Deserialize, Serialize};

use crate::backend::ResticBackend;
use crate::error::Error;
use crate::extract::extract;
use crate::files::FileStore;
use crate::manifest::SavedContent;
use crate::metadata::ROOT_NAME;
use crate::source::{ByteMeter, VolumeCapture, VolumeSource};

/// The directory that holds the volumes' repositories.
pub(crate) const VOLUMES: &str = "volumes";
/// Snapshots with another host name were not written by Shoal, and are never deleted.
pub(crate) const HOST: &str = "shoal";
/// Volumes hold mostly databases and disk images, which change in place, so their chunks have a fixed size. With the
/// smallest size, a changed database page of 8 KiB costs twice its size. A change of the size stores all data again.
const CHUNK_SIZES: [u64; 3] = [16 << 10, 64 << 10, 256 << 10];
/// A backup needs about 200 bytes of memory for each chunk. Only the largest chunk size may exceed this count.
const MAX_CHUNKS: u64 = 512 << 10;

/// The master key of one volume's repository. It opens no other data.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct VolumeKey(Bytes);

/// The repository of one volume. All methods block.
pub struct VolumeRepository {
    pub(crate) backend: Arc<ResticBackend>,
    pub(crate) credentials: Credentials,
}

/// A snapshot whose data is stored, but which is not part of the repository before [`PendingSnapshot::commit`].
pub struct PendingSnapshot {
    backend: Arc<ResticBackend>,
    content: SavedContent,
}

impl VolumeKey {
    /// Derives the key from the cluster repository's key, which saves one run of scrypt for each volume.
    pub(crate) fn derive(cluster: &MasterKey, volume: &str) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA512, &cluster.encrypt);
        Self(Bytes::copy_from_slice(hmac::sign(&key, format!("shoal volume key 1 {volume}").as_bytes()).as_ref()))
    }

    fn master_key(&self) -> Option<MasterKey> {
        let mut key = MasterKey::new();
        key.encrypt = self.0.get(..32)?.to_vec();
        key.mac.k = self.0.get(32..48)?.to_vec();
        key.mac.r = self.0.get(48..64)?.to_vec();
        Some(key)
    }
}

impl VolumeRepository {
    /// The repository of the PersistentVolume `name`. Nothing is read yet.
    pub fn new(store: Arc<dyn FileStore>, name: &str, key: &VolumeKey) -> Result<Self, Error> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
            return Err(Error::Invalid(format!("{name:?} is not a valid volume name")));
        }
        let key = key.master_key().ok_or_else(|| Error::Invalid("the volume's key is malformed".into()))?;
        let backend = ResticBackend::new(store, format!("{VOLUMES}/{name}"));
        Ok(Self { backend, credentials: Credentials::Masterkey(key) })
    }

    /// Stores the chunks of `capture` that the repository lacks, for the backup `backup_id`.
    pub fn save(&self, backup_id: &str, capture: VolumeCapture) -> Result<PendingSnapshot, Error> {
        let mut repository = self.open()?;
        // The walk that stores the files reports any error.
        let sizes = VolumeSource::new(capture.clone()).entries().flatten().map(|entry| entry.node.meta.size);
        repository.apply_config(&chunk_options(sizes))?;
        let repository = repository.to_indexed_ids()?;
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = capture.is_copy;
        let source = VolumeSource::new(capture);
        let paths = [PathBuf::from(format!("/{ROOT_NAME}"))];
        let snapshot = repository.archive(&options, &source, new_snapshot(backup_id), &paths);
        if let Some(error) = source.0.error.lock().take() {
            return Err(error.into());
        }
        let snapshot = snapshot?;
        let summary = snapshot.summary.unwrap_or_default();
        // The root of the snapshot is one more directory.
        if summary.total_files_processed + summary.total_dirs_processed != source.0.entries.load(Ordering::Relaxed) + 1
        {
            return Err(Error::Damaged("some files of the volume were not stored".into()));
        }
        let content = SavedContent {
            tree: snapshot.tree.to_hex().to_string(),
            size_bytes: summary.total_bytes_processed,
            disk_bytes: source.0.disk_bytes.load(Ordering::Relaxed),
            added_bytes: summary.data_added_packed,
        };
        Ok(PendingSnapshot { backend: self.backend.clone(), content })
    }

    /// Writes a snapshot into the empty directory `destination`, or creates the image file `destination`. The caller
    /// syncs the result, and removes it after an error.
    pub fn restore(&self, content: &SavedContent, destination: &Path, meter: &ByteMeter) -> Result<(), Error> {
        extract(&self.open()?.to_indexed()?, tree_id(content)?, destination, meter)
    }

    pub(crate) fn open(&self) -> Result<Repository<OpenStatus>, Error> {
        if !self.backend.exists()? {
            return Err(Error::Damaged("the volume's directory in the repository is missing".into()));
        }
        Ok(self.backend.repository()?.open(&self.credentials)?)
    }
}

impl PendingSnapshot {
    /// Adds the snapshot to the repository.
    pub fn commit(self) -> Result<SavedContent, Error> {
        self.backend.commit_snapshot()?;
        Ok(self.content)
    }
}

/// The options for a volume whose files have these sizes.
pub(crate) fn chunk_options(file_sizes: impl Iterator<Item = u64>) -> ConfigOptions {
    let [small, medium, large] = CHUNK_SIZES;
    let (mut chunk_bytes, mut total) = (small, 0_u64);
    for size in file_sizes {
        total = total.saturating_add(size);
        if total > medium * MAX_CHUNKS {
            chunk_bytes = large;
            break;
        } else if total > small * MAX_CHUNKS {
            chunk_bytes = medium;
        }
    }
    let mut options = ConfigOptions::default();
    options.set_chunk_size = format!("{chunk_bytes} B").parse().ok();
    options
}

/// A snapshot that has the backup's ID as its tag.
pub(crate) fn new_snapshot(backup_id: &str) -> SnapshotFile {
    let program_version = concat!("shoal ", env!("CARGO_PKG_VERSION")).into();
    let mut snapshot = SnapshotFile { hostname: HOST.into(), program_version, ..SnapshotFile::default() };
    snapshot.tags.add(backup_id.to_owned());
    snapshot
}

pub(crate) fn tree_id(content: &SavedContent) -> Result<TreeId, Error> {
    content.tree.parse().map_err(|_| Error::Damaged("the manifest has an invalid tree ID".into()))
}
