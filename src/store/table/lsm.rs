//! The table in fjall: one keyspace, large values in blob files.
//!
//! A batch is ingested as sorted files and never passes fjall's journal. The raft log is the journal already, and fjall's would
//! write every byte once more, refuse to open where a loss of power has torn a batch, and cut itself off where it is damaged.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fjall::compaction::Leveled;
use fjall::config::CompressionPolicy;
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, LsmError, PersistMode, Readable,
    Slice, Snapshot,
};
use parking_lot::{Mutex, RwLock};

use super::{MAX_KEY_BYTES, RowChange, Table, TableRows};
use crate::{Error, damaged, disk_error};
use shoal_world::disk::Disk;

const KEYSPACE: &str = "state";
/// The directory of a keyspace's blob files.
const BLOBS: &str = "blobs";
/// Bytes of fjall's own cache, which is for its indexes; values are cached above the table.
const CACHE_BYTES: u64 = 8 << 20;
/// Files that are kept open.
const OPEN_FILES: usize = 256;
/// Batches after which fjall merges them: only then the room of removed rows is given back.
const MERGED_AFTER: u8 = 2;
/// Files that may wait for that; with more the writer merges them itself.
const UNMERGED_MAX: usize = 64;
/// Room on the disk that a batch needs beyond its rows, in bytes.
const HEADROOM: u64 = 256 << 10;
/// The disk space of a row beside its value: a usual key, in the index and in a blob file, and their headers.
const ROW_OVERHEAD: u64 = 192;

/// See [`Table`].
pub struct FjallTable {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    views: AtomicU64,
}

struct Shared {
    path: PathBuf,
    /// `None` once it is closed.
    open: RwLock<Option<Open>>,
}

/// All that holds fjall's files. Views only name their snapshots, so that none of them keeps the table from being opened again.
struct Open {
    snapshots: Mutex<BTreeMap<u64, Snapshot>>,
    keyspace: Keyspace,
    database: Database,
}

struct FjallView {
    shared: Arc<Shared>,
    number: u64,
}

impl FjallTable {
    /// See [`super::open`].
    pub fn open(disk: Arc<dyn Disk>, path: &Path, create: bool) -> Result<Self, Error> {
        if create {
            disk.create_dir_all(path).map_err(|error| disk_error(&error))?;
        }
        let shared = Shared { path: path.to_owned(), open: RwLock::new(Some(Open::at(path, create)?)) };
        Ok(Self { shared: Arc::new(shared), disk, views: AtomicU64::new(0) })
    }

    /// Removes what a failed write has left behind, and starts merging again where that has failed.
    fn reopen(&self) -> Result<(), Error> {
        let mut open = self.shared.open.write();
        open.take().ok_or(Error::Unavailable)?;
        *open = Some(Open::at(&self.shared.path, false)?);
        Ok(())
    }
}

impl Table for FjallTable {
    fn write(&self, mut batch: Vec<RowChange>) -> Result<(), Error> {
        batch.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let is_repeated = |two: &[RowChange]| matches!(two, [one, other] if one.key == other.key);
        if batch.iter().any(|row| !(1..=MAX_KEY_BYTES).contains(&row.key.len())) || batch.windows(2).any(is_repeated) {
            return Err(Error::Invalid);
        }
        let bytes: u64 = batch.iter().map(|row| row.size() as u64).sum();
        if self.disk.free(&self.shared.path).is_some_and(|free| free < bytes + HEADROOM) {
            return Err(Error::DiskFull);
        }
        if self.shared.with(|open| Ok(open.database.persist(PersistMode::Buffer).is_err()))? {
            self.reopen()?;
        }
        self.shared.with(|open| open.ingest(&*self.disk, &batch)).or_else(|error| self.reopen().and(Err(error)))
    }

    fn view(&self) -> Box<dyn TableRows> {
        let number = self.views.fetch_add(1, Ordering::Relaxed);
        if let Some(open) = &*self.shared.open.read() {
            open.snapshots.lock().insert(number, open.database.snapshot());
        }
        Box::new(FjallView { shared: self.shared.clone(), number })
    }

    fn file_bytes(&self) -> u64 {
        allocated_bytes(&self.shared.path)
    }

    fn row_bytes(&self) -> Result<u64, Error> {
        self.shared.with(|open| open.keyspace.iter().map(|row| Ok(u64::from(row.size()?) + ROW_OVERHEAD)).sum())
    }

    fn close(&self) {
        self.shared.open.write().take();
    }
}

impl Drop for FjallTable {
    fn drop(&mut self) {
        self.close();
    }
}

impl TableRows for FjallTable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.shared.with(|open| open.get(&open.database.snapshot(), key))
    }

    fn keys(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>, Error> {
        self.shared.with(|open| open.keys(&open.database.snapshot(), after, limit))
    }
}

