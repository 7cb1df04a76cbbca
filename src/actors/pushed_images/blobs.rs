//! The blobs on one node's disk: `NAMESPACE_UID/HEX`. A file gets that name only when it is verified and synced.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{Instant, timeout};

use shoal_procedure::image_catalog::{BlobRef, ImageOwner};
use shoal_runtime::images::digest::{Digest, Digesting};
use shoal_world::task::spawn_blocking;

/// The entry of the data directory.
pub const DIRECTORY: &str = "pushed-images";
/// How long the collection spares a blob that no catalog names, because a push may be about to commit it.
pub const UPLOAD_GRACE: Duration = Duration::from_hours(1);
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// The time limit of one chunk.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// Stays free in addition to the eviction threshold, so that blobs neither evict pods nor stop the Raft log.
const MARGIN_BYTES: u64 = 64 << 20;
/// The directory of unfinished files.
const PARTIAL: &str = "partial";

static NEXT_PARTIAL: AtomicU64 = AtomicU64::new(0);

/// A node's blobs. Clones share their state. The functions that are not async block.
#[derive(Clone)]
pub struct BlobStore {
    root: PathBuf,
    min_free_percent: u64,
    opened: Instant,
    /// When each file was last written or claimed. The lock also orders a removal against those.
    last_used: Arc<Mutex<BTreeMap<PathBuf, Instant>>>,
}

/// A blob of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobFile {
    pub owner: ImageOwner,
    pub blob: BlobRef,
}

/// A blob that is being written.
struct PartialBlob {
    store: BlobStore,
    path: TemporaryPath,
    file: File,
    hash: Digesting<io::Sink>,
    written: u64,
    expected: BlobRef,
}

/// Removes the file when dropped.
struct TemporaryPath(PathBuf);

