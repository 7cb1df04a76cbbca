//! Reads a volume and sends what has changed since the previous pass.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::errno::Errno;
use nix::libc::S_IFMT;
use nix::unistd::{Whence, lseek};
use xxhash_rust::xxh3::Xxh3;

use super::attributes::Attributes;
use super::entry::OpenEntry;
use super::frame::{CopyFrame, Edit, FrameSink};
use super::manifest::{CHUNK_BYTES, ChunkHashes, Sent, SentContent, TreeDigest};
use super::scan::FileScan;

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
        self.send_renames(entry, &names, &mut known)?;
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

    /// Renames the copies of files that have a new name in their directory, as PostgreSQL's recycled WAL segments do.
    /// The inode only selects the copy that a file is compared with, so a reused inode does no harm.
    fn send_renames(
        &mut self,
        directory: &OpenEntry,
        names: &[OsString],
        known: &mut BTreeMap<OsString, Sent>,
    ) -> io::Result<()> {
        let mut vanished = BTreeMap::new();
        for (name, sent) in known.iter().filter(|(name, _)| names.binary_search(name).is_err()) {
            if let SentContent::File { inode, .. } = sent.content {
                vanished.insert(inode, name.clone());
            }
        }
        let length = self.path.len();
        for name in names {
            if !vanished.is_empty()
                && !known.contains_key(name)
                && let Some(child) = directory.child(name)?
                && let Some(old_name) = vanished.remove(&child.metadata.ino())
                && let Some(sent) = known.remove(&old_name)
            {
                self.enter(&old_name);
                let old_path = Bytes::copy_from_slice(&self.path);
                self.path.truncate(length);
                self.enter(name);
                self.send(Edit::Rename(old_path))?;
                self.path.truncate(length);
                known.insert(name.clone(), sent);
            }
        }
        Ok(())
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
        let (known_size, chunks) = match old {
            Some(SentContent::File { size, chunks, .. }) => (Some(size), chunks),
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
        }
        let offsets = self.chunk_offsets(&file, size, &chunks)?;
        let mut scanned = BTreeMap::new();
        FileScan { file: &file, size, known: &chunks }.run(&offsets, |chunk| {
            self.check_cancelled()?;
            self.report.read_bytes += chunk.length as u64;
            if chunk.hashes != ChunkHashes::default() {
                scanned.insert(chunk.offset, chunk.hashes);
            }
            chunk.edits.into_iter().try_for_each(|edit| self.send(edit))
        })?;
        Ok(SentContent::File { size, inode: entry.metadata.ino(), chunks: scanned })
    }

    /// The chunks to read. A chunk that had data must be read even if it is a hole now.
    fn chunk_offsets(&self, file: &File, size: u64, known: &BTreeMap<u64, ChunkHashes>) -> io::Result<Vec<u64>> {
        let mut offsets = Vec::new();
        let mut offset = 0;
        while let Some(next) = next_chunk(file, known, offset)?.filter(|next| *next < size) {
            self.check_cancelled()?;
            offsets.push(next);
            offset = next + CHUNK_BYTES as u64;
        }
        Ok(offsets)
    }

    fn replace(&mut self, exists: bool, edit: Edit) -> io::Result<()> {
        if exists {
            self.send(Edit::Remove)?;
        }
        self.send(edit)
    }

    fn send(&mut self, edit: Edit) -> io::Result<()> {
        self.frames += 1;
        let frame = CopyFrame { path: Bytes::copy_from_slice(&self.path), edit };
        self.report.sent_bytes += frame.data_bytes() as u64;
        self.sink.send(frame)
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