impl FjallView {
    fn with<T>(&self, read: impl FnOnce(&Open, &Snapshot) -> fjall::Result<T>) -> Result<T, Error> {
        let read = self.shared.with(|open| {
            let snapshot = open.snapshots.lock().get(&self.number).cloned();
            snapshot.map(|snapshot| read(open, &snapshot)).transpose()
        });
        read?.ok_or(Error::Unavailable)
    }
}

impl TableRows for FjallView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.with(|open, snapshot| open.get(snapshot, key))
    }

    fn keys(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>, Error> {
        self.with(|open, snapshot| open.keys(snapshot, after, limit))
    }
}

impl Drop for FjallView {
    fn drop(&mut self) {
        if let Some(open) = &*self.shared.open.read() {
            open.snapshots.lock().remove(&self.number);
        }
    }
}

impl Shared {
    fn with<T>(&self, work: impl FnOnce(&Open) -> fjall::Result<T>) -> Result<T, Error> {
        let open = self.open.read();
        let open = open.as_ref().ok_or(Error::Unavailable)?;
        guarded(&self.path, || work(open))
    }
}

impl Open {
    fn at(path: &Path, create: bool) -> Result<Self, Error> {
        // fjall makes a database where it finds none.
        if !create && !path.join("version").exists() {
            return Err(damaged(path, "the table is missing"));
        }
        guarded(path, || {
            let builder = Database::builder(path).worker_threads(1).cache_size(CACHE_BYTES);
            let database = builder.max_cached_files(Some(OPEN_FILES)).open()?;
            if !create && !database.keyspace_exists(KEYSPACE) {
                return Err(fjall::Error::Unrecoverable);
            }
            let keyspace = database.keyspace(KEYSPACE, options)?;
            Ok(Self { snapshots: Mutex::default(), keyspace, database })
        })
    }

    fn ingest(&self, disk: &dyn Disk, batch: &[RowChange]) -> fjall::Result<()> {
        if self.keyspace.l0_table_count() >= UNMERGED_MAX {
            self.keyspace.major_compact()?;
        }
        let mut ingestion = self.keyspace.start_ingestion()?;
        for RowChange { key, value } in batch {
            match value {
                Some((header, body)) => {
                    let body = Bytes::from(body.clone());
                    let value = Slice::from_reader(&mut header.chain(&body[..]), header.len() + body.len())?;
                    ingestion.write(&key[..], value)?;
                }
                None => ingestion.write_tombstone(&key[..])?,
            }
        }
        // fjall syncs the blob files but not their directory. Their names must be durable before a version refers to them.
        disk.sync_dir(&self.keyspace.path().join(BLOBS))?;
        ingestion.finish()
    }

    fn get(&self, snapshot: &Snapshot, key: &[u8]) -> fjall::Result<Option<Bytes>> {
        // A copy: a small value would hold its whole block.
        Ok(snapshot.get(&self.keyspace, key)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn keys(&self, snapshot: &Snapshot, after: &[u8], limit: usize) -> fjall::Result<Vec<Bytes>> {
        let from = if after.is_empty() { Bound::Unbounded } else { Bound::Excluded(after) };
        let rows = snapshot.range::<&[u8], _>(&self.keyspace, (from, Bound::Unbounded));
        rows.take(limit).map(|row| row.key().map(Bytes::from_owner)).collect()
    }
}

/// Nothing is compressed: that would cost commits more processor time than all the rest of writing them here.
fn options() -> KeyspaceCreateOptions {
    let blobs = KvSeparationOptions::default().compression(CompressionType::None);
    KeyspaceCreateOptions::default()
        .with_kv_separation(Some(blobs.staleness_threshold(0.5).age_cutoff(0.5)))
        .data_block_compression_policy(CompressionPolicy::disabled())
        .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(MERGED_AFTER)))
}

/// fjall's own figure omits the files that only its older versions refer to.
fn allocated_bytes(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { allocated_bytes(&entry.path()) } else { metadata.blocks() * 512 })
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().filter_map(size).sum()
}

/// fjall panics at some damage to the files that describe the others.
fn guarded<T>(path: &Path, work: impl FnOnce() -> fjall::Result<T>) -> Result<T, Error> {
    let is_damage = |error: &io::Error| {
        use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
        matches!(error.kind(), InvalidData | InvalidInput | NotFound | UnexpectedEof)
    };
    match catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(fjall::Error::Unrecoverable)) {
        Ok(done) => Ok(done),
        Err(fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error))) if !is_damage(&error) => {
            Err(disk_error(&error))
        }
        Err(fjall::Error::Poisoned) => Err(Error::Disk),
        Err(fjall::Error::Locked) => Err(Error::Locked(format!("{}: the table is already open", path.display()))),
        Err(error) => Err(damaged(path, &format!("the table is corrupt ({error})"))),
    }
}
