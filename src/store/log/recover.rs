//! What a start finds on disk: verify every segment, cut a torn tail, refuse damage and the loss of what was synced.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::frame::{self, BadHeader, HEADER_LEN, Header, UNIT_MAGIC};
use super::index::{Gap, Index};
use super::reserve::Reserve;
use super::synced::{SyncNote, SyncPoint};
use super::{Log, LogSize, SPARE, Segment, next_salt, segment_path};
use crate::{Error, NO_COPIES, disk_error};
use shoal_fault::fault;
use shoal_world::disk::{Disk, DiskFile};

/// How many segments after the last one are compared with the sync note.
const MAX_MISSING_SEGMENTS: usize = 4096;

/// A segment as found.
struct Found {
    path: PathBuf,
    header: Header,
    file: Box<dyn DiskFile>,
    bytes: Bytes,
    /// Offset up to which it was synced, as far as that was noted.
    synced: u64,
}

pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, size: LogSize, salt: u64) -> Result<Log, Error> {
    disk.create_dir_all(dir).map_err(|error| disk_error(&error))?;
    let found = segments(&*disk, dir)?;
    if found.is_empty() { create(&disk, dir, size, salt) } else { replay(disk, dir, size, found) }
}

fn create(disk: &Arc<dyn Disk>, dir: &Path, size: LogSize, salt: u64) -> Result<Log, Error> {
    let spare = dir.join(SPARE);
    let make = || -> io::Result<Log> {
        let mut log = Log {
            tail: disk.open(&spare, true)?,
            disk: disk.clone(),
            dir: dir.to_owned(),
            segment_bytes: size.segment_bytes,
            segments: Vec::new(),
            header: Header { sequence: 0, salt },
            offset: 0,
            zeroed: 0,
            index: Arc::default(),
            synced: SyncNote::open(&**disk, dir),
            spare: false,
            reserve: Reserve::new(disk.clone(), dir, size),
            poisoned: false,
        };
        log.start(Header { sequence: 1, salt }, size.of_segment(1))?;
        log.allocate_ahead();
        Ok(log)
    };
    make().map_err(|error| disk_error(&error))
}

fn replay(disk: Arc<dyn Disk>, dir: &Path, size: LogSize, found: Vec<(PathBuf, u64)>) -> Result<Log, Error> {
    let mut index = Index::default();
    let mut segments = Vec::with_capacity(found.len());
    let mut tail = None;
    let count = found.len();
    let noted = SyncPoint::read(&*disk, dir);
    // One at a time: a log may be larger than memory should be.
    for (at, (path, sequence)) in found.into_iter().enumerate() {
        let segment = load(&*disk, path, sequence, noted)?;
        // A larger last segment keeps its size: after a rollback on a full disk, the earlier release could not extend it.
        let min_bytes = if at + 1 == count { size.of_segment(sequence) } else { 0 };
        let mut entry = Segment { sequence, highest: None, bytes: min_bytes.max(segment.bytes.len() as u64) };
        let end = scan(&segment, at + 1 == count, &mut index, &mut entry)?;
        segments.push(entry);
        tail = Some((segment, end));
    }
    let Some((segment, Extent { last, end: offset })) = tail else { return Err(Error::Disk) };
    if let Some(noted) = noted.filter(|noted| is_later_segment(noted.segment, segment.header)) {
        return Err(damaged(&segment_path(dir, noted.segment.sequence), "a synced log segment is missing"));
    }
    if !index.joins_purge() {
        return Err(damaged(&segment_path(dir, 0), "entries before the first segment are missing"));
    }
    let mut log = Log {
        synced: SyncNote::open(&*disk, dir),
        reserve: Reserve::new(disk.clone(), dir, size),
        tail: segment.file,
        disk,
        dir: dir.to_owned(),
        segment_bytes: size.segment_bytes,
        segments,
        header: Header { sequence: segment.header.sequence, salt: segment.header.salt },
        offset,
        zeroed: 0,
        index: Arc::new(Mutex::new(index)),
        spare: false,
        poisoned: false,
    };
    log.settle(&segment.bytes, last).map_err(|error| disk_error(&error))?;
    log.note_sync();
    log.allocate_ahead();
    Ok(log)
}

/// Whether `noted` is a later segment of the log that ends with `last`. Each salt is derived from the previous one.
fn is_later_segment(noted: Header, last: Header) -> bool {
    let salts = std::iter::successors(Some(last.salt), |salt| Some(next_salt(*salt)));
    let mut later = (last.sequence..).zip(salts).skip(1).take(MAX_MISSING_SEGMENTS);
    later.any(|(sequence, salt)| Header { sequence, salt } == noted)
}

/// Where the valid units of a segment end.
struct Extent {
    /// Offset of the last valid one; behind the header where there is none.
    last: u64,
    /// Offset behind it.
    end: u64,
}

