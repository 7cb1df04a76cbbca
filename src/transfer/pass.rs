//! Reads a volume and sends what has changed since the previous pass.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use bytes::Bytes;
use nix::errno::Errno;
use nix::libc::S_IFMT;
use nix::unistd::{Whence, lseek};

use super::attributes::Attributes;
use super::entry::{OpenEntry, Stamp};
use super::frame::{CopyFrame, Edit, FrameSink};
use super::manifest::{BLOCK_BYTES, CHUNK_BYTES, ChunkHashes, Sent, SentContent};
use super::reserved::reserved_ranges;
use super::scan::FileScan;
use super::walk::{display_path, push_name};

/// A source holds about 600 bytes for each file.
const MAX_ENTRIES: u64 = 5_000_000;
/// Each holds a file descriptor.
const MAX_LEASED_FILES: usize = 512;

/// The settings and the state that the passes of one copy share.
#[derive(Default)]
pub struct PassContext {
    pub is_legacy: bool,
    pub is_frozen: bool,
    pub trusts_stamps: bool,
    pub omitted: Arc<BTreeSet<Stamp>>,
    /// The files that had a write lease. No process can take another while they are open.
    leased: Vec<File>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PassReport {
    pub entries: u64,
    /// The sum of the file sizes.
    pub total_bytes: u64,
    pub read_bytes: u64,
    pub sent_bytes: u64,
    /// Whether anything may have changed since the previous pass. If not, the copy is consistent.
    pub has_changes: bool,
    /// Whether an entry was written so recently that the next pass must take it as changed.
    pub has_recent_writes: bool,
}

/// Sends the differences between `root` and `old`.
pub fn run(
    root: OpenEntry,
    old: Option<Sent>,
    context: &mut PassContext,
    sink: &mut dyn FrameSink,
    is_cancelled: &dyn Fn() -> bool,
) -> io::Result<(Sent, PassReport)> {
    let report = PassReport::default();
    let mut pass = Pass { context, sink, is_cancelled, path: Vec::new(), links: BTreeMap::new(), frames: 0, report };
    match pass.tree(root, old) {
        Ok(sent) => Ok((sent, pass.report)),
        Err(error) => {
            Err(io::Error::new(error.kind(), format!("failed to copy {}: {error}", display_path(&pass.path))))
        }
    }
}

/// An entry whose content is being sent. Its attributes follow.
struct StartedEntry {
    attributes: Attributes,
    has_new_attributes: bool,
    stamp: Option<Stamp>,
    earlier_frames: u64,
}

/// A directory on the current path.
struct PassLevel {
    entry: OpenEntry,
    started: StartedEntry,
    path_length: usize,
    names: std::vec::IntoIter<OsString>,
    known: BTreeMap<OsString, Sent>,
    children: BTreeMap<OsString, Sent>,
}

struct Pass<'a> {
    context: &'a mut PassContext,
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
    fn tree(&mut self, root: OpenEntry, old: Option<Sent>) -> io::Result<Sent> {
        self.count()?;
        if !root.metadata.is_dir() {
            return self.leaf(&root, old);
        }
        let mut level = self.directory(root, old)?;
        let mut parents: Vec<(PassLevel, OsString)> = Vec::new();
        loop {
            self.path.truncate(level.path_length);
            let Some(name) = level.names.next() else {
                let sent = self.finish(level.started, SentContent::Directory(level.children))?;
                let Some((parent, name)) = parents.pop() else { return Ok(sent) };
                level = parent;
                level.children.insert(name, sent);
                continue;
            };
            self.enter(&name);
            self.count()?;
            let old = level.known.remove(&name);
            if let Some(stamp) = old.as_ref().and_then(|old| old.stamp)
                && level.entry.file_stamp(&name) == Some(stamp)
            {
                self.report.total_bytes += stamp.size;
                level.children.extend(old.map(|old| (name, old)));
                continue;
            }
            match level.entry.descend(&name, parents.len())? {
                Some(child) if child.metadata.is_dir() => {
                    let inner = self.directory(child, old)?;
                    parents.push((std::mem::replace(&mut level, inner), name));
                }
                Some(child) => drop(level.children.insert(name, self.leaf(&child, old)?)),
                None if old.is_some() => self.send(Edit::Remove)?,
                None => {}
            }
        }
    }

    fn count(&mut self) -> io::Result<()> {
        self.check_cancelled()?;
        self.report.entries += 1;
        if self.report.entries > MAX_ENTRIES {
            return Err(io::Error::other(format!("the volume has more than {MAX_ENTRIES} files")));
        }
        Ok(())
    }

