//! An open file of any type, and the test for whether it has changed.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{self, AtFlags, OFlag, OpenHow, ResolveFlag};
use nix::libc;
use nix::sys::stat::{Mode, fstatat};
use nix::sys::statfs::{self, BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC};

use shoal_world::clock::{Clock as _, SystemClock};

/// The most levels that a path within `PATH_MAX` can have. Each holds a file descriptor, and each frame has a full path.
pub const MAX_DEPTH: usize = 2048;
/// A deeper walk leaves the last quarter of the file descriptors to the rest of the process.
const SHALLOW_DEPTH: usize = 256;
/// A file that changed more recently could change again within the same tick of the file system's clock.
const SETTLED_AFTER_SECONDS: i64 = 2;

/// Opened with `O_PATH`, so a device or a FIFO that a pod puts in a file's place has no effect.
pub struct OpenEntry {
    handle: File,
    pub metadata: Metadata,
}

/// The values that every write to a file changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    pub inode: u64,
    pub size: u64,
    pub modified: (i64, i64),
    pub changed: (i64, i64),
}

impl OpenEntry {
    /// Opens the root of a volume. The path belongs to the node, so it may be a symbolic link.
    pub fn root(path: &Path) -> io::Result<Self> {
        let root = Self::of(OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)?)?;
        if root.metadata.is_dir() || root.metadata.is_file() {
            return Ok(root);
        }
        Err(io::Error::other(format!("{} is neither a directory nor a regular file", path.display())))
    }

    fn of(handle: File) -> io::Result<Self> {
        Ok(Self { metadata: handle.metadata()?, handle })
    }

    /// Returns `None` if the directory has no such entry.
    pub fn child(&self, name: &OsStr) -> io::Result<Option<Self>> {
        match fcntl::openat(&self.handle, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()) {
            Ok(handle) => Self::of(handle.into()).map(Some),
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Opens a directory below this one with one system call. `None` if that fails, as it does beyond `PATH_MAX`.
    pub(crate) fn directory_below(&self, path: &Path) -> Option<Self> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
        Self::of(fcntl::openat2(&self.handle, path, how).ok()?.into()).ok()
    }

    /// As [`Self::child`] for a walk that is `depth` levels below the root. A walk stays on one file system.
    pub fn descend(&self, name: &OsStr, depth: usize) -> io::Result<Option<Self>> {
        if depth >= MAX_DEPTH {
            return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} levels deep")));
        }
        // The kernel assigns the lowest free number, so all lower descriptors were in use.
        if depth >= SHALLOW_DEPTH && libc::c_long::from(self.handle.as_raw_fd()) > max_open_files() / 4 * 3 {
            return Err(io::Error::other("directories are nested too deeply for the node's limit of open files"));
        }
        let child = self.child(name)?;
        // On overlayfs only directories report the device of the mount.
        if child.as_ref().is_some_and(|child| child.metadata.is_dir() && child.metadata.dev() != self.metadata.dev()) {
            return Err(io::Error::other(format!("{} is a mount point or a subvolume", name.display())));
        }
        Ok(child)
    }

    /// The names in a directory, sorted. A directory that was just removed has none.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        let listed = fs::read_dir(self.path()).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
        let mut names: Vec<OsString> = match listed {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.handle.metadata()?.nlink() == 0 => Vec::new(),
            listed => listed?,
        };
        names.sort_unstable();
        Ok(names)
    }

    /// A path that names this file whatever happens to its directory.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))
    }

    /// Opens a regular file or a directory. `O_NONBLOCK` keeps it from waiting for a frozen process' lease.
    pub fn open(&self, is_writable: bool) -> io::Result<File> {
        if !self.metadata.is_file() && !self.metadata.is_dir() {
            return Err(io::Error::other("not a regular file"));
        }
        let open = |flags| OpenOptions::new().read(true).write(is_writable).custom_flags(flags).open(self.path());
        match open(libc::O_NONBLOCK | libc::O_NOATIME) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => open(libc::O_NONBLOCK),
            opened => opened,
        }
    }

    /// Opens a regular file for reading. If it has a write lease, this waits until the holder gives that up, or until
    /// the kernel ends it after `fs.lease-break-time`.
    pub fn open_after_lease(&self) -> io::Result<File> {
        match self.open(false) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => File::open(self.path()),
            opened => opened,
        }
    }

    /// The stamp of a regular file in this directory that has no other name. The file is not opened.
    pub fn file_stamp(&self, name: &OsStr) -> Option<Stamp> {
        let status = fstatat(&self.handle, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok()?;
        (status.st_mode & libc::S_IFMT == libc::S_IFREG && status.st_nlink == 1).then_some(Stamp {
            inode: status.st_ino,
            size: status.st_size as u64,
            modified: (status.st_mtime, status.st_mtime_nsec),
            changed: (status.st_ctime, status.st_ctime_nsec),
        })
    }

    pub fn link_target(&self) -> io::Result<Vec<u8>> {
        Ok(fcntl::readlinkat(&self.handle, "")?.as_bytes().to_vec())
    }

    pub fn stamp(&self) -> Stamp {
        let metadata = &self.metadata;
        Stamp {
            inode: metadata.ino(),
            size: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns the stamp if every later write is certain to change it.
    ///
    /// A write through `mmap` updates the times only if its page was clean, so this writes the dirty pages back.
    pub fn reliable_stamp(&self) -> io::Result<Option<Stamp>> {
        let now = SystemClock.now().jiff().as_second();
        if self.metadata.ctime() >= now - SETTLED_AFTER_SECONDS {
            return Ok(None);
        }
        if self.metadata.is_file() && self.metadata.size() > 0 {
            let file = self.open_after_lease()?;
            match statfs::fstatfs(&file)?.filesystem_type() {
                TMPFS_MAGIC => return Ok(None),
                EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC | BTRFS_SUPER_MAGIC => write_back(&file)?,
                _ => file.sync_data()?,
            }
        }
        Ok(Some(self.stamp()))
    }
}

/// Unlike `fdatasync`, this does not flush the disk's cache, so it costs nothing for a clean file.
fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes an open descriptor and integers.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })?;
    Ok(())
}

fn max_open_files() -> libc::c_long {
    // SAFETY: the call takes an integer.
    unsafe { libc::sysconf(libc::_SC_OPEN_MAX) }
}