impl BlobStore {
    /// Opens the store in the data directory `data`, and removes the unfinished files of an earlier process.
    pub fn open(data: &Path, min_free_percent: u64) -> Self {
        let root = data.join(DIRECTORY);
        if let Err(error) = fs::remove_dir_all(root.join(PARTIAL))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "failed to remove unfinished blobs of pushed images");
        }
        Self { root, min_free_percent, opened: Instant::now(), last_used: Arc::default() }
    }

    /// The path of a blob, which need not exist.
    pub fn path(&self, owner: &ImageOwner, digest: &str) -> io::Result<PathBuf> {
        let digest = digest.parse::<Digest>().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        Ok(self.directory(owner)?.join(digest.hex()))
    }

    /// The blobs of all namespaces.
    pub fn list(&self) -> io::Result<Vec<BlobFile>> {
        let mut files = Vec::new();
        for name in entry_names(&self.root)? {
            let Some((namespace, uid)) = name.split_once('_') else { continue };
            let owner = ImageOwner { namespace: namespace.to_owned(), uid: uid.to_owned() };
            if self.directory(&owner).is_ok() {
                files.extend(self.list_of(&owner)?.into_iter().map(|blob| BlobFile { owner: owner.clone(), blob }));
            }
        }
        Ok(files)
    }

    /// The blobs of one namespace, least recently used first.
    pub fn list_of(&self, owner: &ImageOwner) -> io::Result<Vec<BlobRef>> {
        let mut blobs = BTreeMap::new();
        for name in entry_names(&self.directory(owner)?)? {
            let digest = format!("sha256:{name}");
            let Ok(path) = self.path(owner, &digest) else { continue };
            let Some(size) = file_size(&path)? else { continue };
            let used = self.last_used.lock().get(&path).copied();
            blobs.insert((used, name), BlobRef { digest, size });
        }
        Ok(blobs.into_values().collect())
    }

    /// Returns those of `blobs` that are absent. The others count as used now.
    pub async fn claim(&self, owner: &ImageOwner, blobs: &[BlobRef]) -> io::Result<Vec<BlobRef>> {
        let store = self.clone();
        let owner = owner.clone();
        let blobs = blobs.to_vec();
        let claim = move || -> io::Result<Vec<BlobRef>> {
            let mut missing = Vec::new();
            for blob in blobs {
                let path = store.path(&owner, &blob.digest)?;
                let mut last_used = store.last_used.lock();
                if file_size(&path)? == Some(blob.size) {
                    last_used.insert(path, Instant::now());
                } else {
                    missing.push(blob);
                }
            }
            Ok(missing)
        };
        spawn_blocking(claim).await?
    }

    /// Reads `blob` from `source` and stores it durably. A failed or cancelled write leaves nothing.
    pub async fn write(
        &self,
        owner: &ImageOwner,
        blob: &BlobRef,
        source: &mut (dyn AsyncRead + Send + Unpin),
    ) -> io::Result<()> {
        let target = self.path(owner, &blob.digest)?;
        let store = self.clone();
        let expected = blob.clone();
        // One chunk is hashed and written while the next arrives.
        let mut pending = spawn_blocking(move || PartialBlob::create(store, expected));
        for offset in (0..blob.size).step_by(CHUNK_BYTES) {
            let mut chunk = next_chunk(blob.size - offset);
            let read = timeout(STALL_TIMEOUT, source.read_exact(&mut chunk)).await;
            let partial = pending.await??;
            if let Err(error) = read.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
                let message = format!("the data ended before all {} bytes arrived: {error}", blob.size);
                return Err(io::Error::new(ErrorKind::UnexpectedEof, message));
            }
            pending = spawn_blocking(move || partial.append(&chunk));
        }
        let partial = pending.await??;
        spawn_blocking(move || partial.finish(target)).await?
    }

    /// Like [`Self::write`], from a file.
    pub fn adopt(&self, owner: &ImageOwner, blob: &BlobRef, from: &Path) -> io::Result<()> {
        let mut source = File::open(from)?;
        let mut partial = PartialBlob::create(self.clone(), blob.clone())?;
        while partial.written < blob.size {
            let mut chunk = next_chunk(blob.size - partial.written);
            io::Read::read_exact(&mut source, &mut chunk)?;
            partial = partial.append(&chunk)?;
        }
        partial.finish(self.path(owner, &blob.digest)?)
    }

    /// A directory on the same disk for backups and restores. The store does not create, list or clear it.
    pub fn staging(&self) -> PathBuf {
        self.root.join(".staging")
    }

    /// Opens a blob for streaming.
    pub async fn read(&self, owner: &ImageOwner, digest: &str) -> io::Result<tokio::fs::File> {
        let path = self.path(owner, digest)?;
        Ok(spawn_blocking(move || File::open(path)).await??.into())
    }

    /// Removes a blob unless it was used within `idle`. Opening the store counts as a use. Returns whether it is gone.
    pub fn remove_idle(&self, owner: &ImageOwner, digest: &str, idle: Duration) -> io::Result<bool> {
        let path = self.path(owner, digest)?;
        let mut last_used = self.last_used.lock();
        if last_used.get(&path).unwrap_or(&self.opened).elapsed() < idle {
            return Ok(false);
        }
        if file_size(&path)?.is_some() {
            fs::remove_file(&path)?;
        }
        last_used.remove(&path);
        // This fails unless that was the namespace's last blob.
        let _ = fs::remove_dir(self.directory(owner)?);
        Ok(true)
    }

    /// Reads a blob, and removes it if it is damaged. Returns whether it is present and intact.
    pub fn verify(&self, owner: &ImageOwner, digest: &str) -> io::Result<bool> {
        let file = match File::open(self.path(owner, digest)?) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let mut hash = Digesting::new(io::sink());
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, file), &mut hash)?;
        let is_intact = digest.parse::<Digest>() == Ok(hash.finish().1);
        if !is_intact {
            tracing::warn!(namespace = %owner.namespace, digest, "discarding a damaged blob of a pushed image");
            self.remove_idle(owner, digest, Duration::ZERO)?;
        }
        Ok(is_intact)
    }

    /// Runs [`Self::verify`] without blocking.
    pub(super) async fn discard_if_damaged(&self, owner: &ImageOwner, digest: &str) -> io::Result<()> {
        let store = self.clone();
        let owner = owner.clone();
        let digest = digest.to_owned();
        spawn_blocking(move || store.verify(&owner, &digest)).await?.map(drop)
    }

    /// Fails with [`ErrorKind::StorageFull`] unless `bytes` more leave the disk its reserve.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        let disk = statvfs(self.root.ancestors().find(|path| path.exists()).unwrap_or(&self.root))?;
        let reserve = disk.blocks().saturating_mul(disk.fragment_size()) / 100 * self.min_free_percent + MARGIN_BYTES;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if bytes <= free.saturating_sub(reserve) {
            return Ok(());
        }
        let [bytes, free, reserve] = [bytes, free, reserve].map(format_size);
        let message = format!("not enough disk space: {bytes} is needed, {free} is free, and {reserve} must stay free");
        Err(io::Error::new(ErrorKind::StorageFull, message))
    }

    fn directory(&self, owner: &ImageOwner) -> io::Result<PathBuf> {
        let ImageOwner { namespace, uid } = owner;
        if !namespace.bytes().chain(uid.bytes()).all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(io::Error::new(ErrorKind::InvalidData, "invalid name or UID of a namespace"));
        }
        Ok(self.root.join(format!("{namespace}_{uid}")))
    }
}

