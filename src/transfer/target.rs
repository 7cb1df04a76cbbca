//! Applies frames to a directory or an image. The frames may come from another node, so none can reach outside it.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::errno::Errno;
use nix::libc;
use nix::sys::stat::{Mode, SFlag, mknod};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{MAX_DEPTH, OpenEntry};
use super::frame::{CopyFrame, Edit, FrameSink};
use super::reserved::{reserve, reserve_within, reserved_ranges};

/// Up to this many changed files are synced one by one. `syncfs` also waits for the writes of other volumes.
const MAX_SYNCED_SINGLY: usize = 128;
/// Early writeback starts after each this many bytes.
const WRITEBACK_BYTES: usize = 4 << 20;

/// The receiving side of a copy.
pub struct CopyTarget {
    parent: PathBuf,
    name: OsString,
    /// The file that the previous frame wrote to.
    current: Option<(Bytes, File)>,
    /// What has changed since the last sync; `None` if that is too much to list.
    changed: Option<Vec<File>>,
    can_reflink: bool,
    /// The bytes written since the last start of a writeback; `None` if writeback is left to the kernel.
    dirty_bytes: Option<usize>,
    buffer: Vec<u8>,
}

/// A target that reserves no more than the spare space of its disk. One frame could otherwise fill the disk.
pub struct LimitedTarget<'a> {
    pub target: &'a mut CopyTarget,
    pub spare_bytes: &'a dyn Fn() -> io::Result<u64>,
}

/// A name in an open directory.
struct Location {
    directory: OpenEntry,
    name: OsString,
}

impl CopyTarget {
    /// `root` must be absent or an empty directory.
    pub fn create(root: &Path) -> io::Result<Self> {
        let is_free = match fs::symlink_metadata(root) {
            Ok(found) => found.is_dir() && fs::read_dir(root)?.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(error),
        };
        let root = std::path::absolute(root)?;
        let (true, Some(parent), Some(name)) = (is_free, root.parent(), root.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} already holds data", root.display())));
        };
        OpenEntry::root(parent)?;
        let (parent, name) = (parent.to_owned(), name.to_owned());
        Ok(Self {
            parent,
            name,
            current: None,
            changed: Some(Vec::new()),
            can_reflink: true,
            dirty_bytes: None,
            buffer: Vec::new(),
        })
    }

    /// Writes to the disk while frames arrive. That shortens [`Self::sync`], but a pass can then wait for the disk.
    #[must_use]
    pub fn with_early_writeback(self) -> Self {
        Self { dirty_bytes: Some(0), ..self }
    }

    /// Makes the completed passes durable.
    pub fn sync(&mut self) -> io::Result<()> {
        let parent = File::open(&self.parent)?;
        match self.changed.take() {
            Some(changed) => {
                // The files then share the wait for the disk and the journal.
                changed.iter().for_each(start_writeback);
                changed.iter().try_for_each(File::sync_all)?;
            }
            None => nix::unistd::syncfs(&parent)?,
        }
        parent.sync_all()?;
        self.changed = Some(Vec::new());
        Ok(())
    }

    fn locate(&self, path: &[u8]) -> io::Result<Location> {
        let mut at = Location { directory: OpenEntry::root(&self.parent)?, name: self.name.clone() };
        if path.is_empty() {
            return Ok(at);
        }
        let outside = || io::Error::new(io::ErrorKind::InvalidData, "the path is not inside the volume");
        let names = || path.split(|byte| *byte == b'/');
        if names().count() > MAX_DEPTH || names().any(|name| matches!(name, b"" | b"." | b"..")) {
            return Err(outside());
        }
        let whole = Path::new(&self.name).join(OsStr::from_bytes(path));
        if let (Some(above), Some(name)) = (whole.parent(), whole.file_name())
            && let Some(directory) = at.directory.directory_below(above)
        {
            return Ok(Location { directory, name: name.to_owned() });
        }
        for name in names() {
            let directory = at.entry()?;
            if !directory.metadata.is_dir() {
                return Err(outside());
            }
            at = Location { directory, name: OsStr::from_bytes(name).to_owned() };
        }
        Ok(at)
    }

    fn apply(&mut self, path: &Bytes, edit: Edit, spare_bytes: &dyn Fn() -> io::Result<u64>) -> io::Result<()> {
        if let Edit::Data { offset, bytes, checksum } = &edit {
            return self.write(path, *offset, bytes, *checksum);
        }
        self.current = None;
        let at = self.locate(path)?;
        match edit {
            Edit::Symlink(_) | Edit::Special { .. } | Edit::HardLink(_) | Edit::Rename(_) if path.is_empty() => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "a volume is a directory or a regular file"))
            }
            Edit::Remove => at.remove(),
            Edit::Directory if path.is_empty() && at.path().is_dir() => Ok(()),
            Edit::Directory => fs::DirBuilder::new().mode(0o700).create(at.path()),
            Edit::File { size } => {
                let file = at.file()?;
                file.set_len(size)?;
                // Writes inside an image must not fail later because the node's disk is full.
                if path.is_empty() {
                    reserve(&file, 0..size)?;
                }
                self.current = Some((path.clone(), file));
                Ok(())
            }
            Edit::Symlink(target) => symlink(OsStr::from_bytes(&target), at.path()),
            Edit::Special { kind, device } => {
                Ok(mknod(&at.path(), SFlag::from_bits_truncate(kind), Mode::empty(), device)?)
            }
            Edit::HardLink(first) => {
                let first = self.locate(&first)?;
                // Linking again would change the file's stamp, and a verification would read it again.
                let inode = first.entry()?.metadata.ino();
                if at.directory.child(&at.name)?.is_some_and(|entry| entry.metadata.ino() == inode) {
                    return Ok(());
                }
                at.remove()?;
                fs::hard_link(first.path(), at.path())
            }
            Edit::Rename(old) => fs::rename(self.locate(&old)?.path(), at.path()),
            Edit::Attributes(attributes) => {
                let entry = at.entry()?;
                attributes.apply(&entry, &at.path())?;
                self.remember(&entry)
            }
            Edit::Reserve { start, end } => reserve_within(&at.entry()?.open(true)?, start..end, spare_bytes()?),
            Edit::Data { .. } => Ok(()),
        }
    }

    fn write(&mut self, path: &Bytes, offset: u64, bytes: &[u8], checksum: u64) -> io::Result<()> {
        let file = match self.current.take() {
            Some((current, file)) if current == path => file,
            _ => self.locate(path)?.entry()?.open(true)?,
        };
        file.write_all_at(bytes, offset)?;
        self.buffer.resize(bytes.len(), 0);
        file.read_exact_at(&mut self.buffer, offset)?;
        if xxh3_64(&self.buffer) != checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("wrong checksum at offset {offset}")));
        }
        if let Some(dirty_bytes) = &mut self.dirty_bytes {
            *dirty_bytes += bytes.len();
            if *dirty_bytes >= WRITEBACK_BYTES {
                *dirty_bytes = 0;
                start_writeback(&file);
            }
        }
        self.current = Some((path.clone(), file));
        Ok(())
    }

    /// Other types of file become durable with their directory.
    fn remember(&mut self, entry: &OpenEntry) -> io::Result<()> {
        match &mut self.changed {
            Some(changed) if changed.len() >= MAX_SYNCED_SINGLY => self.changed = None,
            Some(changed) if entry.metadata.is_file() || entry.metadata.is_dir() => changed.push(entry.open(false)?),
            _ => {}
        }
        Ok(())
    }
}