    fn leaf(&mut self, entry: &OpenEntry, old: Option<Sent>) -> io::Result<Sent> {
        let metadata = &entry.metadata;
        if let Some(first) = self.first_name(entry) {
            let is_known = matches!(old, Some(Sent { content: SentContent::HardLink(known), .. }) if known == first);
            self.report.has_changes |= !is_known;
            // The file behind the first name may have been replaced, so every pass sends this.
            self.send(Edit::HardLink(first.clone()))?;
            return Ok(Sent { content: SentContent::HardLink(first), attributes: None, stamp: None });
        }
        self.report.total_bytes += if metadata.is_file() { metadata.size() } else { 0 };
        let old = match old {
            Some(old) if old.stamp == Some(entry.stamp()) => return Ok(old),
            old => old,
        };
        let file = metadata.is_file().then(|| self.open(entry)).transpose()?;
        let started = self.start(entry, old.as_ref())?;
        let is_omitted = started.stamp.is_some_and(|stamp| self.context.omitted.contains(&stamp));
        let old = old.map(|old| old.content);
        let content = match file {
            Some(file) => self.file(entry, file, old, is_omitted)?,
            None => self.other(entry, old)?,
        };
        self.finish(started, content)
    }

    fn open(&mut self, entry: &OpenEntry) -> io::Result<File> {
        match entry.open(false) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            opened => return opened,
        }
        if self.context.is_frozen {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "a pod took a lease on it during the copy"));
        }
        let file = entry.open_after_lease()?;
        if self.context.leased.len() < MAX_LEASED_FILES {
            self.context.leased.push(file.try_clone()?);
        }
        Ok(file)
    }

    fn start(&mut self, entry: &OpenEntry, old: Option<&Sent>) -> io::Result<StartedEntry> {
        let stamp = if self.context.trusts_stamps { Some(entry.stamp()) } else { entry.reliable_stamp()? };
        self.report.has_recent_writes |= stamp.is_none();
        self.report.has_changes |= old.and_then(|old| old.stamp) != Some(entry.stamp());
        let attributes = Attributes::read(entry, self.context.is_legacy)?;
        let has_new_attributes = old.and_then(|old| old.attributes.as_ref()) != Some(&attributes);
        // A change after the stamp was read counts too.
        self.report.has_changes |= has_new_attributes;
        Ok(StartedEntry { attributes, has_new_attributes, stamp, earlier_frames: self.frames })
    }

    fn finish(&mut self, started: StartedEntry, content: SentContent) -> io::Result<Sent> {
        if self.frames != started.earlier_frames || started.has_new_attributes {
            self.send(Edit::Attributes(started.attributes.clone()))?;
        }
        Ok(Sent { content, attributes: Some(started.attributes), stamp: started.stamp })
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

    fn directory(&mut self, entry: OpenEntry, old: Option<Sent>) -> io::Result<PassLevel> {
        let started = self.start(&entry, old.as_ref())?;
        let mut known = match old.map(|old| old.content) {
            Some(SentContent::Directory(children)) => children,
            old => self.replace(old.is_some(), Edit::Directory).map(|()| BTreeMap::new())?,
        };
        let (names, length) = (entry.names()?, self.path.len());
        self.send_renames(&entry, &names, &mut known)?;
        // Removals come first, to free the space.
        for (name, _) in known.extract_if(.., |name, _| names.binary_search(name).is_err()) {
            self.enter(&name);
            self.send(Edit::Remove)?;
            self.path.truncate(length);
        }
        Ok(PassLevel {
            entry,
            started,
            path_length: length,
            names: names.into_iter(),
            known,
            children: BTreeMap::new(),
        })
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

    fn file(
        &mut self,
        entry: &OpenEntry,
        file: File,
        old: Option<SentContent>,
        is_omitted: bool,
    ) -> io::Result<SentContent> {
        let (size, inode) = (entry.metadata.size(), entry.metadata.ino());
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
        if is_omitted && chunks.is_empty() {
            return Ok(SentContent::File { size, inode, chunks });
        }
        let offsets = self.chunk_offsets(&file, size, &chunks)?;
        let mut scanned = BTreeMap::<u64, ChunkHashes>::new();
        FileScan { file: &file, size, known: &chunks }.run(&offsets, |chunk| {
            self.check_cancelled()?;
            self.report.read_bytes += chunk.length as u64;
            if chunk.hashes != ChunkHashes::default() {
                scanned.insert(chunk.offset, chunk.hashes);
            }
            chunk.edits.into_iter().try_for_each(|edit| self.send(edit))
        })?;
        // The target allocates an image in full.
        if !self.context.is_legacy && !self.path.is_empty() {
            let data_bytes = scanned.values().flatten().filter(|hash| **hash != 0).count() * BLOCK_BYTES;
            for range in reserved_ranges(&file, data_bytes as u64)? {
                self.send(Edit::Reserve { start: range.start, end: range.end })?;
            }
        }
        Ok(SentContent::File { size, inode, chunks: scanned })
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
        self.report.has_changes |= matches!(edit, Edit::Remove | Edit::Rename(_));
        let frame = CopyFrame { path: Bytes::copy_from_slice(&self.path), edit };
        self.report.sent_bytes += frame.data_bytes() as u64;
        self.sink.send(frame)
    }

    fn enter(&mut self, name: &OsString) {
        push_name(&mut self.path, name);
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
