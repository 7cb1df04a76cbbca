//! Reads a volume and sends what has changed since the previous pass.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::errno::Errno;
use nix::libc::S_IFMT;
use nix::unistd::{Whence, lseek};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::attributes::Attributes;
use super::entry::OpenEntry;
use super::frame::{CopyFrame, Edit, FrameSink};
use super::manifest::{BLOCK_BYTES, CHUNK_BYTES, ChunkHashes, Sent, SentContent, TreeDigest, hash_block};

/// A source holds about 600 bytes for each file.
const MAX_ENTRIES: u64 = 5_000_000;

/// The sending side of a copy. Use it with one target, which must apply every frame.
pub struct CopySource {
    root: PathBuf,
    sent: Option<Sent>,
    /// After a failed pass, the target's state is unknown.
    has_failed: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PassReport {
    pub entries: u64,
    /// The sum of the file sizes.
    pub total_bytes: u64,
    pub read_bytes: u64,
    pub sent_bytes: u64,
}

impl CopySource {
    pub fn open(root: &Path) -> io::Result<Self> {
        OpenEntry::root(root)?;
        Ok(Self { root: root.to_owned(), sent: None, has_failed: false })
    }

    /// Sends the changes. A cancelled pass fails with [`io::ErrorKind::TimedOut`], and no pass can follow a failed one.
    pub fn pass(&mut self, sink: &mut dyn FrameSink, is_cancelled: &dyn Fn() -> bool) -> io::Result<PassReport> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(io::Error::other("an earlier pass of this copy failed"));
        }
        let mut pass = Pass {
            sink,
            is_cancelled,
            path: Vec::new(),
            links: BTreeMap::new(),
            buffer: vec![0; CHUNK_BYTES],
            frames: 0,
            report: PassReport::default(),
        };
        let sent = pass.entry(&OpenEntry::root(&self.root)?, self.sent.take(), 0).map_err(|error| {
            let path = if pass.path.is_empty() { "the volume".into() } else { pass.path.escape_ascii().to_string() };
            io::Error::new(error.kind(), format!("failed to copy {path}: {error}"))
        })?;
        (self.sent, self.has_failed) = (Some(sent), false);
        Ok(pass.report)
    }

    /// The digest of what was sent. It matches no other digest if the sink made reflinks, because those are not read.
    pub fn digest(&self) -> TreeDigest {
        let mut hasher = Xxh3::new();
        self.sent.iter().for_each(|sent| sent.hash_into(&mut hasher));
        TreeDigest::of(&hasher)
    }
}

struct Pass<'a> {
    sink: &'a mut dyn FrameSink,
    is_cancelled: &'a dyn Fn() -> bool,
    /// The current entry, or the one that failed.
    path: Vec<u8>,
    /// The first name of each inode that has several.
    links: BTreeMap<u64, Bytes>,
    buffer: Vec<u8>,
    frames: u64,
    report: PassReport,
}