impl FrameSink for CopyTarget {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        self.apply(&frame.path, frame.edit, &|| Ok(u64::MAX))
    }

    fn reflink(&mut self, path: &[u8], source: &File) -> io::Result<bool> {
        if !self.can_reflink {
            return Ok(false);
        }
        let at = self.locate(path)?;
        let file = at.file()?;
        // SAFETY: the request takes two open descriptors.
        let cloned = Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::FICLONE, source.as_raw_fd()) });
        if let Err(errno) = cloned {
            // Other errors concern one file, such as one that btrfs does not copy on write.
            self.can_reflink = !matches!(errno, Errno::EOPNOTSUPP | Errno::EXDEV | Errno::ENOTTY);
            at.remove()?;
        }
        Ok(cloned.is_ok())
    }
}

impl FrameSink for LimitedTarget<'_> {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        self.target.apply(&frame.path, frame.edit, self.spare_bytes)
    }

    /// XFS does not share space that is only reserved. A reflink must also work on a disk that is almost full, so the
    /// copy reserves that space only if plenty is spare, and never for an image.
    fn reflink(&mut self, path: &[u8], source: &File) -> io::Result<bool> {
        let is_shared = self.target.reflink(path, source)?;
        if !is_shared || path.is_empty() {
            return Ok(is_shared);
        }
        let copy = self.target.locate(path)?.entry()?;
        for range in reserved_ranges(source, copy.metadata.blocks() * 512)? {
            match reserve_within(&copy.open(true)?, range, (self.spare_bytes)()? / 2) {
                Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                    break;
                }
                reserved => reserved?,
            }
        }
        Ok(true)
    }
}

impl Location {
    fn path(&self) -> PathBuf {
        self.directory.path().join(&self.name)
    }

    fn entry(&self) -> io::Result<OpenEntry> {
        self.directory.child(&self.name)?.ok_or_else(|| Errno::ENOENT.into())
    }

    fn file(&self) -> io::Result<File> {
        match self.directory.child(&self.name)? {
            Some(entry) => entry.open(true),
            None => OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(self.path()),
        }
    }

    fn remove(&self) -> io::Result<()> {
        match self.directory.child(&self.name)? {
            // Renames can nest a tree deeper than `MAX_DEPTH`.
            Some(entry) if entry.metadata.is_dir() => shoal_world::directory::remove(&self.path()),
            Some(_) => fs::remove_file(self.path()),
            None => Ok(()),
        }
    }
}

/// Whether files in the file system of `directory` can share blocks.
pub fn has_reflinks(directory: &Path) -> bool {
    let create = || File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).open(directory);
    let (Ok(source), Ok(target)) = (create(), create()) else { return false };
    // SAFETY: the request takes two open descriptors.
    unsafe { libc::ioctl(target.as_raw_fd(), libc::FICLONE, source.as_raw_fd()) == 0 }
}

/// Only a hint. It does not wait, so it consumes no write error that a later sync must report.
fn start_writeback(file: &File) {
    // SAFETY: the call takes an open descriptor and integers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
