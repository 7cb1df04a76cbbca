//! Stores the files of a volume. It follows no symbolic link, even while a container changes the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use jiff::{SignedDuration, Timestamp};
use nix::unistd::{Whence, lseek};
use rustic_core::repofile::{BlobType, Node};
use rustic_core::{DataId, TreeId};

use crate::metadata::{ROOT_NAME, describe, encode_reserved};
use crate::packs::PackWriter;
use crate::trees::{TreeReader, TreeWriter};
use shoal_fault::fault;
use shoal_transfer::{OmittedFiles, OpenEntry, Stamp, WalkedEntry, reserved_ranges, walk};

/// The unit in which files are read, and the least work for a thread. It is a multiple of each chunk size.
const READ_BYTES: usize = 256 << 10;
/// More threads would take the CPUs from the pods. Each may hold a full pack.
const MAX_THREADS: usize = 4;
/// The recorded `ctime` of a file that the next backup must read. To an older release, a missing one equals any other.
const NO_CHANGE_TIME: Timestamp = Timestamp::UNIX_EPOCH;
/// A write through `mmap` changes a file's times only if the page was clean, and Linux writes dirty pages back after
/// about 30 s. A file that was modified this recently may therefore change unnoticed, and is read again next time.
const UNSETTLED: SignedDuration = SignedDuration::from_mins(2);

/// Receives the number of bytes that were just read or written. An error stops the work.
pub type ByteMeter = Arc<dyn Fn(u64) -> io::Result<()> + Send + Sync>;

/// The data that is saved.
#[derive(Clone)]
pub struct VolumeCapture {
    /// A directory or an image file.
    pub path: PathBuf,
    /// Whether `path` is a temporary copy. Its change times say nothing, so every file is read that was not
    /// stored ahead.
    pub is_copy: bool,
    /// A time no later than the first read of the volume.
    pub began: shoal_model::Timestamp,
    /// The limit for the bytes that are read but take no space: holes, and further names of a file.
    pub max_excess_bytes: u64,
    pub meter: ByteMeter,
}

/// The state of one backup of one volume.
pub(crate) struct VolumeSource {
    pub packs: PackWriter,
    /// The files that [`Self::store_ahead`] has stored.
    pub ahead: BTreeMap<Stamp, StoredFile>,
    previous: Option<TreeId>,
    chunk_bytes: usize,
    threads: usize,
}

#[derive(Clone)]
pub(crate) struct StoredFile {
    chunks: Vec<DataId>,
    reserved: Option<String>,
    allocated_bytes: u64,
}

#[derive(Default)]
pub(crate) struct VolumeSizes {
    pub size_bytes: u64,
    /// The space that a restore needs.
    pub disk_bytes: u64,
    excess_bytes: u64,
    linked: BTreeSet<u64>,
}

/// The trees of the directories on the current path.
struct OpenTrees {
    current: TreeWriter,
    /// Each directory, and the tree that it will be added to.
    outer: Vec<(Node, TreeWriter)>,
}