impl PartialBlob {
    fn create(store: BlobStore, expected: BlobRef) -> io::Result<Self> {
        let directory = store.root.join(PARTIAL);
        create_directory(&directory)?;
        let path = TemporaryPath(directory.join(NEXT_PARTIAL.fetch_add(1, Ordering::Relaxed).to_string()));
        let file = File::create(&path.0)?;
        Ok(Self { store, path, file, hash: Digesting::new(io::sink()), written: 0, expected })
    }

    fn append(mut self, chunk: &[u8]) -> io::Result<Self> {
        // Other writers use the disk too, so one check at the start is not enough.
        self.store.check_space(self.expected.size - self.written)?;
        self.hash.write_all(chunk)?;
        self.file.write_all(chunk)?;
        // This starts the writeback. One large sync at the end would delay the push, and the syncs of the Raft log.
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        let _ = posix_fadvise(&self.file, self.written as i64, chunk.len() as i64, advice);
        self.written += chunk.len() as u64;
        Ok(self)
    }

    fn finish(self, target: PathBuf) -> io::Result<()> {
        let found = self.hash.finish().1.to_string();
        if found != self.expected.digest {
            let message = format!("digest mismatch: expected {}, but the content is {found}", self.expected.digest);
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        self.file.sync_all()?;
        // A claim must not find the file before its name is durable.
        let mut last_used = self.store.last_used.lock();
        create_directory(target.parent().unwrap_or(&self.store.root))?;
        fs::rename(&self.path.0, &target)?;
        // The namespace's directory and the root may be new too.
        for directory in target.ancestors().skip(1).take(3) {
            File::open(directory)?.sync_all()?;
        }
        last_used.insert(target, Instant::now());
        Ok(())
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Formats a size for a message.
pub(super) fn format_size(bytes: u64) -> String {
    if bytes < (1 << 20) { format!("{bytes} B") } else { format!("{:.1} MiB", bytes as f64 / 1024.0 / 1024.0) }
}

fn next_chunk(remaining: u64) -> Vec<u8> {
    vec![0; remaining.min(CHUNK_BYTES as u64) as usize]
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn file_size(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        metadata => Ok(Some(metadata?.len())),
    }
}

fn entry_names(directory: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned())).collect(),
    }
}
