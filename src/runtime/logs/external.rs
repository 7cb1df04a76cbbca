//! A log that a CRI runtime writes. The node holds the writer's lock in its place, and rotates the files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg, OFlag};

use super::writer::{Rotation, aged};

/// The locked files of a running container's log. Followers end when this is dropped.
pub struct ExternalLog {
    path: PathBuf,
    rotation: Rotation,
    newest: Flock<File>,
    /// The rotated file that the runtime may still write to. Followers stay with a file while it is locked.
    previous: Option<Flock<File>>,
}

impl ExternalLog {
    /// Creates the directory of the log at `path`. A runtime creates only the file.
    pub fn prepare(path: &Path) -> io::Result<()> {
        super::make_directory(path)
    }

    /// Fails if the log is locked.
    pub fn lock(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let newest = create_locked(path)?;
        // An earlier process may have stopped in the middle of a rotation.
        let is_empty = newest.metadata()?.len() == 0;
        let previous = match super::open(&aged(path, 1), OFlag::O_RDONLY) {
            Ok(file) if is_empty => Some(lock(file)?),
            _ => None,
        };
        Ok(Self { path: path.to_owned(), rotation, newest, previous })
    }

    /// Rotates the log if it is full. Returns whether the runtime has to reopen it.
    pub fn rotate_if_full(&mut self) -> io::Result<bool> {
        if self.previous.is_none() && self.newest.metadata()?.len() >= self.rotation.file_bytes {
            self.rotate()?;
        }
        Ok(self.previous.is_some())
    }

    /// The runtime now writes to the newest file.
    pub fn mark_reopened(&mut self) {
        self.previous = None;
    }

    fn rotate(&mut self) -> io::Result<()> {
        let draft = self.path.with_extension("log.new");
        let next = create_locked(&draft)?;
        for age in (1..self.rotation.files).rev() {
            let from = if age == 1 { self.path.clone() } else { aged(&self.path, age - 1) };
            match fs::rename(from, aged(&self.path, age)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::rename(draft, &self.path)?;
        self.previous = Some(std::mem::replace(&mut self.newest, next));
        Ok(())
    }
}

fn create_locked(path: &Path) -> io::Result<Flock<File>> {
    let file = super::open(path, OFlag::O_RDONLY | OFlag::O_CREAT)?;
    // As under a kubelet: log shippers that are not root read through the root group.
    let _ = file.set_permissions(fs::Permissions::from_mode(0o640));
    lock(file)
}

fn lock(file: File) -> io::Result<Flock<File>> {
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| error.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::time::Duration;

    use futures::StreamExt as _;

    use super::*;
    use crate::logs::{LogFiles, LogSource as _, ReadOptions};

    const ROTATION: Rotation = Rotation { file_bytes: 10, files: 3 };

    fn write(mut file: &File, text: &str) {
        writeln!(file, "1970-01-01T00:00:00Z stdout F {text}").unwrap();
    }

    #[tokio::test]
    async fn external_log_follower_gets_the_lines_written_before_the_reopen() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("pod/main/0.log");
        let reopen = || File::options().append(true).open(&path).unwrap();
        ExternalLog::prepare(&path).unwrap();
        let mut log = ExternalLog::lock(&path, ROTATION).unwrap();
        let old = reopen();
        assert!(!log.rotate_if_full().unwrap());
        write(&old, "one");
        let mut follower = LogFiles.read(&path, &ReadOptions { follow: true, ..ReadOptions::default() }).unwrap();
        assert!(log.rotate_if_full().unwrap());
        // A restarted node completes the rotation.
        drop(log);
        let mut log = ExternalLog::lock(&path, ROTATION).unwrap();
        assert!(log.rotate_if_full().unwrap());
        assert_eq!(follower.next().await.unwrap().unwrap(), "one\n");
        write(&old, "two");
        assert_eq!(follower.next().await.unwrap().unwrap(), "two\n");
        write(&reopen(), "three");
        log.mark_reopened();
        drop(log);
        let rest = follower.map(|chunk| chunk.unwrap().to_vec()).concat();
        assert_eq!(tokio::time::timeout(Duration::from_mins(1), rest).await.unwrap(), b"three\n");
    }
}
