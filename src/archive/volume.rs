//! The restic repository of one volume. The volume's node saves and restores through it.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ring::hmac;
use rustic_core::repofile::{MasterKey, SnapshotFile};
use rustic_core::{Credentials, OpenStatus, Repository, TreeId};
use serde::{Deserialize, Serialize};

use crate::backend::ResticBackend;
use crate::error::{Error, failed};
use crate::extract::extract;
use crate::files::FileStore;
use crate::manifest::SavedContent;
use crate::metadata::ROOT_NAME;
use crate::packs::PackWriter;
use crate::source::{ByteMeter, VolumeCapture, VolumeSource};
use shoal_transfer::{OmittedFiles, Stamp, walk};

/// The directory that holds the volumes' repositories.
pub(crate) const VOLUMES: &str = "volumes";
/// Snapshots with another host name were not written by Shoal, and are never deleted.
pub(crate) const HOST: &str = "shoal";
/// Volumes hold mostly databases and disk images, which change in place, so their chunks have a fixed size. With the
/// smallest size, a changed database page of 8 KiB costs twice its size. A change of the size stores all data again.
const CHUNK_SIZES: [u64; 3] = [16 << 10, 64 << 10, 256 << 10];
/// Backups and restores hold the ID of each chunk in memory. Only the largest chunk size may exceed this count.
const MAX_CHUNKS: u64 = 512 << 10;

/// The master key of one volume's repository. It opens no other data.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct VolumeKey(Bytes);

/// The repository of one volume. All methods block.
pub struct VolumeRepository {
    pub(crate) backend: Arc<ResticBackend>,
    pub(crate) credentials: Credentials,
    pub(crate) key: [u8; 64],
}

/// A backup of one volume that has no snapshot yet. All methods block.
pub struct StartedSave(VolumeSource);

/// A snapshot whose data is stored, but which is not part of the repository before [`PendingSnapshot::commit`].
pub struct PendingSnapshot {
    backend: Arc<ResticBackend>,
    content: SavedContent,
}

impl VolumeKey {
    /// Derives the key from the cluster repository's key, which saves one run of scrypt for each volume.
    pub(crate) fn derive(cluster: &MasterKey, volume: &str) -> Self {
        Self::sign(&cluster.encrypt, &format!("shoal volume key 1 {volume}"))
    }

    pub(crate) fn sign(secret: &[u8], purpose: &str) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA512, secret);
        Self(Bytes::copy_from_slice(hmac::sign(&key, purpose.as_bytes()).as_ref()))
    }

    pub(crate) fn master_key(&self) -> Result<MasterKey, Error> {
        let bytes = self.bytes()?;
        let mut key = MasterKey::new();
        key.encrypt = bytes[..32].to_vec();
        key.mac.k = bytes[32..48].to_vec();
        key.mac.r = bytes[48..].to_vec();
        Ok(key)
    }

    fn bytes(&self) -> Result<[u8; 64], Error> {
        self.0.first_chunk().copied().ok_or_else(|| Error::Invalid("the volume's key is malformed".into()))
    }
}

impl VolumeRepository {
    /// The repository of the PersistentVolume `name`. Nothing is read yet.
    pub fn new(store: Arc<dyn FileStore>, name: &str, key: &VolumeKey) -> Result<Self, Error> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
            return Err(Error::Invalid(format!("{name:?} is not a valid volume name")));
        }
        let backend = ResticBackend::new(store, format!("{VOLUMES}/{name}"));
        Ok(Self { backend, credentials: Credentials::Masterkey(key.master_key()?), key: key.bytes()? })
    }

    /// Stores the chunks of `capture` that the repository lacks, for the backup `backup_id`.
    pub fn save(&self, backup_id: &str, capture: VolumeCapture) -> Result<PendingSnapshot, Error> {
        self.start(&capture)?.finish(backup_id, &capture, &OmittedFiles::new())
    }

    /// Stores those files of a volume in use that are not being written, so that a consistent copy can omit them.
    pub fn save_ahead(&self, live: &VolumeCapture) -> Result<StartedSave, Error> {
        let mut started = self.start(live)?;
        started.0.store_ahead(live).map_err(|error| failed("save the files", &error))?;
        Ok(started)
    }

    fn start(&self, capture: &VolumeCapture) -> Result<StartedSave, Error> {
        // If a snapshot cannot be read, all files are read instead.
        let snapshots = self.open()?.get_all_snapshots().unwrap_or_default();
        let previous = snapshots.iter().filter(|one| one.hostname == HOST).max_by_key(|one| one.time.timestamp());
        let mut total_bytes = 0_u64;
        let measured = walk(&capture.path, &mut |found| {
            let metadata = &found.entry.metadata;
            total_bytes = total_bytes.saturating_add(if metadata.is_file() { metadata.len() } else { 0 });
            (capture.meter)(0).map(|()| true)
        });
        measured.map_err(|error| failed("list the files", &error))?;
        let packs = PackWriter::open(self.backend.clone(), &self.key)?;
        Ok(StartedSave(VolumeSource::new(packs, previous.map(|one| one.tree), chunk_bytes(total_bytes) as usize)))
    }

    /// Writes a snapshot into the directory or to the image file `destination`, which may hold only an interrupted
    /// restore of the same snapshot. The caller syncs the result.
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

impl StartedSave {
    /// The stamps of the files that are stored.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.0.ahead.keys().copied()
    }

    /// Stores `capture`, whose `omitted` files have the data that was stored ahead.
    pub fn finish(
        self,
        backup_id: &str,
        capture: &VolumeCapture,
        omitted: &OmittedFiles,
    ) -> Result<PendingSnapshot, Error> {
        let (tree, sizes) = self.0.store(capture, omitted).map_err(|error| failed("save the files", &error))?;
        let mut snapshot = SnapshotFile { tree, ..new_snapshot(backup_id) };
        snapshot.paths.add(format!("/{ROOT_NAME}"));
        let backend = self.0.packs.backend.clone();
        let content = SavedContent {
            tree: tree.to_hex().to_string(),
            size_bytes: sizes.size_bytes,
            disk_bytes: sizes.disk_bytes,
            added_bytes: self.0.packs.finish(&serde_json::to_vec(&snapshot).map_err(std::io::Error::from)?)?,
            data: None,
        };
        Ok(PendingSnapshot { backend, content })
    }
}

impl PendingSnapshot {
    /// Adds the snapshot to the repository.
    pub fn commit(self) -> Result<SavedContent, Error> {
        self.backend.commit_snapshot()?;
        Ok(self.content)
    }
}

/// The chunk size for a volume whose files have this size together.
pub(crate) fn chunk_bytes(total_bytes: u64) -> u64 {
    let [.., largest] = CHUNK_SIZES;
    CHUNK_SIZES.into_iter().find(|size| total_bytes <= size * MAX_CHUNKS).unwrap_or(largest)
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