impl VolumeSource {
    pub(crate) fn new(packs: PackWriter, previous: Option<TreeId>, chunk_bytes: usize) -> Self {
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS);
        Self { packs, ahead: BTreeMap::new(), previous, chunk_bytes, threads }
    }

    /// Stores the files of a live volume that are not being written. Each is valid for as long as it keeps its stamp.
    pub(crate) fn store_ahead(&mut self, capture: &VolumeCapture) -> io::Result<()> {
        let mut ahead = BTreeMap::new();
        let mut sizes = VolumeSizes::default();
        self.visit_all(capture, &mut |found, previous| {
            let metadata = &found.entry.metadata;
            // A freeze itself writes to an image.
            if !metadata.is_file() || metadata.size() == 0 || found.depth == 0 {
                return Ok(());
            }
            sizes.count(found, metadata.blocks() * 512, capture)?;
            // A file that shrinks meanwhile cannot be read. The copy will have it.
            if let Some(stamp) = found.entry.reliable_stamp()?
                && let Ok(file) = self.store_file(found.entry, previous, &capture.meter)
            {
                ahead.insert(stamp, file);
            }
            self.packs.check()
        })?;
        self.ahead = ahead;
        Ok(())
    }

    /// Stores the volume, and returns the root tree of its snapshot.
    pub(crate) fn store(&self, capture: &VolumeCapture, omitted: &OmittedFiles) -> io::Result<(TreeId, VolumeSizes)> {
        let mut trees = OpenTrees { current: TreeWriter::new(), outer: Vec::new() };
        let mut sizes = VolumeSizes::default();
        self.visit_all(capture, &mut |found, previous| {
            trees.close_to(found.depth, &self.packs)?;
            let metadata = &found.entry.metadata;
            let mut node = describe(&found.location, name_of(found), metadata)?;
            if let Some(stamp) = omitted.get(found.path) {
                let file = self.ahead.get(stamp).ok_or_else(|| io::Error::other("its data was not stored"))?;
                sizes.count(found, file.allocated_bytes, capture)?;
                file.clone().record(&mut node, Some(*stamp));
                return trees.current.add(&node);
            }
            sizes.count(found, metadata.blocks() * 512, capture)?;
            if metadata.is_dir() {
                trees.outer.push((node, std::mem::replace(&mut trees.current, TreeWriter::new())));
                return Ok(());
            }
            if metadata.nlink() > 1 {
                // The inodes of a copy must not be confused with those of the omitted files' originals.
                (node.meta.device_id, node.meta.inode) = (u64::from(capture.is_copy), metadata.ino());
            }
            if metadata.is_file() {
                let is_settled = node.meta.mtime.is_some_and(|at| capture.began.jiff().duration_since(at) > UNSETTLED);
                let stamp = (is_settled && !capture.is_copy).then(|| found.entry.stamp());
                self.store_file(found.entry, stamp.and(previous), &capture.meter)?.record(&mut node, stamp);
            }
            trees.current.add(&node)
        })?;
        trees.close_to(0, &self.packs)?;
        Ok((trees.current.finish(&self.packs)?, sizes))
    }

    /// Visits each entry together with the previous backup's entry of the same path.
    fn visit_all(
        &self,
        capture: &VolumeCapture,
        visit: &mut dyn FnMut(&WalkedEntry<'_>, Option<Node>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut levels = vec![TreeReader::open(&self.packs, self.previous.filter(|_| !capture.is_copy))];
        walk(&capture.path, &mut |found| {
            (capture.meter)(0)?;
            levels.truncate(found.depth + 1);
            let previous = levels.last_mut().and_then(|level| level.as_mut()?.find(name_of(found)));
            if found.entry.metadata.is_dir() {
                levels.push(TreeReader::open(&self.packs, previous.as_ref().and_then(|node| node.subtree)));
            }
            visit(found, previous).map(|()| true)
        })
        .map(drop)
    }

    fn store_file(&self, entry: &OpenEntry, previous: Option<Node>, meter: &ByteMeter) -> io::Result<StoredFile> {
        let (size, allocated_bytes) = (entry.metadata.size(), entry.metadata.blocks() * 512);
        if let Some(Node { content: Some(chunks), meta, .. }) =
            previous.filter(|node| is_unchanged(node, entry.stamp()))
            && chunks.iter().all(|id| self.packs.has(BlobType::Data, id))
        {
            return Ok(StoredFile { chunks, reserved: meta.group, allocated_bytes });
        }
        let file = entry.open_after_lease()?;
        // On ext4 this waits for a write that has set the times and is still in progress.
        let _ = lseek(&file, 0, Whence::SeekData);
        let mut chunks = vec![DataId::default(); (size as usize).div_ceil(self.chunk_bytes)];
        let share = chunks.len().div_ceil(self.threads).max(READ_BYTES / self.chunk_bytes);
        let store = |(nth, ids): (usize, &mut [DataId])| {
            self.store_chunks(&file, (nth * share * self.chunk_bytes) as u64, size, ids, meter)
        };
        let mut parts = chunks.chunks_mut(share).enumerate();
        let first = parts.next();
        let data_bytes = thread::scope(|scope| -> io::Result<u64> {
            let mut threads = Vec::new();
            for part in parts {
                threads
                    .push(thread::Builder::new().name("backup-read".into()).spawn_scoped(scope, move || store(part))?);
            }
            let mut data_bytes = first.map_or(Ok(0), store)?;
            for thread in threads {
                data_bytes += thread.join().map_err(|_| io::Error::other("a thread panicked"))??;
            }
            Ok(data_bytes)
        })?;
        Ok(StoredFile { chunks, reserved: encode_reserved(&reserved_ranges(&file, data_bytes)?), allocated_bytes })
    }

    /// Fills `ids` with the chunks from `offset` on. Returns the size of their pages that are not zero.
    fn store_chunks(
        &self,
        file: &File,
        mut offset: u64,
        size: u64,
        ids: &mut [DataId],
        meter: &ByteMeter,
    ) -> io::Result<u64> {
        static ZEROS: [u8; 4096] = [0; 4096];
        let mut buffer = vec![0_u8; READ_BYTES.min(size as usize)];
        let mut data_bytes = 0;
        for batch in ids.chunks_mut(READ_BYTES / self.chunk_bytes) {
            buffer.truncate((batch.len() * self.chunk_bytes).min((size - offset) as usize));
            file.read_exact_at(&mut buffer, offset)?;
            offset += buffer.len() as u64;
            meter(buffer.len() as u64)?;
            data_bytes += buffer.chunks(ZEROS.len()).filter(|page| *page != ZEROS).count() * ZEROS.len();
            for (id, chunk) in batch.iter_mut().zip(buffer.chunks(self.chunk_bytes)) {
                *id = self.packs.add_chunk(chunk)?.into();
            }
        }
        Ok(data_bytes as u64)
    }
}

