//! Verification while a thread of rustic outlives the check of the trees.

use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::rig::{PASSPHRASE, Rig};
use crate::directory::DirectoryStore;
use crate::files::{ByteRange, FileStore};
use crate::repository::BackupRepository;

/// In a failing attempt, the read of one tree fails at once, and that of the other lasts until the next attempt.
struct UnevenStore {
    directory: DirectoryStore,
    first_pack: Mutex<Option<String>>,
    attempts: AtomicUsize,
    failing_attempts: usize,
}

impl FileStore for UnevenStore {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.attempts.fetch_add(usize::from(directory == "volumes/data/index"), Ordering::Relaxed);
        self.directory.list(directory)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.directory.directories(directory)
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        let attempt = self.attempts.load(Ordering::Relaxed);
        // Each backup has a pack with one tree. The check of a pack's header reads only its end.
        let is_tree = path.starts_with("volumes/data/data/") && range.is_some_and(|range| range.offset == 0);
        if is_tree && attempt <= self.failing_attempts {
            let is_late = *self.first_pack.lock().get_or_insert_with(|| path.into()) != path;
            for _ in (0..3000).take_while(|_| is_late && self.attempts.load(Ordering::Relaxed) == attempt) {
                sleep(Duration::from_millis(10));
            }
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        self.directory.read(path, range)
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.directory.write(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.directory.remove(path)
    }
}

fn problems_after(failing_attempts: usize) -> Vec<String> {
    let rig = Rig::new();
    for content in ["first", "second"] {
        fs::write(rig.path("data"), content).unwrap();
        rig.back_up(&["data"]).unwrap();
    }
    let directory = DirectoryStore(rig.path("repo"));
    let store = UnevenStore { directory, first_pack: Mutex::default(), attempts: 0.into(), failing_attempts };
    let repository = BackupRepository::open_in(Arc::new(store), "repo", PASSPHRASE, false).unwrap();
    repository.verify(&repository.list().unwrap())
}

#[test]
fn late_thread_is_not_reported_as_damage() {
    assert_eq!(problems_after(1), [""; 0]);
}

#[test]
fn unreadable_tree_is_reported_although_a_thread_is_always_late() {
    let problems = problems_after(usize::MAX);
    assert!(problems.len() == 1 && problems[0].starts_with("volumes/data: error checking trees"), "{problems:?}");
}
