//! The automatic copies of other nodes' volumes on this disk. They yield to pods, unless they may be the last copy.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::uptime;
use crate::directory;
use crate::volume::persistent::unless_missing;

/// A node that the leader no longer reaches cannot know whether the volumes' nodes are still up.
const PERMISSION_LIFETIME: Duration = Duration::from_mins(2);
/// A copy gets this name first, so that a crash leaves no part of it in the repository.
const RELEASED: &str = ".released";

/// The directory with one repository for each cluster that has stored copies here.
pub struct HeldCopies {
    root: PathBuf,
    /// The directories of the copies whose volumes have their data, and the uptime at which the leader said so.
    expendable: Mutex<(Vec<PathBuf>, Duration)>,
    /// Each open session has a clone.
    sessions: Arc<()>,
}

/// While it exists, no copy is released.
pub struct HeldSession(#[expect(dead_code, reason = "it is only counted")] Arc<()>);

impl HeldCopies {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, expendable: Mutex::default(), sessions: Arc::default() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Replaces the list of the copies that may be released.
    pub fn allow_release(&self, directories: Vec<PathBuf>) {
        *self.expendable.lock() = (directories, uptime());
    }

    /// Opens a session, and runs `when_alone` first if no other is open. It blocks.
    pub fn open(&self, when_alone: impl FnOnce() -> io::Result<()>) -> io::Result<HeldSession> {
        let _no_release = self.expendable.lock();
        if Arc::strong_count(&self.sessions) == 1 {
            directory::remove(&self.root.join(RELEASED))?;
            when_alone()?;
        }
        Ok(HeldSession(Arc::clone(&self.sessions)))
    }

    /// Deletes expendable copies for as long as `needs_space` holds. Returns whether it deleted any.
    pub(super) fn release(&self, needs_space: &dyn Fn() -> bool) -> io::Result<bool> {
        let mut guard = self.expendable.lock();
        let (directories, since) = &mut *guard;
        if Arc::strong_count(&self.sessions) > 1 || uptime().saturating_sub(*since) > PERMISSION_LIFETIME {
            return Ok(false);
        }
        let (released, count) = (self.root.join(RELEASED), directories.len());
        while let Some(copy) = directories.pop_if(|_| needs_space()) {
            tracing::warn!(path = %copy.display(), "deleting the copy of another node's volume, to free disk space");
            directory::remove(&released)?;
            unless_missing(fs::rename(copy, &released))?;
            directory::remove(&released)?;
        }
        Ok(directories.len() < count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expendable_copies_are_released_and_none_during_a_session() {
        let top = tempfile::tempdir().unwrap();
        let held = HeldCopies::new(top.path().to_owned());
        let paths = ["last", "first", "second"].map(|name| top.path().join(name));
        paths.iter().for_each(|path| fs::create_dir_all(path.join("data")).unwrap());
        let existing = || paths.each_ref().map(|path| path.exists());
        assert!(!held.release(&|| true).unwrap());
        held.allow_release(paths[1..].to_vec());
        let session = held.open(|| Ok(())).unwrap();
        held.open(|| Err(io::Error::other("another session is open"))).unwrap();
        assert!(!held.release(&|| true).unwrap());
        drop(session);
        assert!(held.release(&|| paths[2].exists()).unwrap());
        assert_eq!(existing(), [true, true, false]);
        held.release(&|| true).unwrap();
        assert_eq!(existing(), [true, false, false]);
    }
}