impl Log {
    /// Makes durable what was found, and clears what a torn write left behind it.
    ///
    /// The last unit may be the one whose sync failed before the process ended: the system still shows it but will not
    /// write it again by itself. So it is written once more; so is the header, in case it is the first.
    fn settle(&mut self, bytes: &Bytes, last: u64) -> io::Result<()> {
        let at = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = bytes.get(at(self.offset)..).unwrap_or_default();
        let len = self.offset + self.room();
        let full_length = bytes.len() as u64 >= len;
        if !full_length || rest.iter().any(|byte| *byte != 0) {
            self.tail.set_len(self.offset)?;
            self.tail.set_len(len)?;
        }
        self.tail.write_at(0, bytes.get(..HEADER_LEN).unwrap_or_default())?;
        self.tail.write_at(last, bytes.get(at(last)..at(self.offset)).unwrap_or_default())?;
        self.tail.sync()?;
        self.disk.sync_dir(&self.dir)
    }
}

/// Reads the units of one segment into the index; gives where they end.
#[fault("accept-torn-tail", before let rest => at = salvage(found, index, at))]
fn scan(found: &Found, last: bool, index: &mut Index, entry: &mut Segment) -> Result<Extent, Error> {
    let (mut at, mut begin) = (HEADER_LEN, HEADER_LEN);
    while let Some(unit) = frame::parse(&found.bytes.slice(at.min(found.bytes.len())..), found.header.salt, at as u64) {
        for (offset, record) in &unit.records {
            index
                .take(record, found.header.sequence, (at + offset) as u64)
                .map_err(|Gap| damaged(&found.path, "the entry indexes are not consecutive"))?;
            if record.kind == frame::RecordKind::Entry {
                entry.highest = entry.highest.max(Some(record.place.index));
            }
        }
        index.committed = index.committed.max(unit.committed);
        begin = at;
        at += unit.size;
    }
    let rest = found.bytes.get(at..).unwrap_or_default();
    let clean = rest.iter().all(|byte| *byte == 0);
    if !clean && (!last || unit_follows(found, at)) {
        return Err(damaged(&found.path, &format!("the checksum at byte {at} does not match")));
    }
    if (at as u64) < found.synced {
        let what = format!("the segment was synced up to byte {}, but its valid data ends at byte {at}", found.synced);
        return Err(damaged(&found.path, &what));
    }
    if !clean {
        // A write that a crash interrupted looks so; nobody was told that it was kept.
        let bytes = rest.iter().rposition(|byte| *byte != 0).map_or(0, |end| end + 1);
        tracing::warn!(path = %found.path.display(), at, bytes, "truncating an incomplete write at the end of the Raft log");
    }
    Ok(Extent { last: begin as u64, end: at as u64 })
}

/// The planted fault of taking a torn unit's records without a valid checksum.
#[cfg(feature = "mutants")]
fn salvage(found: &Found, index: &mut Index, at: usize) -> usize {
    let rest = found.bytes.slice(at.min(found.bytes.len())..);
    let Some(unit) = frame::parse_unchecked(&rest) else { return at };
    for (offset, record) in &unit.records {
        let _ = index.take(record, found.header.sequence, (at + offset) as u64);
    }
    at + unit.size
}

/// Whether a valid unit lies behind `at`: then what is at `at` was synced once, and is damage.
fn unit_follows(found: &Found, at: usize) -> bool {
    let mut from = at + 1;
    while let Some(rest) = found.bytes.get(from..) {
        let Some(step) = rest.windows(UNIT_MAGIC.len()).position(|window| window == UNIT_MAGIC) else { return false };
        from += step;
        if frame::parse(&found.bytes.slice(from..), found.header.salt, from as u64).is_some() {
            return true;
        }
        from += 1;
    }
    false
}

/// The segments' names and numbers, in order.
fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<(PathBuf, u64)>, Error> {
    let names = disk.list(dir).map_err(|error| disk_error(&error))?;
    let mut found: Vec<(PathBuf, u64)> = Vec::new();
    for path in names {
        if path.file_name().is_some_and(|name| name == SPARE) {
            continue;
        }
        let Some(sequence) = sequence_of(&path) else {
            return Err(damaged(&path, "the file is not a Raft log segment"));
        };
        if found.last().is_some_and(|(_, before)| before + 1 != sequence) {
            return Err(damaged(&segment_path(dir, sequence - 1), "the segment is missing"));
        }
        found.push((path, sequence));
    }
    Ok(found)
}

fn load(disk: &dyn Disk, path: PathBuf, sequence: u64, noted: Option<SyncPoint>) -> Result<Found, Error> {
    let read = || -> io::Result<(Box<dyn DiskFile>, Vec<u8>)> {
        let file = disk.open(&path, false)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        let n = file.read_at(0, &mut bytes)?;
        bytes.truncate(n);
        Ok((file, bytes))
    };
    let (file, bytes) = read().map_err(|error| disk_error(&error))?;
    match Header::decode(&bytes) {
        Ok(header) if header.sequence == sequence => {
            let synced = noted.map_or(0, |noted| noted.within(header));
            Ok(Found { path, header, file, bytes: bytes.into(), synced })
        }
        Ok(_) => Err(damaged(&path, "the segment's header does not match its file name")),
        Err(BadHeader::Blank | BadHeader::Foreign) => Err(damaged(&path, "the segment's header is invalid")),
        Err(BadHeader::Version(version)) => {
            Err(damaged(&path, &format!("format {version} was written by a newer version of shoal")))
        }
    }
}

fn sequence_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok()
}

fn damaged(path: &Path, what: &str) -> Error {
    Error::Damaged(format!("{}: {what}. Nothing was changed. {NO_COPIES}", path.display()))
}