impl Pass<'_> {
    fn entry(&mut self, entry: &OpenEntry, old: Option<Sent>, depth: usize) -> io::Result<Sent> {
        self.check_cancelled()?;
        self.report.entries += 1;
        if self.report.entries > MAX_ENTRIES {
            return Err(io::Error::other(format!("the volume has more than {MAX_ENTRIES} files")));
        }
        let metadata = &entry.metadata;
        if let Some(first) = self.first_name(entry) {
            // The file behind the first name may have been replaced, so every pass sends this.
            self.send(Edit::HardLink(first.clone()))?;
            return Ok(Sent { content: SentContent::HardLink(first), attributes: None, stamp: None });
        }
        self.report.total_bytes += if metadata.is_file() { metadata.size() } else { 0 };
        let (content, known) = match old {
            Some(old) if old.stamp == Some(entry.stamp()) => return Ok(old),
            Some(old) => (Some(old.content), old.attributes),
            None => (None, None),
        };
        let stamp = if metadata.is_file() { entry.reliable_stamp()? } else { None };
        let (attributes, frames) = (Attributes::read(entry)?, self.frames);
        let content = if metadata.is_dir() {
            self.directory(entry, content, depth)?
        } else if metadata.is_file() {
            self.file(entry, content)?
        } else {
            self.other(entry, content)?
        };
        if self.frames != frames || known.as_ref() != Some(&attributes) {
            self.send(Edit::Attributes(attributes.clone()))?;
        }
        Ok(Sent { content, attributes: Some(attributes), stamp })
    }

    fn first_name(&mut self, entry: &OpenEntry) -> Option<Bytes> {
        if entry.metadata.is_dir() || entry.metadata.nlink() < 2 {
            return None;
        }
        let first = self.links.get(&entry.metadata.ino()).cloned();
        if first.is_none() {
            self.links.insert(entry.metadata.ino(), Bytes::copy_from_slice(&self.path));
        }
        first
    }

    fn directory(&mut self, entry: &OpenEntry, old: Option<SentContent>, depth: usize) -> io::Result<SentContent> {
        let mut known = match old {
            Some(SentContent::Directory(children)) => children,
            old => self.replace(old.is_some(), Edit::Directory).map(|()| BTreeMap::new())?,
        };
        let (names, length) = (entry.names()?, self.path.len());
        // Removals come first, to free the space.
        for (name, _) in known.extract_if(.., |name, _| names.binary_search(name).is_err()) {
            self.enter(&name);
            self.send(Edit::Remove)?;
            self.path.truncate(length);
        }
        let mut children = BTreeMap::new();
        for name in names {
            self.enter(&name);
            match (entry.descend(&name, depth)?, known.remove(&name)) {
                (Some(child), old) => drop(children.insert(name, self.entry(&child, old, depth + 1)?)),
                (None, Some(_)) => self.send(Edit::Remove)?,
                (None, None) => {}
            }
            self.path.truncate(length);
        }
        Ok(SentContent::Directory(children))
    }

    fn other(&mut self, entry: &OpenEntry, old: Option<SentContent>) -> io::Result<SentContent> {
        if entry.metadata.is_symlink() {
            let target = Bytes::from(entry.link_target()?);
            if !matches!(&old, Some(SentContent::Symlink(known)) if *known == target) {
                self.replace(old.is_some(), Edit::Symlink(target.clone()))?;
            }
            return Ok(SentContent::Symlink(target));
        }
        let (kind, device) = (entry.metadata.mode() & S_IFMT, entry.metadata.rdev());
        if !matches!(old, Some(SentContent::Special { kind: was, device: had }) if (was, had) == (kind, device)) {
            self.replace(old.is_some(), Edit::Special { kind, device })?;
        }
        Ok(SentContent::Special { kind, device })
    }

    fn file(&mut self, entry: &OpenEntry, old: Option<SentContent>) -> io::Result<SentContent> {
        let (file, size) = (entry.open(false)?, entry.metadata.size());
        let (known_size, mut chunks) = match old {
            Some(SentContent::File { size, chunks }) => (Some(size), chunks),
            old => {
                if old.is_some() {
                    self.send(Edit::Remove)?;
                }
                if self.sink.reflink(&self.path, &file)? {
                    self.frames += 1;
                    return Ok(SentContent::Reflinked);
                }
                (None, BTreeMap::new())
            }
        };
        if known_size != Some(size) {
            self.send(Edit::File { size })?;
            chunks.retain(|offset, _| *offset < size);
        }
        let mut offset = 0;
        // A chunk that had data must be read even if it is a hole now.
        while let Some(next) = next_chunk(&file, &chunks, offset)?.filter(|next| *next < size) {
            self.check_cancelled()?;
            let known = chunks.remove(&next).unwrap_or_default();
            let hashes = self.chunk(&file, next, (size - next).min(CHUNK_BYTES as u64) as usize, &known)?;
            if hashes != ChunkHashes::default() {
                chunks.insert(next, hashes);
            }
            offset = next + CHUNK_BYTES as u64;
        }
        Ok(SentContent::File { size, chunks })
    }

    /// Sends each run of changed blocks in the `length` bytes at `offset`.
    fn chunk(&mut self, file: &File, offset: u64, length: usize, known: &ChunkHashes) -> io::Result<ChunkHashes> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let (padded, _) = buffer.split_at_mut(length.next_multiple_of(BLOCK_BYTES));
        read_padded(file, offset, length, padded)?;
        self.report.read_bytes += length as u64;
        let mut hashes = ChunkHashes::default();
        hashes.iter_mut().zip(padded.chunks(BLOCK_BYTES)).for_each(|(hash, block)| *hash = hash_block(block));
        let changed: Vec<bool> = hashes.iter().zip(known).map(|(now, before)| now != before).collect();
        let (mut rest, mut at) = (padded.split_at(length).0, offset);
        for run in changed.chunk_by(|one, next| one == next) {
            let (bytes, later) = rest.split_at((run.len() * BLOCK_BYTES).min(rest.len()));
            if run.contains(&true) && !bytes.is_empty() {
                self.report.sent_bytes += bytes.len() as u64;
                self.send(Edit::Data { offset: at, bytes: Bytes::copy_from_slice(bytes), checksum: xxh3_64(bytes) })?;
            }
            (rest, at) = (later, at + bytes.len() as u64);
        }
        self.buffer = buffer;
        Ok(hashes)
    }

    fn replace(&mut self, exists: bool, edit: Edit) -> io::Result<()> {
        if exists {
            self.send(Edit::Remove)?;
        }
        self.send(edit)
    }

    fn send(&mut self, edit: Edit) -> io::Result<()> {
        self.frames += 1;
        self.sink.send(CopyFrame { path: Bytes::copy_from_slice(&self.path), edit })
    }

    fn enter(&mut self, name: &OsString) {
        if !self.path.is_empty() {
            self.path.push(b'/');
        }
        self.path.extend_from_slice(name.as_bytes());
    }

    fn check_cancelled(&self) -> io::Result<()> {
        if (self.is_cancelled)() {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the copy was cancelled"))
        } else {
            Ok(())
        }
    }
}

/// The first chunk from `offset` on that has data in the file or in the target.
fn next_chunk(file: &File, chunks: &BTreeMap<u64, ChunkHashes>, offset: u64) -> io::Result<Option<u64>> {
    let known = chunks.range(offset..).next().map(|(known, _)| *known);
    // On ext4 the seek at offset 0 also waits for a write that is in progress.
    if known == Some(offset) && offset > 0 {
        return Ok(known);
    }
    let data = match lseek(file, offset as i64, Whence::SeekData) {
        Ok(data) => Some(data as u64 - data as u64 % CHUNK_BYTES as u64),
        Err(Errno::ENXIO) => None,
        Err(Errno::EINVAL) => Some(offset),
        Err(errno) => return Err(errno.into()),
    };
    Ok(data.into_iter().chain(known).min())
}

/// Fills the rest of `buffer` with zeros, also if the file has shrunk.
fn read_padded(file: &File, offset: u64, length: usize, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..length).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.split_at_mut(filled).1.fill(0);
    Ok(())
}
