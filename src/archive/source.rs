//! Walks a volume for rustic's archiver. It follows no symbolic link, even while a container changes the volume.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::{SignedDuration, Timestamp};
use nix::libc::{O_DIRECTORY, O_NOFOLLOW, O_NONBLOCK, O_PATH};
use parking_lot::Mutex;
use rustic_core::repofile::Node;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use crate::error::failed;
use crate::metadata::{MAX_DEPTH, ROOT_NAME, describe, path_in};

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
    /// Whether `path` is a temporary copy. Its change times say nothing, so every file is read.
    pub is_copy: bool,
    /// A time no later than the first read of the volume.
    pub began: shoal_model::Timestamp,
    /// The limit for the bytes that are read but take no space: holes, and further names of a file.
    pub max_excess_bytes: u64,
    pub meter: ByteMeter,
}

/// A [`VolumeCapture`] as rustic reads it.
pub(crate) struct VolumeSource(pub Arc<WalkShared>);

/// The state that the walk shares with the threads that read files.
pub(crate) struct WalkShared {
    capture: VolumeCapture,
    /// The first error. rustic only logs errors, so the caller must check it.
    pub error: Mutex<Option<io::Error>>,
    pub entries: AtomicU64,
    /// The space that a restore needs.
    pub disk_bytes: AtomicU64,
}

pub(crate) struct VolumeWalk {
    shared: Arc<WalkShared>,
    is_started: bool,
    excess_bytes: u64,
    levels: Vec<WalkLevel>,
    /// Numbers the files that have several names. Unlike inodes, the numbers are the same in a copy.
    links: BTreeMap<(u64, u64), u64>,
}

struct WalkLevel {
    directory: Arc<File>,
    path: PathBuf,
    names: std::vec::IntoIter<OsString>,
}

/// A file that is opened at the first read, because unchanged files are not read.
pub(crate) struct LazyFile {
    shared: Arc<WalkShared>,
    /// Keeps `real_path` valid.
    _directory: Option<Arc<File>>,
    real_path: PathBuf,
    shown_path: PathBuf,
    remaining: u64,
    file: Option<File>,
}

impl VolumeSource {
    pub(crate) fn new(capture: VolumeCapture) -> Self {
        Self(Arc::new(WalkShared { capture, error: Mutex::default(), entries: 0.into(), disk_bytes: 0.into() }))
    }
}

impl ReadSource for VolumeSource {
    type Open = LazyFile;
    type Iter = VolumeWalk;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> VolumeWalk {
        VolumeWalk {
            shared: self.0.clone(),
            is_started: false,
            excess_bytes: 0,
            levels: Vec::new(),
            links: BTreeMap::new(),
        }
    }
}

impl WalkShared {
    fn record(&self, path: &Path, error: &io::Error) {
        self.error.lock().get_or_insert_with(|| failed(format_args!("read {}", path.display()), error));
    }
}

impl Iterator for VolumeWalk {
    type Item = RusticResult<ReadSourceEntry<LazyFile>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.shared.error.lock().is_some() {
            return None;
        }
        let (directory, real_path, path) = self.next_name()?;
        let entry =
            self.visit(directory, real_path, &path).inspect_err(|error| self.shared.record(&path, error)).ok()?;
        self.shared.entries.fetch_add(1, Ordering::Relaxed);
        Some(Ok(entry))
    }
}

impl VolumeWalk {
    /// The next entry's directory, its path on this host and its path in the snapshot.
    fn next_name(&mut self) -> Option<(Option<Arc<File>>, PathBuf, PathBuf)> {
        if !std::mem::replace(&mut self.is_started, true) {
            return Some((None, self.shared.capture.path.clone(), Path::new("/").join(ROOT_NAME)));
        }
        loop {
            let level = self.levels.last_mut()?;
            if let Some(name) = level.names.next() {
                return Some((Some(level.directory.clone()), path_in(&level.directory, &name), level.path.join(name)));
            }
            self.levels.pop();
        }
    }

