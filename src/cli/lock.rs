//! One process per data directory: a locked file that names the process.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

/// Name of the file in the data directory.
pub const FILE: &str = "node.lock";

/// The lock; it is released when this is dropped or the process ends, however it ends.
#[derive(Debug)]
pub struct NodeLock {
    file: Flock<File>,
}

/// Why the lock was not taken.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process has it.
    #[error("the data directory {} is in use by process {pid}; stop it with `shoal down --data {}`, or start this node with another --data", dir.display(), dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
        /// The process, or 0 where it did not write its number yet.
        pid: i32,
    },
    /// The file system refused.
    #[error("cannot lock {}", path.display())]
    Io {
        /// The lock file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
}

impl NodeLock {
    /// Takes the lock of `dir`.
    ///
    /// # Errors
    /// Where another process has it, or the file system refuses.
    pub fn acquire(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let failed = |source| Error::Io { path: path.clone(), source };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(failed)?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            // `shoal down --purge` removed the file between the open and the lock.
            Ok(file) if file.metadata().is_ok_and(|meta| meta.nlink() == 0) => Err(failed(ErrorKind::NotFound.into())),
            Ok(file) => {
                // The previous holder's pid may belong to another process by now.
                let mut lock = Self { file };
                lock.write_pid(0).map_err(failed)?;
                Ok(lock)
            }
            Err((file, nix::errno::Errno::EWOULDBLOCK)) => {
                Err(Error::InUse { dir: dir.to_path_buf(), pid: read_pid(file) })
            }
            Err((_, error)) => Err(failed(error.into())),
        }
    }

    /// The pid of the node process that holds the lock of `dir`, if there is one.
    pub fn holder(dir: &Path) -> Option<i32> {
        match Self::acquire(dir) {
            Err(Error::InUse { pid, .. }) if pid > 0 => Some(pid),
            _ => None,
        }
    }

    /// Writes the PID of this process, or of its upgrade guard, for others to read.
    ///
    /// # Errors
    /// Where the file system refuses.
    pub fn sign(&mut self) -> std::io::Result<()> {
        self.write_pid(shoal_actors::upgrade::directory::main_pid())
    }

    /// Overwrites in place, which needs no free space. The lock is valid without a pid, so a full disk is no error.
    fn write_pid(&mut self, pid: u32) -> std::io::Result<()> {
        let text = pid.to_string();
        match self.file.write_all_at(text.as_bytes(), 0).and_then(|()| self.file.set_len(text.len() as u64)) {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => Ok(()),
            written => written,
        }
    }
}

/// Whether a node process has the lock file of `dir` open. Unlike [`NodeLock::holder`], this never takes the lock, so it
/// cannot make a node fail that is starting at the same moment.
///
/// # Errors
/// If this user may not inspect the directory or the process.
pub fn is_held(dir: &Path) -> std::io::Result<bool> {
    let inspect = || -> std::io::Result<bool> {
        let file = File::open(dir.join(FILE))?;
        let lock = file.metadata()?;
        let open_files = std::fs::read_dir(format!("/proc/{}/fd", read_pid(file)))?;
        let mut open_files = open_files.filter_map(|entry| std::fs::metadata(entry.ok()?.path()).ok());
        Ok(open_files.any(|open| open.dev() == lock.dev() && open.ino() == lock.ino()))
    };
    inspect().or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(false) } else { Err(error) })
}

fn read_pid(mut file: File) -> i32 {
    let mut text = String::new();
    let read = file.read_to_string(&mut text);
    read.ok().and_then(|_| text.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_holder_is_told_who_has_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = NodeLock::acquire(dir.path()).unwrap();
        first.sign().unwrap();
        assert!(is_held(dir.path()).unwrap());
        let Error::InUse { pid, .. } = NodeLock::acquire(dir.path()).unwrap_err() else { panic!("not in use?") };
        assert_eq!(pid, std::process::id().cast_signed());
        drop(first);
        assert!(!is_held(dir.path()).unwrap());
        let _unsigned = NodeLock::acquire(dir.path()).unwrap();
        assert!(matches!(NodeLock::acquire(dir.path()), Err(Error::InUse { pid: 0, .. })), "no stale pid");
    }
}