impl StoredFile {
    /// The next backup skips the file only if it still has `stamp`.
    fn record(self, node: &mut Node, stamp: Option<Stamp>) {
        node.content = Some(self.chunks);
        node.meta.group = self.reserved;
        node.meta.ctime = Some(stamp.and_then(|stamp| time_of(stamp.changed)).unwrap_or(NO_CHANGE_TIME));
        if let Some(stamp) = stamp {
            node.meta.inode = stamp.inode;
        }
    }
}

impl VolumeSizes {
    /// Without the limit, a container could occupy the node for days with one huge sparse file.
    fn count(&mut self, found: &WalkedEntry<'_>, mut allocated: u64, capture: &VolumeCapture) -> io::Result<()> {
        let metadata = &found.entry.metadata;
        let length = if metadata.is_file() { metadata.size() } else { 0 };
        if found.depth == 0 {
            // An image is restored without holes.
            allocated = metadata.size();
        } else if !metadata.is_dir() && metadata.nlink() > 1 && !self.linked.insert(metadata.ino()) {
            allocated = 0;
        }
        self.size_bytes = self.size_bytes.saturating_add(length);
        self.disk_bytes += allocated;
        self.excess_bytes = self.excess_bytes.saturating_add(length.saturating_sub(allocated));
        if self.excess_bytes > capture.max_excess_bytes {
            let limit = capture.max_excess_bytes >> 30;
            return Err(io::Error::other(format!("the volume has more than {limit} GiB of holes and hard links")));
        }
        Ok(())
    }
}

impl OpenTrees {
    /// Stores the directories that an entry at `depth` is not in.
    fn close_to(&mut self, depth: usize, packs: &PackWriter) -> io::Result<()> {
        for (mut directory, outer) in self.outer.drain(depth..).rev() {
            directory.subtree = Some(std::mem::replace(&mut self.current, outer).finish(packs)?);
            self.current.add(&directory)?;
        }
        Ok(())
    }
}

/// Renaming a directory changes no time of its files, so only the inode shows that a path has another file now.
#[fault("backup-ignores-inode", previous.meta.inode == stamp.inode => true)]
fn is_unchanged(previous: &Node, stamp: Stamp) -> bool {
    let is_same_file = previous.meta.inode == stamp.inode;
    is_same_file
        && previous.meta.size == stamp.size
        && previous.meta.mtime == time_of(stamp.modified)
        && previous.meta.ctime == time_of(stamp.changed)
        && previous.meta.ctime != Some(NO_CHANGE_TIME)
}

fn time_of((seconds, nanoseconds): (i64, i64)) -> Option<Timestamp> {
    Timestamp::new(seconds, nanoseconds as i32).ok()
}

fn name_of<'a>(found: &'a WalkedEntry<'_>) -> &'a OsStr {
    found.location.file_name().filter(|_| found.depth > 0).unwrap_or(OsStr::new(ROOT_NAME))
}