    fn visit(
        &mut self,
        directory: Option<Arc<File>>,
        real_path: PathBuf,
        path: &Path,
    ) -> io::Result<ReadSourceEntry<LazyFile>> {
        (self.shared.capture.meter)(0)?;
        let status = fs::symlink_metadata(&real_path)?;
        let mut node = describe(&real_path, path.file_name().unwrap_or(OsStr::new(ROOT_NAME)), &status)?;
        let is_first_name = status.is_dir() || self.number_link(&mut node, &status);
        // An image is restored without holes.
        let allocated = if directory.is_none() { status.len() } else { status.blocks() * 512 };
        self.count(node.meta.size, if is_first_name { allocated } else { 0 })?;
        if status.is_dir() {
            self.enter(&real_path, path)?;
        }
        let open = status.is_file().then(|| {
            node.meta.ctime = Some(self.change_time(&node, &status));
            LazyFile {
                shared: self.shared.clone(),
                _directory: directory,
                real_path,
                shown_path: path.to_owned(),
                remaining: status.len(),
                file: None,
            }
        });
        Ok(ReadSourceEntry { path: path.to_owned(), node, open })
    }

    /// Without the limit, a container could occupy the node for days with one huge sparse file.
    fn count(&mut self, length: u64, allocated: u64) -> io::Result<()> {
        self.shared.disk_bytes.fetch_add(allocated, Ordering::Relaxed);
        self.excess_bytes = self.excess_bytes.saturating_add(length.saturating_sub(allocated));
        if self.excess_bytes > self.shared.capture.max_excess_bytes {
            let limit = self.shared.capture.max_excess_bytes >> 30;
            return Err(io::Error::other(format!("the volume has more than {limit} GiB of holes and hard links")));
        }
        Ok(())
    }

    /// Returns whether this is the file's first name.
    fn number_link(&mut self, node: &mut Node, status: &fs::Metadata) -> bool {
        node.meta.links = status.nlink();
        if status.nlink() < 2 {
            return true;
        }
        let next = self.links.len() as u64 + 1;
        node.meta.inode = *self.links.entry((status.dev(), status.ino())).or_insert(next);
        node.meta.inode == next
    }

    /// The next backup skips a file only if its size, its `mtime` and this time are unchanged.
    fn change_time(&self, node: &Node, status: &fs::Metadata) -> Timestamp {
        let capture = &self.shared.capture;
        let began = capture.began.jiff();
        let ctime = Timestamp::new(status.ctime(), status.ctime_nsec() as i32).unwrap_or(began);
        match node.meta.mtime {
            Some(mtime) if began.duration_since(mtime) > UNSETTLED => {
                if capture.is_copy {
                    mtime
                } else {
                    ctime
                }
            }
            // No later backup computes this value.
            _ => Timestamp::now(),
        }
    }

    fn enter(&mut self, real_path: &Path, path: &Path) -> io::Result<()> {
        if self.levels.len() >= MAX_DEPTH {
            return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} deep")));
        }
        let directory = OpenOptions::new().read(true).custom_flags(O_DIRECTORY | O_NOFOLLOW).open(real_path)?;
        let entries = fs::read_dir(path_in(&directory, OsStr::new(".")))?;
        let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        self.levels.push(WalkLevel { directory: Arc::new(directory), path: path.to_owned(), names: names.into_iter() });
        Ok(())
    }
}

impl Read for LazyFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_checked(buffer).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.shared.record(&self.shown_path, error);
            }
        })
    }
}

impl LazyFile {
    fn read_checked(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let file = match &mut self.file {
            Some(file) => file,
            unopened => unopened.insert(open_regular(&self.real_path)?),
        };
        let count = file.take(self.remaining).read(buffer)?;
        if count == 0 {
            return Err(io::Error::other("the file was truncated while it was read"));
        }
        self.remaining -= count as u64;
        (self.shared.capture.meter)(count as u64)?;
        Ok(count)
    }
}

/// Opens a regular file. Its type is checked through `O_PATH` first, because opening a device can have effects.
fn open_regular(path: &Path) -> io::Result<File> {
    let handle = OpenOptions::new().read(true).custom_flags(O_PATH | O_NOFOLLOW).open(path)?;
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other("the file was replaced while it was read"));
    }
    OpenOptions::new().read(true).custom_flags(O_NONBLOCK).open(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}
